//! G8: a consumer learns of everything that retention dropped, and never skips a change silently.
//!
//! Checked for each subscription from its cursor on: places of one log go up by one, or a
//! [`Tailed::Gap`] from exactly there says where it continues, or that this is another log (G6).
//! Changes of a dropped keyspace may be missing (G10: "Dropping a keyspace drops everything in
//! it"), and so may the locks of transactions (G29).

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::ChangesCursor;

use super::evidence::seconds;
use super::{Facts, Guarantee, Violation};
use crate::history::{IncidentKind, TailItem, Tailed, Withheld};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    // Where each subscription continues.
    let mut expected: BTreeMap<(NodeId, u64), ChangesCursor> = BTreeMap::new();
    for item in &facts.history.tails {
        let next = expected.get(&(item.node, item.subscription)).copied();
        let at = |sequence| ChangesCursor { log: item.log, sequence };
        let (from, to) = match item.what {
            // The records of a batch have one place.
            Tailed::Change { sequence, ref keyspace, .. }
                if facts.history.is_topic(keyspace) && next == Some(at(sequence + 1)) =>
            {
                continue;
            }
            Tailed::From(cursor) => (next.unwrap_or(cursor), cursor),
            Tailed::Change { sequence, .. } => (at(sequence), at(sequence + 1)),
            Tailed::Next(sequence) => (at(sequence), at(sequence)),
            Tailed::Gap { from, to } => {
                violations.extend(false_alarm(facts, item, to.sequence));
                // A change to another log is always a gap.
                if to.log != item.log || (from.log == to.log && to.sequence <= from.sequence) {
                    violations.push(jump(item, None, from));
                }
                (from, to)
            }
        };
        facts.count("steps of cursors", None, 1);
        if next.is_some_and(|next| next != from && !may_follow(facts, item, next, from)) {
            violations.push(jump(item, next, from));
        }
        expected.insert((item.node, item.subscription), to);
    }
    violations
}

/// Whether each change between two places is known to be a lock, or of a dropped keyspace.
fn may_follow(
    facts: &Facts<'_>,
    item: &TailItem,
    next: ChangesCursor,
    from: ChangesCursor,
) -> bool {
    let may_be_skipped =
        |sequence| match facts.history.withheld.get(&(item.node, from.log, sequence)) {
            Some(Withheld::Lock | Withheld::IndexEntry) => true,
            Some(Withheld::Keyspace(keyspace)) => facts.is_dropped(*keyspace),
            None => false,
        };
    let mut skipped = next.sequence..from.sequence;
    next.log == from.log && !skipped.is_empty() && skipped.all(may_be_skipped)
}

/// Whether the node has started a new log since, on an empty disk.
fn is_another_log(facts: &Facts<'_>, item: &TailItem) -> bool {
    facts
        .history
        .incidents_of(item.node)
        .any(|incident| incident.what == IncidentKind::Wiped && item.at_us <= incident.at_us)
}

fn jump(item: &TailItem, next: Option<ChangesCursor>, at: ChangesCursor) -> Violation {
    let node = item.node;
    let what = match next {
        Some(next) if next.log != at.log => format!(
            "a consumer of node {node} was at place {} of a log that is gone, and was sent {} of another log without a gap",
            next.sequence, at.sequence
        ),
        Some(next) => format!(
            "a consumer of node {node} was at place {} and was sent {} without a gap",
            next.sequence, at.sequence
        ),
        None => format!("a consumer of node {node} got a gap, but nothing is missing"),
    };
    Violation {
        guarantee: Guarantee::Gap,
        at_us: item.at_us,
        what,
        evidence: vec![format!(
            "at {}, subscription {}: {:?}",
            seconds(item.at_us),
            item.subscription,
            item.what
        )],
    }
}

/// Finds a gap over changes that are still there. A log that was started on an empty disk is a new
/// one.
fn false_alarm(facts: &Facts<'_>, item: &TailItem, to: u64) -> Option<Violation> {
    let replica = facts.history.replicas.get(&item.node)?;
    let (first, _) = replica.change_range;
    (!is_another_log(facts, item) && first < to).then(|| Violation {
        guarantee: Guarantee::Gap,
        at_us: item.at_us,
        what: format!(
            "node {} reported a gap up to {to}, but still has everything from {first} on",
            item.node
        ),
        evidence: vec![format!("at {}: {:?}", seconds(item.at_us), item.what)],
    })
}

#[cfg(test)]
mod tests {
    use starling_storage::KeyspaceId;

    use super::super::testing::{Builder, LOG};
    use super::*;

    fn tailed(items: &[(u64, Tailed)]) -> Builder {
        let mut builder = Builder::new();
        builder.replica(1).change_range = (10, 20);
        for (at_us, what) in items {
            builder.tail(*at_us, 1, 7, what.clone());
        }
        builder
    }

    fn at(log: u64, sequence: u64) -> ChangesCursor {
        ChangesCursor { log, sequence }
    }

    fn gap(from: u64, to: u64) -> Tailed {
        Tailed::Gap { from: at(LOG, from), to: at(LOG, to) }
    }

    fn change(sequence: u64) -> Tailed {
        let stamp = super::super::testing::stamp(sequence, 1);
        let (keyspace, key, payload) = ("ks".to_owned(), "k".into(), "v".into());
        Tailed::Change { sequence, keyspace, key, stamp, payload }
    }

    #[test]
    fn one_after_the_other() {
        tailed(&[(1, change(3)), (2, change(4)), (3, Tailed::Next(5)), (4, change(5))])
            .passes(check);
    }

    #[test]
    fn a_jump_is_announced() {
        let gone = gap(5, 10);
        tailed(&[(1, change(4)), (2, gone.clone()), (3, change(10))]).passes(check);
        tailed(&[(1, change(4)), (3, change(10))]).fails(check, Guarantee::Gap, "at place 5");
        tailed(&[(1, change(4)), (3, Tailed::Next(6))]).fails(check, Guarantee::Gap, "place 5");
        tailed(&[(1, change(3)), (2, gone)]).fails(check, Guarantee::Gap, "place 4");
        tailed(&[(1, change(4)), (3, change(4))]).fails(check, Guarantee::Gap, "sent 4");
    }

    #[test]
    fn only_locks_and_dropped_keyspaces_are_skipped_even_if_retention_has_removed_them() {
        let dropped = KeyspaceId(77);
        let skipping = |withheld: &[(u64, Withheld)]| {
            let mut builder = tailed(&[(1, change(4)), (3, change(7))]);
            builder.history.dropped.insert(dropped, "shed".to_owned());
            for &(sequence, reason) in withheld {
                builder.history.withheld.insert((NodeId(1), LOG, sequence), reason);
            }
            builder
        };
        let lock = (5, Withheld::Lock);
        skipping(&[lock, (6, Withheld::Keyspace(dropped))]).passes(check);
        skipping(&[lock]).fails(check, Guarantee::Gap, "at place 5");
        let live = (6, Withheld::Keyspace(KeyspaceId(78)));
        skipping(&[lock, live]).fails(check, Guarantee::Gap, "at place 5");
    }

    #[test]
    fn a_gap_is_one() {
        tailed(&[(1, gap(5, 12))]).fails(check, Guarantee::Gap, "from 10 on");
        tailed(&[(1, gap(5, 5))]).fails(check, Guarantee::Gap, "but nothing is missing");
    }
    #[test]
    fn another_log_is_never_taken_for_the_old_one() {
        let old = Tailed::From(at(LOG + 1, 4));
        let told = Tailed::Gap { from: at(LOG + 1, 4), to: at(LOG, 10) };
        tailed(&[(1, old.clone()), (2, told), (3, change(10))]).passes(check);
        tailed(&[(1, old), (3, change(4))]).fails(check, Guarantee::Gap, "of a log that is gone");
        tailed(&[(1, Tailed::From(at(LOG, 4))), (3, change(4))]).passes(check);
    }
}
