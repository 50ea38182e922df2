//! G16:
//!
//! - Once the commit of a group's offset was acknowledged, the group reads that one or a later one,
//!   whichever node coordinates it. Commits that follow one another are ordered. One without an
//!   answer may take effect at any time after it was sent.
//! - Some member processes each event, and nothing is committed before that.
//! - While the coordinator stays, no two members hold a partition at the same time.
//!
//! Not judged: a commit of which a majority of the replicas may have lost their copies by the time
//! of the read (G1).

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_core::groups::records::GROUPS;
use starling_event::Marks;

use super::losses::Loss;
use super::placement::Homes;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Command, Group, Operation, Reply};

/// The answer to a commit has no stamp. Replicas that are equal this much later, in microseconds,
/// have compared its event.
const COMPARED_US: u64 = 4_000_000;

/// A commit: its operation, when it was sent, and when it was answered.
#[derive(Clone, Copy)]
struct Commit {
    index: usize,
    offset: u64,
    from_us: u64,
    to_us: u64,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut commits = BTreeMap::<u64, Vec<Commit>>::new();
    for (index, operation) in facts.history.operations.iter().enumerate() {
        if let Command::Commit { group, offset } = operation.command {
            let is_done = operation.reply == Reply::Committed;
            let to_us = operation.to_us.filter(|_| is_done).unwrap_or(u64::MAX);
            let commit = Commit { index, offset, from_us: operation.from_us, to_us };
            commits.entry(group).or_default().push(commit);
        }
    }
    let reads = facts.history.operations.iter().enumerate().filter_map(|(index, operation)| {
        let Command::Offset { group } = operation.command else { return None };
        let Reply::Offset(read) = operation.reply else { return None };
        let stale = passed_over(facts, commits.get(&group)?, operation, read)?;
        let what = format!("group {group} reads {read:?} after {} was committed", stale.offset);
        let evidence = vec![facts.line(stale.index), facts.line(index)];
        let at_us = operation.from_us;
        Some(Violation { guarantee: Guarantee::Groups, at_us, what, evidence })
    });
    let unprocessed = facts.history.groups.iter().filter_map(|it| unprocessed(facts, it));
    reads.chain(unprocessed).chain(shared(facts)).collect()
}

/// A commit that was acked before the read began, and followed the one that was read.
fn passed_over(
    facts: &Facts<'_>,
    commits: &[Commit],
    operation: &Operation,
    read: Option<u64>,
) -> Option<Commit> {
    let read = commits.iter().find(|commit| Some(commit.offset) == read);
    let is_later = |it: &&Commit| read.is_none_or(|read| read.from_us.max(read.to_us) < it.from_us);
    let mut later = commits.iter().filter(|it| it.to_us < operation.from_us).filter(is_later);
    let is_stale = later.clone().next().is_some();
    let owed = later.find(|commit| !may_be_lost(facts, commit, operation.to_us));
    facts.judges("reads of offsets", Excuse::Lost.when(is_stale && owed.is_none()));
    owed.copied()
}

/// Which nodes hold a group's records is not recorded, so the disks of all count.
fn may_be_lost(facts: &Facts<'_>, commit: &Commit, until_us: Option<u64>) -> bool {
    let stages = facts.placement.stages(GROUPS, 0).iter();
    let stages = stages.filter(|stage| commit.from_us <= *stage.during_us.end());
    let replicas = stages.map(|stage| stage.sides.old.len()).min().unwrap_or(3);
    let replicas = u8::try_from(replicas).unwrap_or(u8::MAX);
    let loss = Loss {
        stamp: Stamp::ZERO,
        from_us: commit.from_us,
        acked_us: commit.to_us + COMPARED_US,
        until_us: until_us.unwrap_or(u64::MAX),
        required: replicas / 2 + 1,
        interval: false,
    };
    usize::from(loss.required) <= facts.losses.of(&Homes::always(&facts.history.nodes), &loss).most
}

/// A partition that was assigned while another member held it.
fn shared(facts: &Facts<'_>) -> Option<Violation> {
    let tenures = &facts.history.tenures;
    facts.count("assignments", None, tenures.len());
    tenures.iter().enumerate().find_map(|(index, new)| {
        let at_us = new.during_us.start;
        let held = tenures[..index].iter();
        let mut held = held.filter(|old| old.reign == new.reign && old.during_us.contains(&at_us));
        let partition = held.find_map(|old| old.partitions.intersection(&new.partitions).next())?;
        let what = format!("two members of a group hold partition {partition}");
        Some(Violation { guarantee: Guarantee::Groups, at_us, what, evidence: Vec::new() })
    })
}

/// An event that no member has processed.
fn unprocessed(facts: &Facts<'_>, group: &Group) -> Option<Violation> {
    let Group { keyspace, processed, committed } = group;
    let consumer = facts.history.consumers.iter().find(|it| it.keyspace == *keyspace)?;
    let mut events = consumer.logs.iter().flat_map(|(partition, log)| {
        let visible = log.iter().filter(|event| !event.marks.has(Marks::HIDDEN));
        visible.map(move |event| (partition, event.offset))
    });
    let (partition, offset) = events.find(|(partition, offset)| {
        let is_committed = *offset < committed.get(partition).copied().unwrap_or_default();
        let is_due = is_committed || facts.history.healed_at_us.is_some();
        facts.judges("processed events", Excuse::Unhealed.when(!is_due))
            && !processed.get(partition).is_some_and(|processed| processed.contains(offset))
    })?;
    let what = format!(
        "no member of the group of {keyspace} has processed offset {offset} of partition {partition}; {:?} is committed",
        committed.get(partition),
    );
    let (guarantee, at_us) = (Guarantee::Groups, facts.history.ended_us);
    Some(Violation { guarantee, at_us, what, evidence: Vec::new() })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::{Action, RequestId};

    use super::super::testing::Builder;
    use super::*;
    use crate::history::{Consumed, Consumer, Equal, IncidentKind, Seen, Tenure};

    fn read(builder: &mut Builder, from_us: u64, offset: Option<u64>) {
        let command = Command::Offset { group: 1 };
        builder.operation(2, from_us..from_us + 10, command, Reply::Offset(offset));
    }

    #[test]
    fn every_event_is_processed_before_it_is_committed() {
        let event = |offset, marks| {
            let seen = Seen {
                stamp: Stamp::ZERO,
                request: RequestId { client: 1, sequence: offset },
                action: Action::Put,
                payload: Bytes::new(),
            };
            Consumed { offset, key: "a".into(), seen, marks, watermark: Stamp::ZERO }
        };
        let log = vec![event(0, Marks::NONE), event(1, Marks::HIDDEN), event(2, Marks::NONE)];
        let mut builder = Builder::new();
        let (keyspace, logs) = ("k".to_owned(), BTreeMap::from([(3, log)]));
        let consumer = Consumer { keyspace: keyspace.clone(), logs, ..Consumer::default() };
        builder.history.consumers.push(consumer);
        let group = |processed: &[u64], committed| Group {
            keyspace: keyspace.clone(),
            processed: BTreeMap::from([(3, processed.iter().copied().collect())]),
            committed: BTreeMap::from([(3, committed)]),
        };
        let with = |group| {
            let mut builder = builder.clone();
            builder.history.groups.push(group);
            builder
        };
        with(group(&[0, 2], 3)).passes(check);
        let missing = "offset 2 of partition 3";
        with(group(&[0], 3)).fails(check, Guarantee::Groups, missing);
        with(group(&[0], 2)).fails(check, Guarantee::Groups, missing);
        let mut unhealed = with(group(&[0], 2));
        unhealed.history.healed_at_us = None;
        unhealed.passes(check);
    }

    #[test]
    fn a_partition_has_one_member_at_a_time() {
        let followed_by = |reign, partition, during_us| {
            let mut builder = Builder::new();
            builder.history.tenures = vec![
                Tenure { reign: 1, partitions: [3, 4].into(), during_us: 0..10 },
                Tenure { reign, partitions: [partition].into(), during_us },
            ];
            builder
        };
        followed_by(1, 4, 9..20).fails(check, Guarantee::Groups, "hold partition 4");
        followed_by(1, 4, 10..20).passes(check);
        followed_by(1, 5, 9..20).passes(check);
        followed_by(2, 4, 9..20).passes(check);
    }

    #[test]
    fn only_disks_lost_at_once_excuse_a_commit_and_only_an_earlier_one() {
        let lost_at = |first_us, second_us| {
            let mut builder = Builder::new();
            builder.operation(
                1,
                100..110,
                Command::Commit { group: 1, offset: 5 },
                Reply::Committed,
            );
            builder.incident(first_us, 1, IncidentKind::Wiped);
            builder.incident(second_us, 2, IncidentKind::Wiped);
            read(&mut builder, 9_000_000, None);
            builder
        };
        let mut builder = lost_at(200, 8_000_000);
        builder.passes(check);
        builder.history.equal.push(Equal { at_us: 7_000_000, up_to: Stamp::MAX });
        builder.fails(check, Guarantee::Groups, "reads None after 5");
        lost_at(10, 20).fails(check, Guarantee::Groups, "reads None after 5");
    }

    #[test]
    fn what_was_committed_is_read_or_something_later() {
        let mut builder = Builder::new();
        let commit = |offset| Command::Commit { group: 1, offset };
        read(&mut builder, 0, None);
        builder.operation(1, 100..110, commit(5), Reply::Committed);
        read(&mut builder, 200, Some(5));
        // Nobody knows whether this one has happened.
        builder.operation(1, 300..310, commit(6), Reply::None);
        read(&mut builder, 400, Some(5));
        read(&mut builder, 500, Some(6));
        builder.operation(1, 600..610, commit(7), Reply::Committed);
        read(&mut builder, 605, Some(5));
        builder.clone().passes(check);
        let mut lost = builder.clone();
        read(&mut lost, 700, None);
        lost.fails(check, Guarantee::Groups, "reads None after 5");
        read(&mut builder, 700, Some(5));
        builder.fails(check, Guarantee::Groups, "reads Some(5) after 7");
    }
}
