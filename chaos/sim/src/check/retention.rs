//! G22: a log loses records only by the settings of its own keyspace, and does lose them by those.
//!
//! What else the nodes have stored, and what their change logs have dropped, excuses nothing. The checkers of logs
//! and consumers ask [`Facts::may_expire`]. This one judges each replica by itself, and what trials have
//! found at nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use starling_clock::NodeId;
use starling_event::LogId;
use starling_storage::{Config, KeyspaceId, LogSlice, Logged};

use super::facts::AGE_MARGIN_MS;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{History, IncidentKind, Inspected, Inspection};

/// The most that a stored event takes beside its key, attributes and payload, if it is alone in its file.
const EVENT_OVERHEAD: u64 = 160;
/// A record that is too old is gone within this many milliseconds.
const REMOVED_WITHIN_MS: u64 = 60_000;
/// A node knows when it first saw a record to within this part of the keyspace's age.
const SIGHTED_PART: u64 = 64;
/// A node's account of its bytes is wrong by at most this part.
const ACCOUNT_PART: u64 = 10;

impl Facts<'_> {
    /// Whether its keyspace's settings let a log drop an event by then. `written_ms` is the event's time.
    pub(super) fn may_expire(&self, id: LogId, written_ms: u64, until_us: u64) -> bool {
        let history = self.history;
        let Some(promise) = history.keyspaces.get(self.name(id.keyspace)).map(|it| it.log) else {
            return true;
        };
        let is_old = |written_ms: u64, at_us: u64| {
            written_ms.saturating_add(promise.age_ms)
                <= history.wall_ms + at_us / 1000 + AGE_MARGIN_MS
        };
        let gives_way = promise.is_default && !self.is_topic(id.keyspace);
        let was_reported =
            || self.all_homes(id).iter().any(|it| history.given_way.contains(&(*it, id.keyspace)));
        // A size leaves at least that much, unless something else has removed it since.
        let reaches = |bytes: u64, partition: Option<u32>| {
            self.is_dropped(id.keyspace)
                || is_old(history.wall_ms, history.ended_us)
                || self.served_bytes(id.keyspace, partition).is_none_or(|served| bytes <= served)
        };
        let node_bytes = history.default_log_bytes.unwrap_or(Config::default().change_bytes_max);
        history.has_unread_logs
            || is_old(written_ms, until_us)
            || promise.bytes.is_some_and(|bytes| reaches(bytes, Some(id.partition)))
            || gives_way && (was_reported() || reaches(node_bytes, None))
    }

    /// The most that the longest copies of a keyspace's logs, or of one, take in the end; `None` if one was lost.
    fn served_bytes(&self, keyspace: KeyspaceId, partition: Option<u32>) -> Option<u64> {
        let mut longest: BTreeMap<LogId, u64> = BTreeMap::new();
        for (&id, slice) in self.history.replicas.values().flat_map(|replica| &replica.logs) {
            if id.keyspace == keyspace && partition.is_none_or(|it| it == id.partition) {
                let size = |it: &Logged| it.change.event.data_size() as u64 + EVENT_OVERHEAD;
                let bytes = longest.entry(id).or_default();
                *bytes = slice.events.iter().map(size).sum::<u64>().max(*bytes);
            }
        }
        longest.into_iter().map(|(id, bytes)| self.lost_us(id).is_none().then_some(bytes)).sum()
    }
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let history = facts.history;
    let logs: BTreeSet<LogId> =
        history.replicas.values().flat_map(|it| it.logs.keys().copied()).collect();
    let judge = |id: LogId| {
        let excuse = Excuse::Dropped
            .when(facts.is_dropped(id.keyspace))
            .or(Excuse::Unhealed.when(history.healed_at_us.is_none()));
        facts.judges("logs", excuse).then_some(())?;
        let copy = |home| Some((home, history.replicas.get(home)?.logs.get(&id)?));
        let copies: Vec<_> = facts.homes(id).iter().filter_map(copy).collect();
        let what = copies.iter().find_map(|(home, own)| {
            let lacked = copies
                .iter()
                .filter(|it| it.0 != *home)
                .find_map(|(_, other)| lacked(facts, id, own, other));
            let lacked = lacked
                .map(|offset| format!("node {home} lacks offset {offset}, which another has,"));
            lacked.or_else(|| {
                overdue(facts, **home, id, own)
                    .map(|it| format!("node {home} still serves offset {it}"))
            })
        })?;
        Some(Violation {
            guarantee: Guarantee::Retention,
            at_us: history.ended_us,
            what: format!("{what} of {}", facts.log_name(id)),
            evidence: facts.incidents(&facts.all_homes(id), u64::MAX),
        })
    };
    let found = history.inspections.iter().filter_map(|it| inspected(facts, it));
    logs.into_iter().filter_map(judge).chain(found).collect()
}

fn inspected(facts: &Facts<'_>, inspection: &Inspection) -> Option<Violation> {
    let Inspection { at_us, node, what } = inspection;
    let what = match what {
        Inspected::Bytes { told, used } => miscounted(facts, *told, *used),
        Inspected::Complete(logs) => incomplete(facts, logs),
        Inspected::Repaired { damaged, before, after } => {
            lost_in_repair(facts, damaged, before, after)
        }
    }?;
    Some(Violation {
        guarantee: Guarantee::Retention,
        at_us: *at_us,
        what: format!("node {node} {what}"),
        evidence: facts.incidents(&[*node], *at_us),
    })
}

fn miscounted(facts: &Facts<'_>, told: u64, used: u64) -> Option<String> {
    (facts.judges("accounts of bytes", None) && used / ACCOUNT_PART < told.abs_diff(used))
        .then(|| format!("accounts for {told} bytes, and its disk holds {used}"))
}

/// A record that a repair has cost although it was not damaged.
fn lost_in_repair(
    facts: &Facts<'_>,
    (hit, offsets): &(LogId, Range<u64>),
    before: &BTreeMap<LogId, LogSlice>,
    after: &BTreeMap<LogId, LogSlice>,
) -> Option<String> {
    before.iter().find_map(|(id, slice)| {
        let left: BTreeSet<u64> =
            after.get(id).into_iter().flat_map(|it| &it.events).map(|it| it.offset).collect();
        let offset = slice.events.iter().map(|it| it.offset).find(|offset| {
            let excuse = Excuse::DiskGone.when(id == hit && offsets.contains(offset));
            facts.judges("events after repairs", excuse) && !left.contains(offset)
        })?;
        Some(format!("has lost the sound offset {offset} of {} in a repair", facts.log_name(*id)))
    })
}

/// A record that a node lacked when it was called complete, and that a replica has in the end.
fn incomplete(facts: &Facts<'_>, logs: &BTreeMap<LogId, LogSlice>) -> Option<String> {
    facts.count("logs called complete", None, logs.len());
    facts.history.replicas.values().flat_map(|it| &it.logs).find_map(|(id, other)| {
        let offset = lacked(facts, *id, logs.get(id)?, other)?;
        Some(format!("is called complete without offset {offset} of {}", facts.log_name(*id)))
    })
}

/// An offset that a replica must have and lacks, although another one serves it.
fn lacked(facts: &Facts<'_>, id: LogId, own: &LogSlice, other: &LogSlice) -> Option<u64> {
    let is_lacked = |logged: &&Logged| {
        let at = own.events.partition_point(|it| it.next() < logged.next());
        logged.next() <= own.end.next
            && own.events.get(at).is_none_or(|it| logged.next() <= it.offset)
    };
    let last = other.events.iter().rfind(is_lacked).map(|logged| logged.offset);
    // Retention takes from the beginning alone.
    let is_expired = last
        .is_some_and(|last| own.events.first().is_none_or(|first| last < first.offset))
        && facts.may_expire(id, facts.history.wall_ms, facts.history.ended_us);
    facts.judges("pairs of copies", Excuse::Expired.when(is_expired)).then_some(last?)
}

/// The first offset of a replica, if its age should have removed that.
fn overdue(facts: &Facts<'_>, node: NodeId, id: LogId, own: &LogSlice) -> Option<u64> {
    let history = facts.history;
    let age_ms = history.keyspaces.get(facts.name(id.keyspace))?.log.age_ms_max?;
    let first = own.events.iter().find(|it| !it.change.event.is_hole())?;
    let is_past = |from_ms: u64| {
        (from_ms + REMOVED_WITHIN_MS).saturating_add(age_ms)
            < history.wall_ms + history.ended_us / 1000
    };
    let written_ms = first.change.event.stamp.time.physical_ms();
    let is_overdue = is_past(written_ms);
    let is_early = counts_from_us(history, node).is_some_and(|from_us| {
        !is_past(written_ms.max(history.wall_ms + from_us / 1000) + age_ms / SIGHTED_PART)
    });
    (facts.judges("first events", Excuse::Clocks.when(is_overdue && is_early)) && is_overdue)
        .then_some(first.offset)
}

/// Since when a node has surely counted the ages of its records; `None` if their stamps tell.
///
/// Ages count neither jumps of clocks nor the time for which nodes were off (G5), but they do count "from when the
/// running node first saw a record" (G22): from its last start, or from a move, once the clocks are right.
fn counts_from_us(history: &History, node: NodeId) -> Option<u64> {
    let (mut was_down, mut started_us, mut right_us) = (false, 0, BTreeMap::new());
    for incident in &history.incidents {
        match incident.what {
            IncidentKind::Crashed { .. } | IncidentKind::Stopped => was_down = true,
            IncidentKind::Started if incident.node == node => started_us = incident.at_us,
            IncidentKind::Clock { skew_ms } => {
                let at_us = if skew_ms == 0 { incident.at_us } else { history.ended_us };
                right_us.insert(incident.node, at_us);
            }
            _ => {}
        }
    }
    let moved_us = history.rings.values().map(|ring| ring.from_us);
    (was_down || !right_us.is_empty())
        .then(|| right_us.into_values().chain(moved_us).fold(started_us, u64::max))
}

#[cfg(test)]
mod tests {
    use starling_wire::LogRetention;

    use super::super::testing::{Builder, KEYSPACE};
    use super::*;
    use crate::history::LogPromise;

    /// All replicas have a log of three events from the first second. The run ends after 1,000 s.
    fn logged() -> Builder {
        let mut builder = Builder::new();
        for at in 0..3 {
            builder.put("k", 1, at * 10..at * 10 + 5, 1_000 + at);
        }
        builder.cut();
        builder
    }

    fn keeping(age: LogRetention) -> Builder {
        let mut builder = logged();
        builder.history.keyspaces.get_mut(KEYSPACE).unwrap().log = LogPromise::new(age, None);
        builder
    }

    fn log_id() -> LogId {
        logged().replica(1).events[0].log()
    }

    /// The logs of [`logged`] without these offsets.
    fn without(offsets: &[u64]) -> BTreeMap<LogId, LogSlice> {
        let mut logs = logged().replica(1).logs.clone();
        logs.get_mut(&log_id()).unwrap().events.retain(|it| !offsets.contains(&it.offset));
        logs
    }

    fn found(what: Inspected) -> Builder {
        let mut builder = logged();
        builder.history.inspections.push(Inspection { at_us: 100, node: NodeId(1), what });
        builder
    }

    #[test]
    fn the_account_agrees_with_the_disk_within_a_tenth() {
        let account = |told| found(Inspected::Bytes { told, used: 1_000 });
        for (near, far) in [(900, 899), (1_100, 1_101)] {
            account(near).passes(check);
            account(far).fails(check, Guarantee::Retention, "its disk holds 1000");
        }
    }

    #[test]
    fn a_repair_costs_only_the_damaged_records() {
        let repaired = |after| {
            found(Inspected::Repaired { damaged: (log_id(), 1..2), before: without(&[]), after })
        };
        repaired(without(&[1])).passes(check);
        repaired(without(&[1, 2])).fails(check, Guarantee::Retention, "sound offset 2");
        repaired(BTreeMap::new()).fails(check, Guarantee::Retention, "sound offset 0");
    }

    #[test]
    fn a_complete_node_has_whole_logs() {
        found(Inspected::Complete(without(&[]))).passes(check);
        for offset in 0..3 {
            let early = found(Inspected::Complete(without(&[offset])));
            early.fails(check, Guarantee::Retention, &format!("without offset {offset}"));
        }
    }

    #[test]
    fn a_restart_delays_removal_only_at_its_node_and_for_a_while() {
        let restarted = |nodes: &[u64], at_us| {
            let mut builder = keeping(LogRetention::AgeMs(10_000));
            for &node in nodes {
                builder.incident(100, node, IncidentKind::Crashed { power: true });
                builder.incident(at_us, node, IncidentKind::Started);
            }
            builder
        };
        restarted(&[1, 2, 3], 931_000_000).passes(check);
        restarted(&[1, 2, 3], 929_000_000).fails(check, Guarantee::Retention, "node 1 still");
        restarted(&[1, 2], 931_000_000).fails(check, Guarantee::Retention, "node 3 still");
    }

    #[test]
    fn ages_count_again_once_the_clocks_are_right() {
        let mut builder = keeping(LogRetention::AgeMs(10_000));
        for node in 1..=3 {
            builder.incident(100, node, IncidentKind::Clock { skew_ms: -3_600_000 });
        }
        builder.passes(check);
        for node in 1..=3 {
            builder.incident(900_000_000, node, IncidentKind::Clock { skew_ms: 0 });
        }
        builder.fails(check, Guarantee::Retention, "still serves offset 0");
    }

    #[test]
    fn only_a_default_keyspace_gives_way_and_only_with_a_warning() {
        let shortened = |age, reported| {
            let mut builder = keeping(age);
            builder.replica(1).logs = without(&[0]);
            builder.history.given_way.insert((NodeId(1), reported));
            builder
        };
        let (own, lacks) = (log_id().keyspace, "node 1 lacks offset 0");
        shortened(LogRetention::Node, own).passes(check);
        shortened(LogRetention::Node, KeyspaceId(7)).fails(check, Guarantee::Retention, lacks);
        shortened(LogRetention::Forever, own).fails(check, Guarantee::Retention, lacks);
    }
}
