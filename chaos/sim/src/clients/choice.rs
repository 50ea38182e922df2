//! What clients ask for: the workload's operations, mixed with those that depend on earlier
//! answers.
//!
//! Invariant: clients create keyspaces too; once one is created, all of them use it.

use rand::RngExt;
use starling_clock::Stamp;
use starling_core::groups::records::GROUPS;
use starling_wire::{Condition, Durability, ErrorKind, KeyspaceSettings, Level};

use super::Clients;
use crate::history::{Command, Operation, Reply};
use crate::keyspaces::SHED;

/// Consumer groups of a run.
const GROUPS_MAX: u64 = 3;
/// Recent stamps kept for reads as of a stamp.
const STAMPS_MAX: usize = 64;

impl Clients {
    /// Draws the next operation and its keyspace.
    pub(super) fn draw(&mut self, now_us: u64) -> (String, Command) {
        let due = self.unmade.iter().position(|(at_us, _)| *at_us <= now_us);
        if let Some(due) = due
            && self.random.random_range(0..4) == 0
        {
            return create(&self.unmade[due].1);
        }
        if let Some(shed) = &self.shed
            && self.random.random_range(0..16) == 0
        {
            return match self.random.random_range(0..100) {
                0 => (SHED.to_owned(), Command::Drop),
                1..6 => create(shed),
                _ => (SHED.to_owned(), self.workload.draw(1).1),
            };
        }
        let whichever = self.random.random_range(0..1_000);
        if 970 <= whichever {
            let group = self.random.random_range(0..GROUPS_MAX);
            let command = if whichever < 985 {
                Command::Commit { group, offset: self.random.random() }
            } else {
                Command::Offset { group }
            };
            return (GROUPS.to_owned(), command);
        }
        if whichever == 0 {
            // Creating a keyspace again with the same settings succeeds.
            return create(&self.all[self.random.random_range(0..self.all.len())]);
        }
        let (keyspace, mut command) = self.workload.draw(self.keyspaces.len());
        let mut keyspace = self.keyspaces[keyspace].clone();
        if whichever < 5 {
            // It may not exist yet.
            let which = self.random.random_range(0..self.all.len());
            keyspace.clone_from(&self.all[which].name.0);
        }
        if let Command::Get { at, .. } = &mut command
            && !self.stamps.is_empty()
            && self.random.random_range(0..10) == 0
        {
            *at = Some(self.stamps[self.random.random_range(0..self.stamps.len())]);
        }
        if let Command::Write { key, level, durability, condition, .. } = &mut command
            && self.random.random_range(0..self.conditional) == 0
        {
            let newest = self.newest.get(&(keyspace.clone(), key.clone()));
            // Sometimes it has been replaced.
            let which = usize::from(self.random.random_range(0..4) == 0);
            let expected = newest.map(|newest| newest[which]).filter(|it| *it != Stamp::ZERO);
            *condition =
                Some(expected.map_or(Condition::Absent, |it| Condition::Version(it.into())));
            // What such writes always have.
            (*level, *durability) = (Some(Level::Quorum), Some(Durability::Sync));
        }
        let command = self.maybe_append(&keyspace, command);
        (keyspace, command)
    }

    /// Stops creating a keyspace whose number of replicas no longer suits the ring.
    pub(super) fn give_up_creating(&mut self, operation: &Operation) {
        if let (Command::Create { .. }, Reply::Error { kind: ErrorKind::ChangeRequest, .. }) =
            (&operation.command, &operation.reply)
        {
            self.unmade.retain(|(_, settings)| settings.name.as_str() != operation.keyspace);
        }
    }

    /// Remembers new keyspaces and stamps from an answer.
    pub(super) fn learn(&mut self, operation: &Operation) {
        if let Reply::Created { .. } = operation.reply
            && operation.keyspace != SHED
            && !self.keyspaces.contains(&operation.keyspace)
        {
            self.keyspaces.push(operation.keyspace.clone());
            self.unmade.retain(|(_, settings)| settings.name.as_str() != operation.keyspace);
        }
        let stamp = match &operation.reply {
            Reply::Written { stamp, .. } | Reply::Conflict(Some(stamp)) => *stamp,
            Reply::Value(Some(seen)) => seen.stamp,
            Reply::Appended { .. } => self.learn_append(operation),
            _ => return,
        };
        if let Some(key) = operation.key() {
            let newest = self.newest.entry((operation.keyspace.clone(), key.clone()));
            let newest = newest.or_insert([Stamp::ZERO; 2]);
            if newest[0] < stamp {
                *newest = [stamp, newest[0]];
            }
        }
        if self.stamps.len() < STAMPS_MAX {
            self.stamps.push(stamp);
        } else {
            let place = self.random.random_range(0..STAMPS_MAX);
            self.stamps[place] = stamp;
        }
    }
}

fn create(settings: &KeyspaceSettings) -> (String, Command) {
    (settings.name.0.clone(), Command::Create { settings: settings.clone() })
}

/// The request for the next page.
pub(super) fn next_page(operation: &Operation) -> Option<(String, Command)> {
    if let (Command::Versions { key, limit, level, .. }, Reply::Versions { versions, .. }) =
        (&operation.command, &operation.reply)
    {
        let from = Stamp::from_bits(versions.last()?.stamp.to_bits() + 1)?;
        let (key, limit, level) = (key.clone(), *limit, *level);
        let command = Command::Versions { key, from, limit, level };
        return Some((operation.keyspace.clone(), command));
    }
    let Command::Scan { prefix, limit, level, .. } = &operation.command else { return None };
    let Reply::Rows { end, .. } = &operation.reply else { return None };
    let after = Some(end.clone()?);
    let command = Command::Scan { prefix: prefix.clone(), after, limit: *limit, level: *level };
    Some((operation.keyspace.clone(), command))
}
