//! G7, G8 and G16, as subscriptions show them while faults go on: every node serves the same event
//! at an offset, skips only what the filter drops or a gap names, and keeps its watermarks. In the
//! end, each consumer has received everything, and some member of each group has.
//!
//! Not judged: if a log was lost with a majority of its disks (G7), what was sent before that is
//! not compared with what was sent afterwards, and a consumer whose offset is beyond the new end
//! gets no watermark (G8: "an offset alone"). Nor gaps that a node reports while its disk is
//! damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use starling_clock::Stamp;
use starling_event::{LogId, Marks};
use starling_storage::Logged;

use super::logs::{Log, served};
use super::one_log::may_be_late;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Delivery, Subscriber};

/// What one subscriber has received of one log, between two losses of that log.
struct Reading<'a> {
    subscriber: &'a Subscriber,
    deliveries: Vec<&'a Delivery>,
    /// What the replicas have of the log in the end; empty if it was lost later.
    log: &'a Log<'a>,
}

/// What is wrong with a delivery.
type Finding<'a> = (&'a Delivery, Guarantee, String);

/// What is known from all subscribers.
struct Judge<'a> {
    facts: &'a Facts<'a>,
    /// The events that watermarks are about.
    on_time: BTreeSet<Stamp>,
    /// What was sent at each offset: by log, and by how often that had been lost.
    seen: BTreeMap<(LogId, usize), BTreeMap<u64, (Stamp, Marks)>>,
    violations: Vec<Violation>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let (logs, empty) = (served(facts), Log::default());
    let keys = facts.keys.iter();
    let acked = keys.flat_map(|((name, _), key)| {
        key.acked.iter().filter(|acked| may_be_late(facts, name, acked).is_none())
    });
    let on_time = acked.map(|acked| acked.stamp).collect();
    let mut judge = Judge { facts, on_time, seen: BTreeMap::new(), violations: Vec::new() };
    for subscriber in &facts.history.subscribers {
        let keyspace = &facts.history.keyspaces[&subscriber.keyspace];
        for number in subscriber.partitions.clone() {
            let partition = keyspace.partitioning.ring_partition(number);
            let id = LogId { keyspace: keyspace.id, partition };
            let deliveries = subscriber.deliveries.iter().filter(|it| it.partition == number);
            let log = logs.get(&id).unwrap_or(&empty);
            let reading = Reading { subscriber, deliveries: deliveries.collect(), log };
            let lost =
                facts.losses.of_stages(facts.placement.stages(&subscriber.keyspace, partition));
            judge.deliveries(id, &reading, &lost);
            judge.end(id, &reading, !lost.is_empty());
        }
    }
    judge.violations
}

impl Judge<'_> {
    /// Judges what was sent. Only what was sent after the last loss is of the final log.
    fn deliveries(&mut self, id: LogId, all: &Reading<'_>, lost: &[RangeInclusive<u64>]) {
        let (facts, empty) = (self.facts, Log::default());
        let mut eras = BTreeMap::<usize, Vec<&Delivery>>::new();
        for &delivery in &all.deliveries {
            let is_unsure = lost.iter().any(|period| period.contains(&delivery.at_us));
            if facts.judges("batches", Excuse::LogLost.when(is_unsure)) {
                let losses = lost.iter().filter(|period| *period.end() < delivery.at_us).count();
                eras.entry(losses).or_default().push(delivery);
            }
        }
        for (losses, deliveries) in eras {
            let is_final = losses == lost.len();
            facts.count(
                "batches in the final log",
                Excuse::LogLost.when(!is_final),
                deliveries.len(),
            );
            let log = if is_final { all.log } else { &empty };
            let reading = Reading { subscriber: all.subscriber, deliveries, log };
            let may_be_gap = |gap: &Delivery| {
                let is_expired = facts.may_expire(id, facts.history.wall_ms, gap.at_us);
                // "If a log was lost, the gap is empty, and leads back to the first new event."
                let leads_back = losses > 0 && gap.offsets.is_empty();
                let is_damaged = facts.has_only_copy_damaged(id);
                facts.count(
                    "gaps",
                    Excuse::DiskGone.when(is_damaged && !is_expired && !leads_back),
                    1,
                );
                is_expired || leads_back || is_damaged
            };
            let findings = [
                reading.different(self.seen.entry((id, losses)).or_default()),
                reading.skipped(),
                reading.gap(may_be_gap),
                reading.early_watermark(&self.on_time),
            ];
            findings.into_iter().flatten().for_each(|finding| self.report(id, finding));
        }
    }

    /// Judges whether the subscriber has everything in the end.
    fn end(&mut self, id: LogId, reading: &Reading<'_>, was_lost: bool) {
        let facts = self.facts;
        let healed_us = facts.history.healed_at_us;
        facts.count("subscriptions at the end", Excuse::Unhealed.when(healed_us.is_none()), 1);
        let Some(healed_us) = healed_us else { return };
        let last = reading.deliveries.last();
        let is_beyond = was_lost && last.is_some_and(|last| reading.log.next < last.offsets.end);
        if reading.subscriber.watermarks
            && facts.judges("watermarks at the end", Excuse::LogLost.when(is_beyond))
            && let Some(finding) = reading.stuck_watermark(healed_us)
        {
            self.report(id, finding);
        }
        let Some(offset) = reading.undelivered() else { return };
        let (guarantee, who) = if reading.subscriber.is_group {
            (Guarantee::Groups, "a group")
        } else {
            (Guarantee::OneLog, "a consumer")
        };
        let what = format!("{who} never received offset {offset} of {}", facts.log_name(id));
        let (at_us, evidence) =
            (facts.history.ended_us, facts.incidents(&facts.all_homes(id), u64::MAX));
        self.violations.push(Violation { guarantee, at_us, what, evidence });
    }

    fn report(&mut self, id: LogId, (delivery, guarantee, what): Finding<'_>) {
        let (facts, Delivery { at_us, node, .. }) = (self.facts, delivery);
        let what = format!("in {}, node {node} {what}", facts.log_name(id));
        let evidence = facts.incidents(&facts.all_homes(id), *at_us);
        self.violations.push(Violation { guarantee, at_us: *at_us, what, evidence });
    }
}

impl<'a> Reading<'a> {
    fn wants(&self, logged: &Logged) -> bool {
        logged.change.event.key.starts_with(&self.subscriber.prefix)
            && (self.subscriber.hidden || !logged.marks.has(Marks::HIDDEN))
    }

    /// An event that differs from the log's, or from one that was `seen` at its offset.
    fn different(&self, seen: &mut BTreeMap<u64, (Stamp, Marks)>) -> Option<Finding<'a>> {
        self.deliveries.iter().find_map(|&delivery| {
            let mut rest = delivery.offsets.clone();
            let what = delivery.events.iter().flatten().find_map(|&(offset, stamp, marks)| {
                let logged = self.log.events.get(&offset).map(|(_, logged)| *logged);
                if !rest.contains(&offset) || logged.is_some_and(|it| !self.wants(it)) {
                    return Some(format!("sent offset {offset}, which was not asked for"));
                }
                rest.start = offset + 1;
                let sent = (stamp, marks);
                let logged = logged.map(|it| (it.change.event.stamp, it.marks));
                let known = logged.unwrap_or_else(|| *seen.entry(offset).or_insert(sent));
                (known != sent).then(|| format!("sent {sent:?} at offset {offset}, not {known:?}"))
            })?;
            Some((delivery, Guarantee::OneLog, what))
        })
    }

    /// An event that the cursor has passed, though neither the filter nor a gap explains that.
    fn skipped(&self) -> Option<Finding<'a>> {
        let wants_all = self.subscriber.hidden && self.subscriber.prefix.is_empty();
        self.deliveries.iter().find_map(|&delivery| {
            let events = delivery.events.as_ref()?;
            let offset = delivery.offsets.clone().find(|offset| {
                self.log.events.get(offset).map_or(wants_all, |(_, logged)| self.wants(logged))
                    && events.binary_search_by_key(offset, |(at, ..)| *at).is_err()
            })?;
            Some((delivery, Guarantee::Gap, format!("skipped offset {offset} silently")))
        })
    }

    /// A gap that nothing explains.
    fn gap(&self, may_be: impl Fn(&Delivery) -> bool) -> Option<Finding<'a>> {
        let gap = self.deliveries.iter().find(|it| it.events.is_none() && !may_be(it))?;
        let what = format!("reported the gap {:?}, though nothing was dropped", gap.offsets);
        Some((gap, Guarantee::Gap, what))
    }

    /// A watermark that has passed an event which was still to come.
    fn early_watermark(&self, on_time: &BTreeSet<Stamp>) -> Option<Finding<'a>> {
        let stamps = self.log.iter().map(|it| (it.offset, it.change.event.stamp));
        let stamps: BTreeMap<u64, Stamp> = stamps.filter(|(_, it)| on_time.contains(it)).collect();
        self.deliveries.iter().find_map(|&delivery| {
            let (_, &next) = stamps.range(delivery.offsets.end..).next()?;
            let what = || format!("sent the watermark {} before {next}", delivery.watermark);
            (next <= delivery.watermark).then(|| (delivery, Guarantee::OneLog, what()))
        })
    }

    /// A watermark that has not moved since the cluster healed.
    fn stuck_watermark(&self, healed_us: u64) -> Option<Finding<'a>> {
        let last = self.deliveries.last()?;
        let what = format!("sent no watermark after {}", last.watermark);
        (last.at_us < healed_us).then_some((last, Guarantee::OneLog, what))
    }

    /// The offset of a wanted event that no cursor has passed.
    fn undelivered(&self) -> Option<u64> {
        let passed = self.deliveries.iter().flat_map(|delivery| delivery.offsets.clone());
        let passed: BTreeSet<u64> = passed.collect();
        let wanted = self.log.iter().filter(|logged| self.wants(logged));
        wanted.map(|logged| logged.offset).find(|offset| !passed.contains(offset))
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;
    use crate::history::{Equal, IncidentKind};

    /// Two puts, and a consumer that has received them one by one.
    fn history(change: impl FnOnce(&mut Subscriber)) -> Builder {
        let mut builder = Builder::new();
        let stamps =
            [builder.put("a", 1, 0..10, 100).stamp, builder.put("b", 1, 20..30, 200).stamp];
        builder.cut();
        let deliveries = (0..).zip(stamps).map(|(offset, stamp)| Delivery {
            at_us: 40,
            node: NodeId(2),
            partition: 0,
            offsets: offset..offset + 1,
            events: Some(vec![(offset, stamp, Marks::NONE)]),
            watermark: stamp,
        });
        let (keyspace, deliveries) = (KEYSPACE.to_owned(), deliveries.collect());
        let mut subscriber =
            Subscriber { keyspace, partitions: 0..1, deliveries, ..Subscriber::default() };
        change(&mut subscriber);
        builder.history.subscribers.push(subscriber);
        builder
    }

    #[test]
    fn consumers_get_the_log() {
        history(|_| {}).passes(check);
        history(|it| it.deliveries[1].events = Some(vec![(1, stamp(7, 1), Marks::NONE)])).fails(
            check,
            Guarantee::OneLog,
            "at offset 1, not",
        );
        history(|it| it.prefix = "a".into()).fails(check, Guarantee::OneLog, "not asked for");
        history(|it| it.deliveries[0].watermark = Stamp::MAX).fails(
            check,
            Guarantee::OneLog,
            "before 200.0@1",
        );
        history(|it| it.watermarks = true).fails(check, Guarantee::OneLog, "no watermark after");
        history(|it| it.deliveries.truncate(1)).fails(check, Guarantee::OneLog, "never received");
    }

    #[test]
    fn only_disks_replaced_at_once_excuse_another_event_and_only_before() {
        let replaced_at = |at_us: u64| {
            let other = Some(vec![(1, stamp(7, 1), Marks::NONE)]);
            let mut builder = history(|it| it.deliveries[1].events = other);
            builder.incident(at_us, 1, IncidentKind::Wiped);
            builder.incident(at_us + 2, 2, IncidentKind::Wiped);
            builder
        };
        replaced_at(50).passes(check);
        replaced_at(35).fails(check, Guarantee::OneLog, "at offset 1, not");
        let mut in_turn = replaced_at(50);
        in_turn.history.equal.push(Equal { at_us: 51, up_to: Stamp::MAX });
        in_turn.fails(check, Guarantee::OneLog, "at offset 1, not");
    }

    #[test]
    fn a_new_disk_is_no_reason_for_a_gap() {
        let mut builder = history(|it| it.deliveries[0].events = None);
        builder.incident(35, 2, IncidentKind::Wiped);
        builder.fails(check, Guarantee::Gap, "the gap 0..1");
        builder.history.trimmed.insert(NodeId(2), 39);
        builder.fails(check, Guarantee::Gap, "the gap 0..1");
        builder.history.keyspaces.values_mut().for_each(|it| it.log.age_ms = 0);
        builder.passes(check);
    }

    #[test]
    fn only_filters_and_retention_drop_events() {
        let skip = |it: &mut Subscriber| it.deliveries[0].events = Some(Vec::new());
        let mut skipped = history(skip);
        skipped.fails(check, Guarantee::Gap, "skipped offset 0");
        skipped.history.subscribers[0].prefix = "b".into();
        skipped.passes(check);
        history(|it| it.deliveries[0].events = None).fails(check, Guarantee::Gap, "the gap 0..1");
    }
}
