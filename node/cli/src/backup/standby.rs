//! [`Follower`]: brings a cluster's standbys up to the newest complete backup of a target.
//!
//! A *round* reads the new manifests, then asks the cluster for its standbys, and then sends what those
//! lack. Everything that a follower remembers only saves it work.
//!
//! Invariants:
//!
//! - A standby is continued only if the chain contains the backup that it last applied. Otherwise it is
//!   restored again from the start, but only from backups of the same keyspace or of its successor.
//! - Nodes have the erasures before any event of a round.
//! - Manifests are read before the standbys' phases. A promotion stops the standbys first and reads
//!   the manifests afterwards, so it knows every backup that a follower may be sending.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use starling_client::backup::Restore;
use starling_client::{Client, ClientError, ErrorCode, WireError};
use starling_core::keyspaces::{DEFAULT_KEYSPACE, KeyspaceSpec};
use starling_node::io::time::utc;
use starling_wire::{KeyspaceState, KeyspaceStep, StandbyPhase, StandbySource, StandbyState};
use xxhash_rust::xxh3::xxh3_64;

use super::TargetArg;
use super::erasures::Erasures;
use super::feed::{Chain, Feed};
use super::inheritance::Inheritance;
use super::manifest::Keyspace;
use super::progress::Progress;
use super::replay::{self, Replay};
use super::series::Series;
use super::settings;
use super::shape::Shape;
use super::target::Target;
use crate::Failure;
use crate::output::Out;

/// How long a standby stays after its keyspace was dropped, in milliseconds.
const DROPPED_KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// The bits of a standby's source that come from the name of the cluster that was backed up.
const CLUSTER_BITS: u64 = u64::MAX << 32;

/// The arguments that choose the standbys.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    #[command(flatten)]
    pub(super) target: TargetArg,
    /// Only this keyspace; can be repeated [default: all keyspaces].
    #[arg(short, long = "keyspace", value_name = "NAME")]
    pub(super) keyspaces: Vec<String>,
    /// How many nodes store each key of a new standby [default: as in the backup, or all nodes of a
    /// smaller cluster].
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(super) replication: Option<u8>,
    /// Also take keyspaces whose names are in use here, as on the way back from a failover. A
    /// promotion then drops those keyspaces, which must be read-only.
    #[arg(long)]
    pub(super) replace: bool,
}

impl Selection {
    pub(super) fn includes(&self, name: &str) -> bool {
        self.keyspaces.is_empty() || self.keyspaces.iter().any(|it| it == name)
    }
}

/// See the module documentation.
pub(super) struct Follower<'a> {
    client: &'a Client,
    out: Out,
    target: &'a Target,
    selection: &'a Selection,
    /// The partitions of a keyspace that grows.
    partitions: Option<u32>,
    /// The newest series that has a complete backup.
    feed: Option<Feed<'a>>,
    erasures: Erasures,
    /// By the id of a standby: what it was last given.
    given: BTreeMap<u64, Given>,
}

/// The settings and the erasures that a standby has got from this follower.
struct Given {
    keyspace: Keyspace,
    erasures: usize,
}

/// What a round has done.
#[derive(Default)]
pub(super) struct Followed {
    /// The ids of the standbys that have reached a newer backup, each with its time.
    pub(super) advanced: Vec<(u64, u64)>,
    /// Whether a promotion has stopped some standby, so that the round has done nothing.
    pub(super) is_stopped: bool,
    /// Whether any keyspace is left to follow.
    pub(super) has_standbys: bool,
    /// The names of the keyspaces that have been promoted.
    pub(super) promoted: BTreeSet<String>,
    /// The names that the backups have for another keyspace than the one that the standby follows.
    pub(super) passed_over: BTreeSet<String>,
}

impl Followed {
    pub(super) fn complain_of_passed_over(&self, out: Out) {
        for name in &self.passed_over {
            out.complain(&format!(
                "the newest backup of keyspace {name} does not continue its standby, which stays as it is. If the keyspace was created again on purpose, run `starling keyspace purge {name}`"
            ));
        }
    }
}

/// What a round does for one keyspace of a backup.
struct Task {
    /// The id of the keyspace in the backup.
    former: u64,
    /// The standby that goes on.
    continued: Option<StandbyState>,
    /// The standby that a new one takes the place of.
    outdated: Option<KeyspaceState>,
    replication: Option<u8>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        client: &'a Client,
        out: Out,
        target: &'a Target,
        selection: &'a Selection,
        partitions: Option<u32>,
    ) -> Self {
        let (erasures, given) = (Erasures::default(), BTreeMap::new());
        Self { client, out, target, selection, partitions, feed: None, erasures, given }
    }

    /// The newest backups, as the last round has found them.
    pub(super) fn feed(&self) -> Option<&Feed<'a>> {
        self.feed.as_ref()
    }

    /// Applies the newest complete backup. With `Following`, does nothing if a promotion has stopped any standby.
    pub(super) async fn round(
        &mut self,
        phase: StandbyPhase,
        progress: &Progress,
    ) -> Result<Followed, Failure> {
        // After a failure, the next round reads everything again.
        let mut feed = self.current_feed().await?;
        self.erasures.refresh(self.target).await?;
        self.erasures.check()?;
        let mut followed = Followed::default();
        let mut standbys = self.standbys().await?;
        if phase == StandbyPhase::Following && standbys.iter().any(|it| phase < it.phase) {
            (self.feed, followed.is_stopped) = (Some(feed), true);
            return Ok(followed);
        }
        check_related(&feed, &standbys)?;
        if let Some(mut earlier) = self.earlier_feed(&feed, &standbys).await? {
            let tasks = standbys.iter().filter_map(|it| self.continuation(&earlier, it)).collect();
            self.carry_out(&mut earlier, tasks, progress).await?;
            standbys = self.standbys().await?;
        }
        let tasks = self.plan(&feed, &standbys, &mut followed).await?;
        // A standby that this follower has not filled may lack the blocks that the feed has forgotten.
        let is_new = |task: &&Task| {
            task.continued.as_ref().is_none_or(|it| !self.given.contains_key(&it.keyspace.id))
        };
        if tasks.iter().filter(is_new).any(|task| !feed.chains[&task.former].has_all_blocks) {
            return Box::pin(self.round(phase, progress)).await;
        }
        followed.has_standbys = !tasks.is_empty();
        followed.advanced = self.carry_out(&mut feed, tasks, progress).await?;
        self.purge_dropped(&feed, &standbys).await?;
        self.feed = Some(feed);
        Ok(followed)
    }

    /// The standbys that are selected.
    pub(super) async fn standbys(&self) -> Result<Vec<StandbyState>, Failure> {
        let mut standbys = self.client.standbys().await?;
        standbys.retain(|it| self.selection.includes(&it.keyspace.name));
        Ok(standbys)
    }

    /// Takes the feed of the newest series that has a complete backup, read to its end.
    async fn current_feed(&mut self) -> Result<Feed<'a>, Failure> {
        if let Some(mut feed) = self.feed.take() {
            let mut is_newest = true;
            for number in feed.series.later_numbers().await? {
                let mut later = Series { number, last: 0, ..feed.series };
                later.refresh().await?;
                is_newest &= later.end_ms().await?.is_none();
            }
            if is_newest {
                return feed.refresh().await.map(|()| feed);
            }
        }
        for series in Series::some(self.target).await?.into_iter().rev() {
            if series.end_ms().await?.is_some() {
                return Feed::read(series).await;
            }
        }
        Err(Failure::Missing(format!("complete backup in {}", self.target.name())))
    }

    /// The series before that of `feed`, if a standby has not reached the beginning of `feed`. A series
    /// is continued up to the first backup of the next one.
    async fn earlier_feed(
        &self,
        feed: &Feed<'a>,
        standbys: &[StandbyState],
    ) -> Result<Option<Feed<'a>>, Failure> {
        let is_behind = |standby: &StandbyState| {
            let chain = former_of(&standby.keyspace).and_then(|id| feed.chains.get(&id));
            chain.is_some_and(|chain| (1..chain.times[0]).contains(&standby.until_ms))
        };
        if !standbys.iter().any(is_behind) {
            return Ok(None);
        }
        let all = Series::all(self.target).await?;
        match all.into_iter().rfind(|series| series.number < feed.series.number) {
            Some(series) => Feed::read(series).await.map(Some),
            None => Ok(None),
        }
    }

    /// The task that takes a standby to the end of a feed, if the feed continues it.
    fn continuation(&self, feed: &Feed<'_>, standby: &StandbyState) -> Option<Task> {
        let former = former_of(&standby.keyspace)?;
        let goes_on = standby.phase != StandbyPhase::Ending
            && self.continues(feed, feed.chains.get(&former)?, standby);
        let continued = Some(standby.clone());
        goes_on.then_some(Task { former, continued, outdated: None, replication: None })
    }

    /// Decides what becomes of each keyspace, and refuses the round before anything is changed.
    async fn plan(
        &self,
        feed: &Feed<'_>,
        standbys: &[StandbyState],
        followed: &mut Followed,
    ) -> Result<Vec<Task>, Failure> {
        let (states, _) = self.client.keyspace_states().await?;
        let mut tasks = Vec::new();
        for (former, chain) in self.selected(feed) {
            let name = chain.keyspace.name.as_str();
            self.shape().settings_with_ancestors(&chain.keyspace)?;
            let live = states.iter().find(|it| it.is_in_use() && it.name.as_str() == name);
            let standby = standbys.iter().find(|it| it.keyspace.name.as_str() == name);
            if standby.is_none() && live.is_some_and(|it| is_promoted(it, feed, former)) {
                followed.promoted.insert(name.to_owned());
                continue;
            }
            // Every cluster has a `default`, which a promotion replaces if it was never written to.
            let is_unused_default = name == DEFAULT_KEYSPACE
                && chain.partitions.is_empty()
                && self.partitions.is_none();
            if standby.is_none()
                && (is_unused_default || feed.known_dropped_at_ms(former).is_some())
            {
                continue;
            }
            // A name that was taken after its standby began is in the way only of the promotion.
            if live.is_some()
                && standby.is_none()
                && name != DEFAULT_KEYSPACE
                && !self.selection.replace
            {
                return Err(in_use(name));
            }
            let continued = standby.filter(|it| self.continues(feed, chain, it));
            if continued.is_some_and(|it| it.phase == StandbyPhase::Ending) {
                continue;
            }
            let outdated = standby.filter(|_| continued.is_none());
            if outdated.is_some_and(|it| it.until_ms > 0 && !may_replace(chain, it)) {
                followed.passed_over.insert(name.to_owned());
                continue;
            }
            // A keyspace that takes the place of another has as many replicas.
            let replaced = live.and_then(|it| KeyspaceSpec::decode(&it.settings));
            tasks.push(Task {
                former,
                continued: continued.cloned(),
                outdated: outdated.map(|it| it.keyspace.clone()),
                replication: self.selection.replication.or(replaced.map(|it| it.0.replication)),
            });
        }
        Ok(tasks)
    }

    /// The chosen keyspaces of a feed by their ids: of several with one name, the newest.
    fn selected<'f>(&self, feed: &'f Feed<'_>) -> impl Iterator<Item = (u64, &'f Chain)> + use<'f> {
        let mut chains: Vec<_> = feed.chains.values().collect();
        chains.retain(|chain| self.selection.includes(&chain.keyspace.name));
        chains.sort_by_key(|chain| chain.until_ms());
        let by_name: BTreeMap<_, _> =
            chains.into_iter().map(|it| (&it.keyspace.name, it)).collect();
        by_name.into_values().map(|chain| (chain.keyspace.id.0, chain))
    }

    fn shape(&self) -> Shape {
        Shape { partitions: self.partitions, lost_after_ms: None }
    }

    /// The standbys that the last round has filled.
    pub(super) async fn followed_standbys(&self) -> Result<Vec<StandbyState>, Failure> {
        let mut standbys = self.standbys().await?;
        let is_dropped = |standby: &StandbyState| {
            let feed = self.feed.as_ref().zip(former_of(&standby.keyspace));
            feed.is_none_or(|(feed, id)| feed.known_dropped_at_ms(id).is_some())
        };
        standbys.retain(|it| self.given.contains_key(&it.keyspace.id) && !is_dropped(it));
        Ok(standbys)
    }

    /// Whether a chain of backups goes on from where a standby is.
    fn continues(&self, feed: &Feed<'_>, chain: &Chain, standby: &StandbyState) -> bool {
        let has_partitions = match self.partitions {
            Some(count) => standby.keyspace.partitions == count,
            None => standby.keyspace.partitions <= chain.keyspace.partitions,
        };
        let is_on_chain = match standby.until_ms {
            0 => standby.keyspace.source == Some(source_of(feed, chain)),
            until_ms => chain.times.binary_search(&until_ms).is_ok(),
        };
        former_of(&standby.keyspace) == Some(chain.keyspace.id.0)
            && has_partitions
            && is_on_chain
            && !standby.has_lost_disk
    }

    /// Fills the standbys, and notes how far they are. Returns those that have advanced, with their times.
    async fn carry_out(
        &mut self,
        feed: &mut Feed<'_>,
        tasks: Vec<Task>,
        progress: &Progress,
    ) -> Result<Vec<(u64, u64)>, Failure> {
        let (mut inheritance, mut restores) = (None, Vec::new());
        for task in tasks {
            let restore = self.prepare(feed, &task, &mut inheritance).await?;
            let chain = &feed.chains[&task.former];
            if task.continued.is_none_or(|it| it.until_ms < chain.until_ms()) {
                restores.push((task.former, restore, self.shape().grown(&chain.keyspace)?));
            }
        }
        let (client, series) = (self.client, feed.series);
        let partitions = restores.iter().flat_map(|(former, restore, grown)| {
            let chain = &feed.chains[former];
            let (keyspace, at_ms, grown) = (&chain.keyspace, chain.until_ms(), grown.as_ref());
            let replay = Replay {
                client,
                restore,
                series,
                keyspace,
                at_ms,
                grown,
                may_have_lost: false,
                progress,
            };
            let open = chain.partitions.iter().filter(|(_, contents)| !contents.is_applied());
            open.map(move |(&partition, contents)| async move {
                Ok::<_, Failure>((*former, partition, replay.run(partition, contents).await?))
            })
        });
        let ends: Vec<_> =
            stream::iter(partitions).buffer_unordered(replay::PARTITIONS).try_collect().await?;
        let times: Vec<_> = restores
            .iter()
            .map(|(id, restore, _)| (restore.id(), feed.chains[id].until_ms()))
            .collect();
        if !times.is_empty() {
            client.note_standbys(times.clone()).await?;
        }
        for (former, partition, end) in ends {
            let chain = feed.chains.get_mut(&former).expect("it was just read");
            chain.partitions.entry(partition).or_default().forget_up_to(end);
            chain.has_all_blocks = false;
        }
        Ok(times)
    }

    /// Creates the task's standby unless an existing one is continued, and sends the standby the settings
    /// and the erasures that it lacks.
    async fn prepare(
        &mut self,
        feed: &Feed<'_>,
        task: &Task,
        inheritance: &mut Option<Inheritance>,
    ) -> Result<Restore, Failure> {
        let (client, chain) = (self.client, &feed.chains[&task.former]);
        let (keyspace, name) = (&chain.keyspace, chain.keyspace.name.as_str());
        if let Some(outdated) = &task.outdated {
            self.out.complain(&format!(
                "keyspace {name} is restored again from the start: its standby cannot be continued"
            ));
            client.step_keyspace(name, outdated.id, KeyspaceStep::Purge).await?;
            self.given.remove(&outdated.id);
        }
        let continued = task.continued.as_ref().map(|it| &it.keyspace);
        let given = continued.and_then(|it| self.given.remove(&it.id));
        let restore = match continued {
            Some(state)
                if given.as_ref().is_some_and(|it| it.keyspace.has_settings_of(keyspace)) =>
            {
                Restore::of(client, state)
            }
            _ => {
                let source = continued.and_then(|it| it.source).unwrap_or(source_of(feed, chain));
                begin(client, keyspace, source, self.shape(), task.replication).await?
            }
        };
        let erasures = self.erasures.count();
        if given.is_none_or(|it| it.erasures != erasures) {
            let known = match inheritance.take() {
                Some(known) => known,
                None => self.erasures.with_those_of(client).await?,
            };
            inheritance.insert(known).apply(&restore, name, name).await?;
        }
        self.given.insert(restore.id(), Given { keyspace: keyspace.clone(), erasures });
        Ok(restore)
    }

    /// Purges the standbys whose keyspaces were dropped over a day ago.
    async fn purge_dropped(
        &self,
        feed: &Feed<'_>,
        standbys: &[StandbyState],
    ) -> Result<(), Failure> {
        for StandbyState { keyspace, until_ms, .. } in standbys {
            let newest_ms = former_of(keyspace).and_then(|id| feed.known_dropped_at_ms(id));
            if is_from(keyspace, feed)
                && newest_ms.is_some_and(|ms| until_ms.saturating_add(DROPPED_KEPT_MS) < ms)
            {
                let name = keyspace.name.as_str();
                self.out.complain(&format!("the standby of the dropped keyspace {name} is purged"));
                self.client.step_keyspace(name, keyspace.id, KeyspaceStep::Purge).await?;
            }
        }
        Ok(())
    }
}

/// Creates the standby of a keyspace, or gives it the keyspace's settings and schema.
pub(super) async fn begin(
    client: &Client,
    keyspace: &Keyspace,
    source: u64,
    shape: Shape,
    replication: Option<u8>,
) -> Result<Restore, Failure> {
    let from = StandbySource {
        name: keyspace.name.as_str().into(),
        former: keyspace.id.0,
        source,
        settings: shape.settings_with_ancestors(keyspace)?.into(),
        replication,
        ttl_ms: keyspace.ttl_ms,
    };
    let restore = Restore::begin_standby(client, from).await?;
    settings::restore_contract(client, keyspace, &keyspace.name, &restore).await?;
    Ok(restore)
}

/// The id of the keyspace from whose backups this one is or was filled.
pub(super) fn former_of(keyspace: &KeyspaceState) -> Option<u64> {
    let parent = || Some(KeyspaceSpec::decode(&keyspace.settings)?.0.ancestors.last()?.id);
    keyspace.former.or_else(parent)
}

/// Names a chain of backups, and the cluster that they are of.
fn source_of(feed: &Feed<'_>, chain: &Chain) -> u64 {
    let place = [chain.keyspace.id.0, feed.series.number, chain.times[0]].map(u64::to_le_bytes);
    (xxh3_64(feed.cluster.as_bytes()) & CLUSTER_BITS) | (xxh3_64(&place.concat()) & !CLUSTER_BITS)
}

/// Whether a keyspace is or was a standby of the cluster whose backups a feed has.
fn is_from(keyspace: &KeyspaceState, feed: &Feed<'_>) -> bool {
    let cluster = xxh3_64(feed.cluster.as_bytes());
    keyspace.source.is_some_and(|source| (source ^ cluster) & CLUSTER_BITS == 0)
}

/// Whether a live keyspace is the promoted standby of the keyspace with the id `former`.
fn is_promoted(live: &KeyspaceState, feed: &Feed<'_>, former: u64) -> bool {
    former_of(live) == Some(former) && is_from(live, feed)
}

/// Whether a chain is of the keyspace with this id, or of one that continues its logs.
fn descends_from(chain: &Chain, id: u64) -> bool {
    let Keyspace { settings, former, .. } = &chain.keyspace;
    let ancestors = KeyspaceSpec::decode(&settings.0).map_or_default(|(spec, _)| spec.ancestors);
    chain.keyspace.id.0 == id
        || former.is_some_and(|it| it.0 == id)
        || ancestors.iter().any(|it| it.id == id)
}

/// Whether a standby that cannot be continued may be restored again from a chain. A keyspace that only has
/// the same name may be that of a lost cluster's empty replacement, and must not cost the standby.
fn may_replace(chain: &Chain, standby: &StandbyState) -> bool {
    let is_empty_default = chain.keyspace.name == DEFAULT_KEYSPACE && chain.partitions.is_empty();
    former_of(&standby.keyspace).is_some_and(|id| descends_from(chain, id))
        && standby.until_ms <= chain.until_ms()
        && !is_empty_default
}

/// Checks that a feed knows the keyspace of at least one standby, if there are any.
fn check_related(feed: &Feed<'_>, standbys: &[StandbyState]) -> Result<(), Failure> {
    let is_known = |standby: &StandbyState| {
        let has = |id| feed.chains.values().any(|chain| descends_from(chain, id));
        // `default` has the same id in every cluster, so it proves little.
        (standby.keyspace.name.as_str() != DEFAULT_KEYSPACE || standbys.len() == 1)
            && is_from(&standby.keyspace, feed)
            && former_of(&standby.keyspace).is_some_and(has)
    };
    let Some(first) = standbys.first().filter(|_| !standbys.iter().any(is_known)) else {
        return Ok(());
    };
    let (name, target) = (first.keyspace.name.as_str(), feed.series.target.name());
    Err(Failure::Usage(format!(
        "{target} has the backups of a different cluster from the one that standby {name} follows: check the target, name other keyspaces with -k, or give the standby up with `starling keyspace purge {name}`"
    )))
}

fn in_use(name: &str) -> Failure {
    let text = format!(
        "keyspace {name} is in use in this cluster: name only other keyspaces with -k, drop it, or let its standby take its place with --replace"
    );
    ClientError::Refused(WireError::new(ErrorCode::KeyspaceExists, text)).into()
}

/// Prints a standby as a line of `starling keyspace list --dropped`.
pub(crate) fn show(out: Out, standby: &StandbyState) -> Result<(), Failure> {
    let name = standby.keyspace.name.as_str();
    let until = Some(standby.until_ms).filter(|ms| *ms > 0).map(utc);
    let json = json!({
        "name": name, "dropped": null, "restoring": true, "standby": true, "until": until,
    });
    let age = until.map_or("that has no backup yet".to_owned(), |until| format!("as of {until}"));
    let remark = match standby.phase {
        _ if standby.has_lost_disk => ", which has lost a disk and has to begin again",
        StandbyPhase::Following => "",
        StandbyPhase::Stopped | StandbyPhase::Ending => ", being promoted",
    };
    out.value(&json, || format!("{name}  a standby {age}{remark}\n"))
}
