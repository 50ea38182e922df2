//! G7, G8 and G16, as subscriptions show them while faults go on: every node serves the same event
//! at an offset, skips only what the filter drops or a gap names, and keeps its watermarks. In the
//! end, each consumer has received everything, and some member of each group has.
//!
//! Not judged: logs whose home replicas with intact disks are no majority (G7), and groups once two
//! nodes have lost disks (G1).

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_event::{LogId, Marks};
use starling_storage::Logged;

use super::one_log::{Log, has_beginning, is_in_order, log_name, lost_disks, served_logs};
use super::{Facts, Guarantee, Violation};
use crate::history::{Delivery, Subscriber};

/// What one subscriber has received of one log.
struct Reading<'a> {
    subscriber: &'a Subscriber,
    deliveries: Vec<&'a Delivery>,
    /// What the replicas have of the log in the end.
    log: &'a Log<'a>,
}

/// What is wrong with a delivery.
type Finding<'a> = (&'a Delivery, Guarantee, String);

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let history = facts.history;
    let (logs, empty) = (served_logs(facts), Log::new());
    let on_time = on_time(facts);
    let mut seen = BTreeMap::new();
    let mut violations = Vec::new();
    for subscriber in &history.subscribers {
        let keyspace = &history.keyspaces[&subscriber.keyspace];
        let is_due = history.healed_at_us.is_some()
            && !(subscriber.is_group && 1 < lost_disks(facts, &history.nodes));
        for number in subscriber.partitions.clone() {
            let partition = keyspace.partitioning.ring_partition(number);
            let id = LogId { keyspace: keyspace.id, partition };
            let homes = history.homes(&subscriber.keyspace, partition);
            let lost = lost_disks(facts, homes);
            if homes.len() <= 2 * lost {
                continue;
            }
            let deliveries = subscriber.deliveries.iter().filter(|it| it.partition == number);
            let log = logs.get(&id).unwrap_or(&empty);
            let reading = Reading { subscriber, deliveries: deliveries.collect(), log };
            let findings = [
                reading.different(seen.entry(id).or_default()),
                reading.skipped(),
                reading.gap().filter(|_| lost == 0 && has_beginning(facts, id)),
                reading.early_watermark(&on_time),
                history.healed_at_us.and_then(|healed_us| reading.stuck_watermark(healed_us)),
            ];
            let name = log_name(facts, id);
            let mut report = |guarantee, at_us, what| {
                let evidence = facts.incidents(homes, at_us);
                violations.push(Violation { guarantee, at_us, what, evidence });
            };
            for (Delivery { at_us, node, .. }, guarantee, what) in findings.into_iter().flatten() {
                report(guarantee, *at_us, format!("in {name}, node {node} {what}"));
            }
            if let Some(offset) = reading.undelivered().filter(|_| is_due) {
                let (guarantee, who) = if subscriber.is_group {
                    (Guarantee::Groups, "a group")
                } else {
                    (Guarantee::OneLog, "a consumer")
                };
                let what = format!("{who} never received offset {offset} of {name}");
                report(guarantee, history.ended_us, what);
            }
        }
    }
    violations
}

/// The events that watermarks are about.
fn on_time(facts: &Facts<'_>) -> BTreeSet<Stamp> {
    let keys = facts.keys.iter();
    keys.flat_map(|((name, _), key)| key.acked.iter().filter(|it| is_in_order(facts, name, it)))
        .map(|acked| acked.stamp)
        .collect()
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
                let logged = self.log.get(&offset).map(|(_, logged)| *logged);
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
                self.log.get(offset).map_or(wants_all, |(_, logged)| self.wants(logged))
                    && events.binary_search_by_key(offset, |(at, ..)| *at).is_err()
            })?;
            Some((delivery, Guarantee::Gap, format!("skipped offset {offset} silently")))
        })
    }

    fn gap(&self) -> Option<Finding<'a>> {
        let gap = self.deliveries.iter().find(|delivery| delivery.events.is_none())?;
        let what = format!("reported the gap {:?}, though nothing was dropped", gap.offsets);
        Some((gap, Guarantee::Gap, what))
    }

    /// A watermark that has passed an event which was still to come.
    fn early_watermark(&self, on_time: &BTreeSet<Stamp>) -> Option<Finding<'a>> {
        let stamps = self.log.iter().map(|(offset, (_, it))| (*offset, it.change.event.stamp));
        let stamps: BTreeMap<u64, Stamp> = stamps.filter(|(_, it)| on_time.contains(it)).collect();
        self.deliveries.iter().find_map(|&delivery| {
            let (_, &next) = stamps.range(delivery.offsets.end..).next()?;
            let what = || format!("sent the watermark {} before {next}", delivery.watermark);
            (next <= delivery.watermark).then(|| (delivery, Guarantee::OneLog, what()))
        })
    }

    /// A watermark that has not moved since the cluster healed.
    fn stuck_watermark(&self, healed_us: u64) -> Option<Finding<'a>> {
        let last = self.deliveries.last().filter(|_| self.subscriber.watermarks)?;
        let what = format!("sent no watermark after {}", last.watermark);
        (last.at_us < healed_us).then_some((last, Guarantee::OneLog, what))
    }

    /// The offset of a wanted event that no cursor has passed.
    fn undelivered(&self) -> Option<u64> {
        let passed = self.deliveries.iter().flat_map(|delivery| delivery.offsets.clone());
        let passed: BTreeSet<u64> = passed.collect();
        let wanted = self.log.iter().filter(|(_, (_, logged))| self.wants(logged));
        wanted.map(|(offset, _)| *offset).find(|offset| !passed.contains(offset))
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;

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
    fn only_filters_and_retention_drop_events() {
        let skip = |it: &mut Subscriber| it.deliveries[0].events = Some(Vec::new());
        let mut skipped = history(skip);
        skipped.fails(check, Guarantee::Gap, "skipped offset 0");
        skipped.history.subscribers[0].prefix = "b".into();
        skipped.passes(check);
        history(|it| it.deliveries[0].events = None).fails(check, Guarantee::Gap, "the gap 0..1");
    }
}
