//! G5: a node's stamps are unique and never go back, also across restarts and jumps of its wall
//! clock. No stamp, in an answer or on disk, is further ahead of the cluster time than the skew
//! bound. No write is refused because of one wrong clock.
//!
//! The wall clocks limit how far ahead the cluster time can have been: their median, at its furthest
//! so far. A clock that was set back still counts for as long as a member may go by what it has last
//! heard of it. Refusals are judged only while all
//! clocks but one agreed, and not
//!
//! - if the coordinator or a home replica has restarted: a restarted node that hears no other
//!   member continues from the last time that it stored (G5);
//! - if two other nodes, or the only one that stores data, have given stamps that the coordinator's clock has not reached: all clocks
//!   jumped, and an isolated node advances the time by its monotonic clock (*cluster time*).

use std::collections::BTreeMap;

use starling_clock::{ClockConfig, NodeId, Stamp};
use starling_storage::RequestId;
use starling_wire::ErrorCode;

use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Command, Incident, IncidentKind, Operation, Reply, RingFacts};

/// A millisecond for rounding, and the carry from the logical part.
const ROUNDING_MS: i64 = 5;
/// Clocks agree if they differ by at most this.
const AGREE_MS_MAX: i64 = 1_000;

/// How long a clock counts as it was, in microseconds: its time may be on its way for as long as a
/// silent connection lives, 5 s, and the cluster time is of clocks as heard in the last 10 s.
const HEARD_US: u64 = 15_000_000;

/// A stamp that a node gave during an operation.
#[derive(Clone, Copy, Debug)]
struct Given {
    index: usize,
    from_us: u64,
    to_us: u64,
    stamp: Stamp,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let given = given(facts);
    let mut violations = Vec::new();
    for stamps in given.values() {
        facts.count("stamps", None, stamps.len());
        violations.extend(goes_back(facts, stamps));
    }
    violations.extend(twice(facts));
    let periods = periods(facts);
    violations.extend(too_far_ahead(facts, &given, &periods));
    violations.extend(refused(facts, &given, &periods));
    violations
}

/// Stamps of first attempts, by coordinator, in the order in which the operations began. A retry
/// may be answered with an older stamp.
fn given(facts: &Facts<'_>) -> BTreeMap<NodeId, Vec<Given>> {
    let mut given: BTreeMap<NodeId, Vec<Given>> = BTreeMap::new();
    for (index, operation) in facts.history.operations.iter().enumerate() {
        let (Command::Write { .. }, Reply::Written { stamp, .. }, Some(to_us)) =
            (&operation.command, &operation.reply, operation.to_us)
        else {
            continue;
        };
        if operation.attempt == 0 && stamp.node == operation.coordinator {
            let (from_us, stamp) = (operation.from_us, *stamp);
            given.entry(stamp.node).or_default().push(Given { index, from_us, to_us, stamp });
        }
    }
    for stamps in given.values_mut() {
        stamps.sort_by_key(|given| given.from_us);
    }
    given
}

/// Finds a stamp that is not above that of an operation that ended earlier.
fn goes_back(facts: &Facts<'_>, stamps: &[Given]) -> Option<Violation> {
    let mut by_end = stamps.to_vec();
    by_end.sort_by_key(|given| given.to_us);
    let mut next = 0;
    let mut greatest: Option<Given> = None;
    for later in stamps {
        while let Some(earlier) = by_end.get(next).filter(|it| it.to_us <= later.from_us) {
            if greatest.is_none_or(|greatest| greatest.stamp < earlier.stamp) {
                greatest = Some(*earlier);
            }
            next += 1;
        }
        let Some(before) = greatest.filter(|greatest| later.stamp <= greatest.stamp) else {
            continue;
        };
        let node = later.stamp.node;
        let mut evidence = vec![facts.line(before.index), facts.line(later.index)];
        evidence.extend(facts.incidents(&[node], later.to_us));
        return Some(Violation {
            guarantee: Guarantee::Clock,
            at_us: later.to_us,
            what: format!("node {node} gave {} after it had given {}", later.stamp, before.stamp),
            evidence,
        });
    }
    None
}

/// Finds a stamp that was given to two requests.
fn twice(facts: &Facts<'_>) -> Option<Violation> {
    let mut owners: BTreeMap<Stamp, RequestId> = BTreeMap::new();
    let answered = facts.history.operations.iter().filter_map(|operation| match operation.reply {
        Reply::Written { stamp, .. } => Some((stamp, operation.request)),
        _ => None,
    });
    let events = facts.history.replicas.values().flat_map(|replica| &replica.events);
    let held = events.map(|event| (event.stamp, event.request));
    for (stamp, request) in answered.chain(held) {
        let owner = *owners.entry(stamp).or_insert(request);
        if owner != request {
            let attempts = [owner, request].into_iter().filter_map(|id| facts.requests.get(&id));
            let evidence: Vec<String> = attempts
                .flat_map(|request| request.attempts.iter().map(|&attempt| facts.line(attempt)))
                .collect();
            return Some(Violation {
                guarantee: Guarantee::Clock,
                at_us: facts.requests.get(&request).map_or(0, |request| request.from_us),
                what: format!("{stamp} was given to two requests"),
                evidence,
            });
        }
    }
    None
}

/// The wall clocks between two clock incidents, in milliseconds ahead of the true time.
#[derive(Clone, Copy, Debug)]
struct Period {
    from_us: u64,
    /// The furthest that the cluster time can have been ahead so far.
    ahead_ms: i64,
    /// All clocks but one have agreed so far.
    agreed: bool,
}

/// The periods between clock incidents, in order. Between two incidents a wall clock drifts
/// linearly ([`IncidentKind::Clock`]).
fn periods(facts: &Facts<'_>) -> Vec<Period> {
    let clock = |incident: &Incident| match incident.what {
        IncidentKind::Clock { skew_ms } => Some((incident.at_us, incident.node, skew_ms)),
        _ => None,
    };
    let incidents: Vec<_> = facts.history.incidents.iter().filter_map(clock).collect();
    let mut shown: BTreeMap<NodeId, i64> =
        facts.history.nodes.iter().map(|&node| (node, 0)).collect();
    let mut periods = vec![Period { from_us: 0, ahead_ms: 0, agreed: true }];
    for (index, &(from_us, node, skew_ms)) in incidents.iter().enumerate() {
        shown.insert(node, skew_ms);
        if incidents.get(index + 1).is_some_and(|next| next.0 == from_us) {
            continue;
        }
        // The clock drifts towards its next recorded skew, so that counts too.
        let next = |&node: &NodeId| {
            let next = incidents[index + 1..].iter().find(|next| next.1 == node);
            next.map_or(shown[&node], |next| next.2)
        };
        let heard = |node: &NodeId| {
            let recent = incidents[..index].iter().filter(|it| from_us <= it.0 + HEARD_US);
            recent.filter(|it| it.1 == *node).map(|it| it.2).fold(shown[node], i64::max)
        };
        let median = |voters: &Vec<NodeId>| {
            let mut furthest: Vec<i64> = voters.iter().map(|it| next(it).max(heard(it))).collect();
            furthest.sort_unstable();
            furthest[(furthest.len() - 1) / 2]
        };
        let until_us = incidents.get(index + 1).map_or(u64::MAX, |next| next.0);
        let median = voters(facts, until_us).iter().map(median).max().unwrap_or(0);
        let before = periods[periods.len() - 1];
        periods.push(Period {
            from_us,
            ahead_ms: before.ahead_ms.max(median),
            agreed: before.agreed && agree(shown.values().copied().collect()),
        });
    }
    periods
}

/// The nodes whose clocks made the cluster time, in each epoch until then.
fn voters(facts: &Facts<'_>, until_us: u64) -> Vec<Vec<NodeId>> {
    if facts.history.rings.is_empty() {
        return vec![facts.history.nodes.clone()];
    }
    let rings = facts.history.rings.values().filter(|ring| ring.from_us <= until_us);
    rings.map(RingFacts::voters).collect()
}

/// Whether all clocks but one agree.
fn agree(mut skews: Vec<i64>) -> bool {
    skews.sort_unstable();
    let others = skews.len().saturating_sub(1).max(1);
    skews.windows(others).any(|some| some[others - 1] - some[0] <= AGREE_MS_MAX)
}

fn period(periods: &[Period], at_us: u64) -> Period {
    periods[periods.partition_point(|period| period.from_us <= at_us).max(1) - 1]
}

/// Finds a stamp, in an answer or on disk, that exceeds the skew bound.
fn too_far_ahead(
    facts: &Facts<'_>,
    given: &BTreeMap<NodeId, Vec<Given>>,
    periods: &[Period],
) -> Option<Violation> {
    let bound = i64::try_from(ClockConfig::default().skew_ms_max).unwrap_or(i64::MAX);
    let over_ms = |stamp: Stamp, at_us: u64| {
        let now_ms = facts.history.wall_ms + at_us / 1000;
        let ahead_ms = signed(stamp.time.physical_ms()) - signed(now_ms);
        ahead_ms - period(periods, at_us).ahead_ms - bound - ROUNDING_MS
    };
    let answered = given.values().flatten();
    let answered =
        answered.map(|it| (over_ms(it.stamp, it.to_us), it.stamp, it.to_us, Some(it.index)));
    let ended_us = facts.history.ended_us;
    let events = facts.history.replicas.values().flat_map(|replica| &replica.events);
    let held = events.map(|event| (over_ms(event.stamp, ended_us), event.stamp, ended_us, None));
    let (over, stamp, at_us, index) =
        answered.chain(held).filter(|(over, ..)| *over > 0).max_by_key(|(over, ..)| *over)?;
    let mut evidence: Vec<String> = index.map(|index| facts.line(index)).into_iter().collect();
    evidence.extend(clock_lines(facts, at_us));
    Some(Violation {
        guarantee: Guarantee::Clock,
        at_us,
        what: format!(
            "{stamp} is {over} ms further ahead of the cluster time than the bound allows"
        ),
        evidence,
    })
}

/// Finds a request that was refused because of a clock although at most one clock was wrong.
fn refused(
    facts: &Facts<'_>,
    given: &BTreeMap<NodeId, Vec<Given>>,
    periods: &[Period],
) -> Option<Violation> {
    let is_steady = |node: NodeId, until_us: u64| {
        let starts = facts.history.incidents_of(node).filter(|incident| {
            incident.what == IncidentKind::Started && incident.at_us <= until_us
        });
        starts.count() <= 1
    };
    let homes = |operation: &Operation| {
        let partition = facts.history.ring_partition(&operation.keyspace, operation.key()?)?;
        Some(facts.placement.all_homes(&operation.keyspace, partition))
    };
    let (index, at_us) = facts.history.operations.iter().enumerate().find_map(|(index, it)| {
        let is_refused = matches!(it.reply, Reply::Error { code: ErrorCode::ClockSkew, .. });
        let at_us = it.to_us.filter(|_| is_refused)?;
        let mut involved = homes(it).unwrap_or_default().into_iter().chain([it.coordinator]);
        let is_judged = period(periods, at_us).agreed
            && involved.all(|node| is_steady(node, at_us) && !is_behind(facts, given, node, at_us));
        // A refusal that is judged is a violation, so all are counted among the stamps.
        facts.judges("stamps", Excuse::Clocks.when(!is_judged)).then_some((index, at_us))
    })?;
    let mut evidence = vec![facts.line(index)];
    evidence.extend(clock_lines(facts, at_us));
    Some(Violation {
        guarantee: Guarantee::Clock,
        at_us,
        what: "a write was refused because of a clock, though at most one was wrong".to_owned(),
        evidence,
    })
}

/// Whether two other nodes have given stamps that are ahead of this node's by more than the bound, or
/// one whose clock was the only one of the cluster time.
fn is_behind(
    facts: &Facts<'_>,
    given: &BTreeMap<NodeId, Vec<Given>>,
    node: NodeId,
    until_us: u64,
) -> bool {
    // Relative to the true time.
    let shown_ms = |stamps: &[Given]| {
        let until = stamps.iter().filter(|it| it.to_us <= until_us);
        let ahead_ms = |it: &Given| {
            signed(it.stamp.time.physical_ms()) - signed(facts.history.wall_ms + it.to_us / 1000)
        };
        until.map(ahead_ms).max().unwrap_or(0)
    };
    let own_ms = given.get(&node).map_or(0, |stamps| shown_ms(stamps));
    let others = given.iter().filter(|(other, _)| **other != node);
    let ahead = others.filter(|(_, stamps)| own_ms + AGREE_MS_MAX < shown_ms(stamps));
    let ahead: Vec<NodeId> = ahead.map(|(other, _)| *other).collect();
    1 < ahead.len() || voters(facts, until_us).contains(&ahead)
}

/// Lists the clocks that were wrong until then.
fn clock_lines(facts: &Facts<'_>, until_us: u64) -> Vec<String> {
    let before = facts.history.incidents.iter().filter(|incident| incident.at_us <= until_us);
    let lines = before.filter_map(|incident| match incident.what {
        IncidentKind::Clock { skew_ms } if AGREE_MS_MAX < skew_ms.abs() => Some(format!(
            "at {} the wall clock of node {} is {skew_ms} ms ahead",
            super::evidence::seconds(incident.at_us),
            incident.node
        )),
        _ => None,
    });
    lines.collect()
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use starling_wire::RingPhase;

    use super::super::testing::{Builder, stamp};
    use super::*;

    const S: u64 = 1_000_000;

    /// Makes a wall clock jump.
    fn set(builder: &mut Builder, at_us: u64, node: u64, from_ms: i64, to_ms: i64) {
        builder.incident(at_us, node, IncidentKind::Clock { skew_ms: from_ms });
        builder.incident(at_us, node, IncidentKind::Clock { skew_ms: to_ms });
    }

    #[test]
    fn stamps_grow() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 1000);
        builder.put("l", 1, 20..30, 1001);
        builder.put("k", 2, 20..30, 1000);
        builder.passes(check);
        builder.put("k", 1, 40..50, 999);
        builder.fails(check, Guarantee::Clock, "node 1 gave 999.0@1 after it had given 1001.0@1");
    }

    #[test]
    fn concurrent_requests_have_no_order() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..30, 1001);
        builder.put("l", 1, 20..40, 1000);
        builder.passes(check);
    }

    #[test]
    fn no_stamp_is_given_twice() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..30, 1000);
        builder.put("l", 1, 20..40, 1000);
        builder.fails(check, Guarantee::Clock, "1000.0@1 was given to two requests");
    }

    #[test]
    fn one_wrong_clock_moves_nothing() {
        let given = |ms| {
            let mut builder = Builder::new();
            set(&mut builder, S, 2, 0, 10_000);
            builder.put("k", 2, 2 * S..2 * S + 1000, ms);
            builder
        };
        given(3_500).passes(check);
        given(3_600).fails(check, Guarantee::Clock, "94 ms further ahead");
    }

    #[test]
    fn what_two_clocks_said_counts_for_good() {
        let mut builder = Builder::new();
        for node in [2, 3] {
            set(&mut builder, S, node, 0, 10_000);
        }
        builder.put("k", 2, 2 * S..2 * S + 1000, 13_500);
        for node in [2, 3] {
            set(&mut builder, 3 * S, node, 10_000, 0);
        }
        builder.put("k", 1, 4 * S..4 * S + 1000, 15_500);
        builder.passes(check);
        builder.put("k", 1, 5 * S..5 * S + 1000, 16_600);
        builder.fails(check, Guarantee::Clock, "further ahead");
    }

    /// Seed 73100 of the harness, on three nodes.
    #[test]
    fn a_clock_that_was_just_set_right_still_counts() {
        let given = |second_wrong_at_s: u64| {
            let (mut builder, at_us) = (Builder::new(), second_wrong_at_s * S);
            set(&mut builder, S, 1, 0, 39_890_485);
            set(&mut builder, 8 * S, 1, 39_890_485, 0);
            set(&mut builder, at_us, 2, 0, 15_380);
            builder.put("k", 3, at_us + S..at_us + S + 1000, 1000 * second_wrong_at_s + 17_380);
            builder
        };
        given(9).passes(check);
        given(24).fails(check, Guarantee::Clock, "further ahead");
    }

    #[test]
    fn what_lies_on_a_disk_is_judged_too() {
        let mut builder = Builder::new();
        let lost = builder.lost_put("k", 1, 0..10);
        let event = builder.event(lost, stamp(2_000_000_000, 1));
        builder.hold(1, &event);
        builder.fails(check, Guarantee::Clock, "further ahead");
    }

    #[test]
    fn nothing_is_refused_for_one_wrong_clock() {
        let refused = |wrong: &[u64]| {
            let mut builder = Builder::new();
            for &node in wrong {
                set(&mut builder, S, node, 0, 3_600_000);
            }
            builder.refused_put("k", 1, 2 * S..2 * S + 10, ErrorCode::ClockSkew);
            builder
        };
        refused(&[1]).fails(check, Guarantee::Clock, "refused because of a clock");
        refused(&[1, 2, 3]).fails(check, Guarantee::Clock, "refused because of a clock");
        refused(&[1, 2]).fails(check, Guarantee::Clock, "refused because of a clock");
    }

    #[test]
    fn who_has_not_heard_of_a_jump_may_refuse() {
        let mut builder = Builder::new();
        for node in [1, 2, 3] {
            set(&mut builder, S, node, 0, 3_600_000);
        }
        builder.put("k", 2, 2 * S..2 * S + 10, 3_603_000);
        builder.refused_put("k", 1, 3 * S..3 * S + 10, ErrorCode::ClockSkew);
        builder.fails(check, Guarantee::Clock, "refused because of a clock");
        builder.put("k", 3, 2 * S..2 * S + 10, 3_603_001);
        builder.passes(check);
        builder.put("k", 1, 2 * S..2 * S + 10, 3_603_002);
        builder.fails(check, Guarantee::Clock, "refused because of a clock");
    }

    #[test]
    fn the_clock_of_the_only_voter_is_all_clocks() {
        let refused = |voters: &[u64]| {
            let mut builder = Builder::new();
            builder.epoch(1, 0, RingPhase::Copying, (voters, &[1, 2, 3]));
            set(&mut builder, S, 2, 0, 3_600_000);
            builder.put("k", 2, 2 * S..2 * S + 10, 3_603_000);
            builder.refused_put("k", 1, 3 * S..3 * S + 10, ErrorCode::ClockSkew);
            builder
        };
        refused(&[2]).passes(check);
        let found = refused(&[1, 2]).check(check);
        assert!(found.iter().any(|it| it.what.contains("refused because of a clock")), "{found:?}");
    }

    #[test]
    fn a_home_that_was_started_again_may_refuse() {
        let mut builder = Builder::new();
        builder.refused_put("k", 1, 3 * S..3 * S + 10, ErrorCode::ClockSkew);
        for at_us in [1, 2 * S] {
            builder.fails(check, Guarantee::Clock, "refused because of a clock");
            builder.incident(at_us, 2, IncidentKind::Started);
        }
        builder.passes(check);
    }
}
