//! G30: a value that is due later becomes a job at its time, unless its key was written again. Also checks
//! a part of G28: a queue with a filter hands out only the events that meet it, and a postponed job waits.
//!
//! `queues.rs` checks that all remaining events become jobs, with [`is_selected`].
//!
//! Not judged:
//!
//! - A keyspace whose replicas may have lost events with their disks (G1).
//! - Times across jumps of the clocks, as far as [`Times`] excuses them for expiries.
//! - A job that only its previous value keeps out of a queue, once a replica has got a new disk or a new
//!   partition ("if the history no longer has the previous value, the conditions on it count as met").
//! - The wait of a postponed job after the first fault, or after an operator has ended it.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_storage::{Action, Attributes, Event, Logged};
use starling_wire::{DUE_HEADER, Verdict, WAS_DUE_HEADER};

use super::evidence::seconds;
use super::expiry::Times;
use super::queues::{lost_from_us, story};
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{
    Attempt, IncidentKind, JobHistory, JobPlace, QueueEnding, QueueHistory, TimedWrite,
};

/// A value falls due at most this long after its time, in a cluster that has healed, in microseconds.
const LATE_US: u64 = 3_000_000;
/// How far the times of nodes without faults differ, in microseconds.
const APART_US: u64 = 5_000;

struct Judge<'a, 'b> {
    facts: &'a Facts<'b>,
    times: Times,
    /// The puts, by their values.
    puts: BTreeMap<&'a Bytes, &'a TimedWrite>,
    /// The longest copy of each partition's log.
    logs: Vec<&'a [Logged]>,
    excuse: Option<Excuse>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let queuing = &facts.history.queuing;
    let jobs = queuing.queues.iter().flat_map(|queue| &queue.jobs);
    let mut violations: Vec<_> =
        jobs.filter_map(|(place, job)| cut_short(facts, *place, job)).collect();
    let queues = || queuing.queues.iter().filter(|queue| queue.keyspace == queuing.reminded);
    let Some(first) = queues().next().filter(|_| !queuing.reminders.is_empty()) else {
        return violations;
    };
    let longest = |id| {
        let copies = facts.history.replicas.values().filter_map(|replica| replica.logs.get(&id));
        copies.map(|copy| &copy.events[..]).max_by_key(|events| events.len()).unwrap_or_default()
    };
    let judge = Judge {
        facts,
        times: Times::new(facts.history),
        puts: queuing
            .reminders
            .iter()
            .filter_map(|write| Some((write.value.as_ref()?, write)))
            .collect(),
        logs: facts.logs_of(queuing.reminded).into_iter().map(longest).collect(),
        excuse: Excuse::Lost.when(lost_from_us(facts, first).is_some()),
    };
    for log in &judge.logs {
        violations.extend(log.iter().filter_map(|logged| judge.wrongly_due(log, logged)));
        if first.ending != QueueEnding::Untried {
            violations.extend(log.iter().filter_map(|logged| judge.never_due(log, logged)));
        }
    }
    violations.extend(queues().flat_map(|queue| judge.wrong_jobs(queue)));
    violations
}

fn has_header(attributes: &Bytes, name: &str) -> bool {
    Attributes::decode(attributes).is_ok_and(|attributes| attributes.header(name).is_some())
}

fn has_state(event: &Event, state: &str) -> bool {
    event.action == Action::Put
        && event.payload.starts_with(format!(r#"{{"state":"{state}""#).as_bytes())
}

/// The events of a key that are before `logged` in the log, and older, the newest first.
fn predecessors<'a>(log: &'a [Logged], logged: &Logged) -> Vec<&'a Event> {
    let event = &logged.change.event;
    let earlier = log
        .iter()
        .take_while(|other| other.offset < logged.offset)
        .map(|other| &other.change.event);
    let mut found: Vec<_> =
        earlier.filter(|other| other.key == event.key && other.stamp < event.stamp).collect();
    found.sort_by_key(|other| std::cmp::Reverse(other.stamp));
    found
}

/// Whether an event of a log is not due later, and meets the filter of a queue.
pub(super) fn is_selected(queue: &QueueHistory, log: &[Logged], logged: &Logged) -> bool {
    let is_due_later = |event: &Event| has_header(&event.attributes, DUE_HEADER);
    let event = &logged.change.event;
    !is_due_later(event)
        && queue.became.is_none_or(|state| {
            let previous = predecessors(log, logged).into_iter().find(|other| !is_due_later(other));
            has_state(event, state) && !previous.is_some_and(|previous| has_state(previous, state))
        })
}

/// A postponed job that is handed out before its delay is over.
fn cut_short(facts: &Facts<'_>, place: JobPlace, job: &JobHistory) -> Option<Violation> {
    job.verdicts.iter().find_map(|sent| {
        let (&Verdict::Postpone { delay_ms }, Some(counted_us)) = (&sent.verdict, sent.counted_us)
        else {
            return None;
        };
        let next = job.handouts.iter().find(|handout| counted_us < handout.from_us)?;
        let is_excused = facts.history.queuing.calm_until_us <= next.to_us
            || job.hurried_us.is_some()
            || job.is_retried(next.to_us);
        facts.judges("postponed jobs", Excuse::NotPromised.when(is_excused)).then_some(())?;
        let what = format!(
            "a job that was postponed by {delay_ms} ms at {} is handed out at {}",
            seconds(sent.from_us),
            seconds(next.to_us)
        );
        let violation = Violation {
            guarantee: Guarantee::Queues,
            at_us: next.to_us,
            what,
            evidence: story(place, job),
        };
        (next.to_us + APART_US < sent.from_us + 1000 * delay_ms).then_some(violation)
    })
}

impl Judge<'_, '_> {
    /// A violation whose evidence is the events of a key.
    fn violation(&self, at_us: u64, key: &Bytes, what: &str) -> Violation {
        let events =
            self.logs.iter().copied().flatten().filter(|logged| logged.change.event.key == key);
        let line = |logged: &Logged| {
            let Event { stamp, action, attributes, payload, .. } = &logged.change.event;
            let headers = Attributes::decode(attributes).unwrap_or_default().headers;
            format!(
                "offset {}: {stamp} {action:?} {payload:?} {headers:?} {:?}",
                logged.offset, logged.marks
            )
        };
        let mut evidence: Vec<String> = events.map(line).collect();
        evidence.extend(self.facts.incidents(&self.facts.history.nodes, at_us));
        Violation {
            guarantee: Guarantee::Due,
            at_us,
            what: format!("key {key:?} {what}"),
            evidence,
        }
    }

    /// Whether `at_us` is before the time of a put, and no fault of the clocks excuses that.
    fn is_early(&self, put: &TimedWrite, at_us: u64) -> bool {
        self.facts.judges("due times", self.times.excuse(put, at_us))
            && at_us < self.times.earliest_us(put)
    }

    /// A value that has fallen due early, twice, or after its key was written again.
    fn wrongly_due(&self, log: &[Logged], logged: &Logged) -> Option<Violation> {
        let event = &logged.change.event;
        has_header(&event.attributes, WAS_DUE_HEADER).then_some(())?;
        self.facts.judges("values that fall due", self.excuse).then_some(())?;
        let ended_us = self.facts.history.ended_us;
        let fails = |what: &str| {
            Some(self.violation(
                ended_us,
                &event.key,
                &format!("{what}, at offset {}", logged.offset),
            ))
        };
        let is_its_put = |other: &&Event| {
            other.payload == event.payload && has_header(&other.attributes, DUE_HEADER)
        };
        let (Some(pending), Some(put)) = (
            predecessors(log, logged).into_iter().next().filter(is_its_put),
            self.puts.get(&event.payload),
        ) else {
            return fails("has a value fall due that is not its newest version");
        };
        if self.is_early(put, ended_us) {
            return fails("has a value fall due whose time has not come");
        }
        // An acknowledged write cancels the value even if it reaches the log later, because a majority
        // already had it.
        let cancels = |write: &TimedWrite| {
            write.key == event.key
                && (write.attempts.iter().filter_map(Attempt::ack))
                    .any(|(acked_us, stamp)| pending.stamp < stamp && self.is_early(put, acked_us))
        };
        let reminders = &self.facts.history.queuing.reminders;
        reminders.iter().any(cancels).then(|| {
            fails("has a value fall due that an acknowledged write had replaced in time")
        })?
    }

    /// A value that is still its key's newest version long after its time.
    fn never_due(&self, log: &[Logged], logged: &Logged) -> Option<Violation> {
        let event = &logged.change.event;
        has_header(&event.attributes, DUE_HEADER).then_some(())?;
        let is_newer = |other: &Logged| {
            other.change.event.key == event.key && event.stamp < other.change.event.stamp
        };
        (!log.iter().any(is_newer)).then_some(())?;
        let put = self.puts.get(&event.payload)?;
        let ended_us = self.facts.history.ended_us;
        let due_us = self.times.latest_us(put, self.facts.history.healed_at_us?)?;
        let is_overdue = due_us + self.times.unmeasured_us(put, ended_us) + LATE_US < ended_us;
        let what = format!("has a value at offset {} that never falls due", logged.offset);
        (self.facts.judges("values that stay", self.excuse) && is_overdue)
            .then(|| self.violation(ended_us, &event.key, &what))
    }

    /// The jobs that were handed out too early, or that the queue's filter does not select.
    fn wrong_jobs(&self, queue: &QueueHistory) -> Vec<Violation> {
        let history = self.facts.history;
        let has_new_disks = history.incidents.iter().any(|incident| {
            matches!(incident.what, IncidentKind::Wiped | IncidentKind::Damaged { .. })
        });
        let may_lack_history = Excuse::NotPromised.when(has_new_disks || history.rings.len() > 1);
        let wrong = |(&(partition, offset), job): (&(u32, u64), &JobHistory)| {
            let first = job.handouts.first()?;
            let version = &first.event.version;
            let fails = |what: &str| {
                let what = format!("has a job at offset {offset} of queue {} {what}", queue.name);
                Some(self.violation(first.to_us, &first.event.key.0, &what))
            };
            let put = self.puts.get(&version.payload.0).filter(|put| put.ttl_ms.is_some());
            if has_header(&version.attributes, DUE_HEADER)
                || put.is_some_and(|put| self.is_early(put, first.to_us))
            {
                return fails("before its time");
            }
            let (state, log) = (queue.became?, self.logs[partition as usize]);
            let logged = log.iter().find(|logged| logged.offset == offset)?;
            let excuse =
                self.excuse.or(may_lack_history.filter(|_| has_state(&logged.change.event, state)));
            let is_wrong =
                self.facts.judges("filtered jobs", excuse) && !is_selected(queue, log, logged);
            is_wrong.then(|| fails("that its filter does not select"))?
        };
        queue.jobs.iter().filter_map(wrong).collect()
    }
}
