//! [`Fact`]: a named observation. Answers that are lists of facts can grow without a new message.
//!
//! Invariants:
//!
//! - A reader skips the facts whose names it does not know.
//! - A released name keeps its meaning.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{BorrowDecode, Encode};
use starling_clock::NodeId;

use crate::codec::{List, Text};

/// A named observation. `PROTOCOL.md` says which fields each name uses; the others are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Fact {
    /// What is observed.
    pub name: Text,
    /// Which of several things it is about.
    pub subject: Text,
    /// The value, if it is a number.
    pub number: u64,
    /// The value, if it is a text.
    pub text: Text,
}

impl Fact {
    /// The name of the fact about a keyspace that estimates the size of its replaced versions.
    pub const OLD_VERSION_BYTES: &str = "old_version_bytes";

    /// A fact whose value is a number.
    pub fn number(name: &str, subject: &str, number: u64) -> Self {
        Self { name: name.into(), subject: subject.into(), number, text: Text::default() }
    }

    /// A fact whose value is a text.
    pub fn text(name: &str, subject: &str, text: &str) -> Self {
        Self { name: name.into(), subject: subject.into(), number: 0, text: text.into() }
    }
}

/// What a node knows of its health without asking its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Whether the cluster requires logins: `Some(false)` if an admin has lifted the requirement,
    /// and `None` if it was never set.
    pub requires_logins: Option<bool>,
    /// Why the node serves no clients, if its settings do not meet that requirement.
    pub refusal: Option<String>,
    /// The reachable members whose disks are stalled, this node included.
    pub stalled: BTreeSet<NodeId>,
    /// Whether the process has run out of file descriptors within the last seconds. Its disk may
    /// then count as stalled, although nothing is wrong with it.
    pub lacks_files: bool,
    /// How long the disk has owed the node its sizes and counts, in milliseconds. Unless this is 0,
    /// the node's status has those that the disk reported last.
    pub status_overdue_ms: u64,
    /// How long the oldest unfinished sync has been running, in milliseconds.
    pub sync_pending_ms: u64,
    /// The mean duration of the syncs of the last minute or two, in microseconds.
    pub sync_mean_us: u64,
    /// The members that this node has not reached for some seconds, although others reach them.
    pub cut_links: BTreeSet<NodeId>,
    /// What a change of the ring waits for, if it makes no progress at this node.
    pub standstill: Option<String>,
    /// When the certificates in use expire, in seconds since the Unix epoch, by kind: `node`,
    /// `authority`, and `http` if HTTP has one of its own.
    pub certificates: BTreeMap<String, u64>,
    /// The settings that all nodes should share, by name. The values are only for comparing and
    /// showing.
    pub settings: BTreeMap<String, String>,
    /// What the node does for transactions.
    pub transactions: TransactionCounts,
}

/// What a node does for transactions. The totals count from the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionCounts {
    /// The transactions that the node coordinates now.
    pub running: u64,
    /// The transactions and other writes that wait at this node for a locked key.
    pub waiting: u64,
    /// How long the oldest of those has been under way, in milliseconds.
    pub longest_wait_ms: u64,
    /// The total of the transactions that were answered as done.
    pub committed: u64,
    /// The total of those that a step has refused.
    pub refused: u64,
    /// The total of the transactions whose overdue locks the node has resolved.
    pub resolved: u64,
}

impl TransactionCounts {
    /// The counts with the subjects of their facts.
    fn named(&mut self) -> [(&'static str, &mut u64); 6] {
        [
            ("running", &mut self.running),
            ("waiting", &mut self.waiting),
            ("longest_wait_ms", &mut self.longest_wait_ms),
            ("committed", &mut self.committed),
            ("refused", &mut self.refused),
            ("resolved", &mut self.resolved),
        ]
    }
}

#[doc(hidden)] // for nodes and the library
impl NodeHealth {
    pub fn to_facts(&self) -> List<Fact> {
        let mut facts = vec![
            Fact::number("status_overdue_ms", "", self.status_overdue_ms),
            Fact::number("sync_pending_ms", "", self.sync_pending_ms),
            Fact::number("sync_mean_us", "", self.sync_mean_us),
        ];
        facts.extend(self.requires_logins.map(|it| Fact::number("requires_logins", "", it.into())));
        facts.extend(self.lacks_files.then(|| Fact::number("lacks_files", "", 1)));
        facts.extend(self.refusal.iter().map(|why| Fact::text("refusal", "", why)));
        facts.extend(self.stalled.iter().map(|node| Fact::number("stalled", "", node.0)));
        facts.extend(self.cut_links.iter().map(|node| Fact::number("cut_link", "", node.0)));
        facts.extend(self.standstill.iter().map(|what| Fact::text("standstill", "", what)));
        for (kind, until_s) in &self.certificates {
            facts.push(Fact::number("certificate", kind, *until_s));
        }
        facts.extend(self.settings.iter().map(|(name, value)| Fact::text("setting", name, value)));
        let mut transactions = self.transactions;
        facts
            .extend(transactions.named().map(|(name, it)| Fact::number("transactions", name, *it)));
        facts.into()
    }

    pub fn from_facts(facts: List<Fact>) -> Self {
        let mut health = Self::default();
        for Fact { name, subject, number, text } in facts.0 {
            match name.as_str() {
                "status_overdue_ms" => health.status_overdue_ms = number,
                "sync_pending_ms" => health.sync_pending_ms = number,
                "sync_mean_us" => health.sync_mean_us = number,
                "requires_logins" => health.requires_logins = Some(number != 0),
                "lacks_files" => health.lacks_files = number != 0,
                "refusal" => health.refusal = Some(text.0),
                "stalled" => _ = health.stalled.insert(NodeId(number)),
                "cut_link" => _ = health.cut_links.insert(NodeId(number)),
                "standstill" => health.standstill = Some(text.0),
                "certificate" => _ = health.certificates.insert(subject.0, number),
                "setting" => _ = health.settings.insert(subject.0, text.0),
                "transactions" => {
                    let mut counts = health.transactions.named().into_iter();
                    if let Some((_, count)) = counts.find(|(name, _)| *name == subject.0) {
                        *count = number;
                    }
                }
                _ => {}
            }
        }
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_survives_as_facts_and_unknown_facts_are_skipped() {
        let health = NodeHealth {
            requires_logins: Some(false),
            refusal: Some("why".to_owned()),
            stalled: [NodeId(1), NodeId(3)].into(),
            lacks_files: true,
            status_overdue_ms: 4,
            sync_pending_ms: 5,
            sync_mean_us: 6,
            cut_links: [NodeId(2)].into(),
            standstill: Some("what".to_owned()),
            certificates: [("node".to_owned(), 7), ("http".to_owned(), 8)].into(),
            settings: [("access.enabled".to_owned(), "true".to_owned())].into(),
            transactions: TransactionCounts { waiting: 9, resolved: 10, ..Default::default() },
        };
        let mut facts = health.to_facts();
        for fact in facts.iter() {
            let row = format!("`{}`", fact.name.0);
            assert!(include_str!("../../PROTOCOL.md").contains(&row), "{row} is not documented");
        }
        facts.0.insert(0, Fact::number("of_a_later_release", "node", 9));
        assert_eq!(NodeHealth::from_facts(facts), health);
    }
}
