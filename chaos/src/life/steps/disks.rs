//! Disks are replaced, damaged and filled, one at a time.

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client::Level;

use super::super::cluster::MEMTABLE_BYTES;
use super::super::failure::{Outcome, Problem, ensure};
use super::super::model::Space;
use super::super::run::Life;
use super::super::wait::{POLL, insist};
use super::super::{Kind, files};
use super::write;
use crate::real::disk::{Disk, empty};

/// The sizes of the values among which one is damaged, and the part by which it is found.
const LARGE: std::ops::Range<usize> = 90_000..110_000;
const MARK: std::ops::Range<usize> = 5_000..5_016;
/// More values are written whenever so many looks have not found that part in a table.
const LOOKS_PER_POUR: u32 = 50;
/// Smaller files have little but a header.
const FILE_BYTES_MIN: u64 = 1 << 10;

impl Life<'_> {
    pub(super) async fn wipe(&mut self) -> Outcome {
        let index = self.victim();
        self.cluster.processes.kill(index)?;
        empty(&self.cluster.node(index).data_dir())?;
        self.cluster.name_seeds(index);
        self.revive(index).await
    }

    pub(super) async fn damage(&mut self) -> Outcome {
        if self.dropped.iter().any(|space| space.kind == Kind::Ledger) {
            self.undrop().await?;
        }
        let Some(space) = self.spaces.iter_mut().find(|it| it.kind == Kind::Ledger) else {
            self.say("  left out: there is no keyspace ledger");
            return Ok(());
        };
        // The last of these values is damaged, once those after it have caused a flush.
        space.pour(&self.access, MEMTABLE_BYTES, LARGE).await?;
        let last = space
            .records
            .iter()
            .rev()
            .find_map(|it| Some((it.key.clone()?, it.value.clone()?, it.sent_ms)));
        let (key, value, sent_ms) = last.expect("values were written");
        space.pour(&self.access, 2 * MEMTABLE_BYTES, LARGE).await?;
        let keyspace = self.access.client.keyspace(space.name());
        let homes = self.access.client.homes(space.name()).await?;
        let homes = &homes[space.partition_of(&key) as usize];
        let mut index = self.cluster.victim();
        while !homes.contains(&self.cluster.node(index).id) {
            index = self.cluster.victim();
        }
        let tables = self.cluster.storage(index).join("tables");
        let mut looks = 0_u32;
        let path = insist("a value to damage", async || {
            looks += 1;
            // The later values may all have gone to a partition that this node does not have.
            if looks.is_multiple_of(LOOKS_PER_POUR) {
                space.pour(&self.access, 2 * MEMTABLE_BYTES, LARGE).await?;
            }
            let found = files::find(&tables, sent_ms, &value[MARK]);
            let (path, at) =
                found.ok_or_else(|| Problem::Broken("it is in no table".to_owned()))?;
            files::damage(&path, at)?;
            Ok(path)
        })
        .await?;
        self.say(&format!("  {}", path.display()));
        let id = self.cluster.node(index).id;
        insist("the node to heal", async || {
            // The first of these reads finds the damage.
            let history = keyspace.history(key.clone()).level(Level::All).coordinator(id);
            history.timeout(30 * POLL).collect().await?;
            self.cluster.run(&["status"]).await
        })
        .await?;
        self.cluster.wait_until_well().await
    }

    pub(super) async fn repair(&mut self) -> Outcome {
        let index = self.victim();
        self.cluster.processes.stop(index)?;
        // The files differ from run to run, and must not change the draws of later steps.
        let mut random = ChaCha8Rng::seed_from_u64(self.random.next_u64());
        let has_events = |path: &std::path::Path| {
            path.extension().is_some_and(|it| it == "log" || it == "table" || it == "values")
        };
        let dirs =
            ["tables", "changes", "archive"].map(|dir| self.cluster.storage(index).join(dir));
        let all = dirs.iter().flat_map(|dir| files::list(dir));
        let all: Vec<_> =
            all.filter(|(path, it)| has_events(path) && FILE_BYTES_MIN < it.len()).collect();
        if let Some((path, metadata)) = all.choose(&mut random) {
            let at = random.random_range(0..metadata.len() - 4);
            self.say(&format!("  {} at {at}", path.display()));
            files::damage(path, at)?;
        }
        let data = self.cluster.node(index).data_dir().display().to_string();
        let (status, said) =
            self.cluster.attempt(&["storage", "repair", "--data-dir", &data, "--write"]).await?;
        // 1 says that it has found damage.
        ensure(matches!(status.code(), Some(0 | 1)), || format!("the repair: {status}: {said}"))?;
        self.revive(index).await
    }

    pub(super) async fn fill(&mut self) -> Outcome {
        // A full disk may purge what was dropped (G10).
        if !self.dropped.is_empty() {
            self.undrop().await?;
        }
        let index = self.victim();
        let Some(disks) = &self.cluster.disks else {
            let obstacle = Disk::obstacle().unwrap_or("needs the privilege to mount");
            self.say(&format!("  left out: {obstacle}"));
            return Ok(());
        };
        disks[index].fill(true)?;
        write(&self.access, &mut self.spaces).await?;
        disks[index].fill(false)?;
        insist("writes to resume", async || self.cluster.run(&["status"]).await).await?;
        let id = self.cluster.node(index).id;
        let usage = insist("its usage", async || Ok(self.access.client.usage(id).await?)).await?;
        for told in
            usage.iter().flat_map(|it| it.keyspaces.iter()).filter(|it| it.files_given_up > 0)
        {
            self.spaces
                .iter_mut()
                .filter(|it| it.name() == told.name.as_str())
                .for_each(Space::give_way);
        }
        Ok(())
    }
}
