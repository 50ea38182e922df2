//! [`Choice`]: the backup from which each keyspace is restored.
//!
//! A time is restored from the first backup of the keyspace that reaches it, which needs no later object.
//!
//! Invariants:
//!
//! - Every keyspace that existed at the time is picked, or named in a notice or a lack.
//! - A backup without any data hides no earlier one: it may be of the successor of a lost cluster,
//!   which has the same name.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt;
use starling_core::keyspaces::GROUPS;
use starling_node::io::time::utc;

use super::catalog::{self, Backup};
use super::manifest::{Hex, Identity, Keyspace};
use super::series::Series;
use crate::Failure;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// With the groups once for each of their times.
    pub(super) picks: Vec<Pick>,
    /// What the user may not expect.
    pub(super) notices: Vec<String>,
    /// The backup without which nothing is restored.
    pub(super) lack: Option<String>,
    /// A series that is not in the catalog may have what was not found.
    is_open: bool,
    /// The dropped or lost keyspaces that the notices name.
    gone: BTreeSet<Hex>,
}

/// A keyspace in a backup.
#[derive(Debug)]
pub(super) struct Pick {
    /// The numbers of the series and of the manifest.
    pub(super) series: u64,
    pub(super) manifest: u64,
    /// The time to restore.
    pub(super) at_ms: u64,
    pub(super) keyspace: Keyspace,
    pub(super) is_written: bool,
    /// The keyspace of the groups existed at the time, but no backup has it as it was then.
    pub(super) lacks_statuses: bool,
    /// It has had its settings since this time at the latest.
    pub(super) changed_ms: u64,
    /// The time of its backup before, and how it was then.
    pub(super) earlier: Option<(u64, Keyspace)>,
}

impl Choice {
    /// As [`Self::of`], from as few of these series as it takes.
    pub(super) async fn find(
        all: &[Series<'_>],
        names: &[String],
        at_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        let mut split = if at_ms.is_some() { 0 } else { all.len() };
        while split < all.len() && all[split].end_ms().await.is_ok_and(|end_ms| end_ms < at_ms) {
            split += 1;
        }
        let (earlier, later) = all.split_at(split);
        let (mut catalog, mut choice) = (Vec::new(), Self::of(&[], names, at_ms));
        let mut unread = earlier.iter().rev();
        for (index, series) in later.iter().chain(unread.by_ref()).enumerate() {
            let added = catalog::add(&mut catalog, *series).await;
            choice = Self::of(&catalog, names, at_ms);
            // Damage at the end of a series does not matter to an earlier time.
            if choice.is_open || later.len() <= index {
                added?;
            }
            // The next series begins at the time at which this one ends.
            let is_shared =
                index + 1 < later.len() && catalog.last().map(|it| it.until_ms) == at_ms;
            if !choice.is_open && !is_shared {
                break;
            }
        }
        if names.is_empty() || names.iter().any(|name| choice.is_unwritten(name)) {
            for (age, series) in unread.enumerate() {
                // Reading every manifest of every series would delay a restore by hours.
                if age == 0 || choice.may_miss_some_of(*series, names).await {
                    choice.name_the_gone_of(*series, names).await;
                }
            }
        }
        Ok(choice)
    }

    /// Whether a series may begin or end with a keyspace that is neither picked nor named.
    async fn may_miss_some_of(&self, series: Series<'_>, names: &[String]) -> bool {
        let ends = [1, series.last].into_iter().filter(|_| series.last > 0);
        let Ok(manifests) = series.read(ends).try_collect::<Vec<_>>().await else { return true };
        let picked = self.picked();
        manifests.iter().flat_map(|it| &it.keyspaces).any(|it| self.misses(it, &picked, names))
    }

    /// Nothing is restored from this series, so its damage stops nothing.
    async fn name_the_gone_of(&mut self, series: Series<'_>, names: &[String]) {
        let mut backups = Vec::new();
        if let Err(failure) = catalog::add(&mut backups, series).await {
            self.notices.push(format!("earlier keyspaces may be left out: {failure}"));
        }
        self.name_the_gone(&backups, names);
    }

    /// Chooses for the keyspaces `names`, or all, at a time or at their newest backups.
    pub(super) fn of(catalog: &[Backup], names: &[String], at_ms: Option<u64>) -> Self {
        let mut choice = Self::as_asked(catalog, names, at_ms);
        let is_exact = catalog.iter().any(|it| Some(it.until_ms) == at_ms);
        if is_exact || choice.lack.is_some() || choice.has_data() {
            return choice;
        }
        let whole = Self::as_asked(catalog, &[], at_ms);
        if whole.has_data() {
            return choice;
        }
        let last = catalog.iter().rposition(|it| {
            at_ms.is_none_or(|ms| it.until_ms < ms) && it.inventory.with_data().next().is_some()
        });
        choice.is_open |= whole.is_open || last.is_none();
        let Some(last) = last else { return choice };
        let (mut before, until) =
            (Self::as_asked(&catalog[..=last], names, None), utc(catalog[last].until_ms));
        choice.is_open |= before.is_open;
        if before.lack.is_some() {
            return choice;
        }
        if let Some(at) = at_ms.map(utc) {
            let lack = format!("backup with data that reaches {at}. The last one ends at {until}");
            return Self { lack: Some(lack), ..choice };
        }
        before.notices.push(format!(
            "the backups after {until} are passed over: they have no data, as those of a new cluster. To restore one, give its time with --at"
        ));
        Self { is_open: choice.is_open, ..before }
    }

    fn as_asked(catalog: &[Backup], names: &[String], at_ms: Option<u64>) -> Self {
        let mut choice = Self::default();
        if names.is_empty() {
            choice.add_all(catalog, at_ms);
        }
        for name in names.iter().collect::<BTreeSet<_>>() {
            match Pick::find(catalog, at_ms, |it| it.name == *name) {
                Some(pick) => choice.add(pick),
                None => choice.miss(&format!(" of keyspace {name}"), at_ms),
            }
        }
        let times: BTreeSet<u64> = choice.picks.iter().map(|pick| pick.at_ms).collect();
        for pick in choice.picks.iter().filter(|pick| Some(&pick.at_ms) != times.last()) {
            let (name, at) = (&pick.keyspace.name, utc(pick.at_ms));
            choice.notices.push(format!("keyspace {name} is restored as of {at}, its last backup"));
        }
        if !names.is_empty() {
            let end = catalog.partition_point(|it| Some(&it.until_ms) < times.last());
            choice.name_the_gone(&catalog[..end], names);
        }
        for at_ms in times {
            choice.add_groups(catalog, at_ms);
        }
        choice
    }

    fn has_data(&self) -> bool {
        self.picks.iter().any(|pick| pick.is_written && !pick.keyspace.is_system())
    }

    fn is_unwritten(&self, name: &str) -> bool {
        self.picks.iter().any(|pick| !pick.is_written && pick.keyspace.name == name)
    }

    fn add(&mut self, pick: Pick) {
        let Keyspace { name, since_ms, .. } = &pick.keyspace;
        if pick.at_ms < *since_ms && !pick.keyspace.is_system() {
            let (at, since) = (utc(pick.at_ms), utc(*since_ms));
            self.lack = Some(format!(
                "backup of keyspace {name} at {at}, whose log had expired or was lost. The next time is {since}"
            ));
        }
        self.picks.push(pick);
    }

    fn miss(&mut self, of: &str, at_ms: Option<u64>) {
        let reaches = at_ms.map_or_default(|ms| format!(" that reaches {}", utc(ms)));
        (self.lack, self.is_open) = (Some(format!("complete backup{of}{reaches}")), true);
    }

    fn leave_out(&mut self, name: &str) {
        self.notices.push(format!("keyspace {name} is left out: it has no backup here"));
        self.is_open = true;
    }

    /// Adds the keyspaces that existed at a time.
    fn add_all(&mut self, catalog: &[Backup], at_ms: Option<u64>) {
        let Some(index) = position(catalog, at_ms, |_| true) else { return self.miss("", at_ms) };
        let exhaustive = catalog[..=index].iter().rposition(|it| it.inventory.is_exhaustive());
        self.is_open |= exhaustive.is_none();
        let mut existing = BTreeMap::new();
        for backup in &catalog[exhaustive.unwrap_or(0)..=index] {
            existing.extend(backup.inventory.identities().map(|it| (it.name.clone(), it)));
        }
        existing.retain(|_, it| it.name != GROUPS && at_ms.is_none_or(|ms| it.created_ms <= ms));
        for Identity { id, name, .. } in existing.values() {
            let find = |at_ms| Pick::find(catalog, at_ms, |it| it.id == *id);
            match find(at_ms) {
                Some(pick) => self.add(pick),
                None if find(None).is_some() => self.miss(&format!(" of keyspace {name}"), at_ms),
                None => self.leave_out(name),
            }
        }
        if self.picks.is_empty() && self.lack.is_none() {
            self.miss("", at_ms);
        }
        self.name_the_gone(&catalog[..index], &[]);
    }

    /// Names the keyspaces of these backups that were dropped or lost since. If `names` were asked for,
    /// only those whose name an empty one has taken.
    fn name_the_gone(&mut self, earlier: &[Backup], names: &[String]) {
        let picked = self.picked();
        for backup in earlier.iter().rev() {
            for keyspace @ Keyspace { id, name, .. } in backup.inventory.with_data() {
                if !self.misses(keyspace, &picked, names) {
                    continue;
                }
                self.gone.insert(*id);
                let until = utc(backup.until_ms);
                self.notices.push(format!(
                    "an earlier keyspace {name} is left out: its backups end at {until}. Restore it with -k {name} --at {until}"
                ));
            }
        }
    }

    fn picked(&self) -> BTreeSet<Hex> {
        let ids = self.picks.iter().flat_map(|it| [Some(it.keyspace.id), it.keyspace.former]);
        ids.flatten().collect()
    }

    /// Whether a keyspace that the user may expect is neither picked nor named yet.
    fn misses(&self, keyspace: &Keyspace, picked: &BTreeSet<Hex>, names: &[String]) -> bool {
        !keyspace.is_system()
            && !picked.contains(&keyspace.id)
            && !self.gone.contains(&keyspace.id)
            && (names.is_empty() || self.is_unwritten(&keyspace.name))
    }

    /// Adds the groups, if there were any at a time.
    fn add_groups(&mut self, catalog: &[Backup], at_ms: u64) {
        let Some(index) = position(catalog, Some(at_ms), |_| true) else { return };
        let mut identities = catalog[index].inventory.identities();
        let Some(groups) = identities.find(|it| it.name == GROUPS && it.created_ms <= at_ms) else {
            return;
        };
        let find = |at_ms| Pick::find(catalog, at_ms, |it| it.id == groups.id);
        let found = find(Some(at_ms)).or_else(|| find(None));
        let is_whole =
            found.as_ref().is_some_and(|it| (it.keyspace.since_ms..=it.at_ms).contains(&at_ms));
        for pick in self.picks.iter_mut().filter(|pick| pick.at_ms == at_ms) {
            pick.lacks_statuses = !is_whole;
        }
        let Some(pick) = found else { return self.leave_out(GROUPS) };
        if pick.at_ms < at_ms {
            let at = utc(pick.at_ms);
            self.notices.push(format!("the groups are restored as of {at}, their last backup"));
            self.is_open = true;
        }
        self.add(Pick { at_ms, ..pick });
    }
}

impl Pick {
    fn find(
        catalog: &[Backup],
        at_ms: Option<u64>,
        is_wanted: impl Fn(&Keyspace) -> bool,
    ) -> Option<Self> {
        let fits = |it: &Keyspace| is_wanted(it) && at_ms.is_none_or(|ms| it.created_ms <= ms);
        let within =
            |backup: &Backup| backup.inventory.keyspaces.iter().find(|it| fits(it)).cloned();
        let index = position(catalog, at_ms, |backup| within(backup).is_some())?;
        let backup = &catalog[index];
        let keyspace = within(backup)?;
        let earlier = catalog[..index].iter().rev().find_map(|it| Some((it.until_ms, within(it)?)));
        Some(Self {
            series: backup.series,
            manifest: backup.manifest,
            at_ms: at_ms.unwrap_or(backup.until_ms),
            is_written: backup.inventory.written.contains(&keyspace.id),
            lacks_statuses: false,
            changed_ms: keyspace.changed_ms.unwrap_or(u64::MAX).min(backup.began_ms),
            earlier: earlier.filter(|(_, it)| it.id == keyspace.id),
            keyspace,
        })
    }
}

/// Where the first fitting backup is that reaches a time, or the newest. Of two that end at that time
/// it is the later, so that `--at` continues a restore of the newest.
fn position(
    catalog: &[Backup],
    at_ms: Option<u64>,
    fits: impl Fn(&Backup) -> bool,
) -> Option<usize> {
    let exact = catalog.iter().rposition(|it| at_ms.is_none_or(|ms| it.until_ms == ms) && fits(it));
    exact.or_else(|| {
        catalog.iter().position(|it| at_ms.is_some_and(|ms| ms < it.until_ms) && fits(it))
    })
}

#[cfg(test)]
mod tests;
