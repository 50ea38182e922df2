//! G28: a queue hands out every write, as one job, in the order of its key, and never after it was
//! acknowledged. An ordered queue also hands out each repeat of a write that is not hidden. Every job ends as done or dead, or is counted as lost.
//!
//! Not judged:
//!
//! - What happens after a disk was lost or damaged, if replicas may have lost the log or the queue's
//!   stored state (G1, G7).
//! - A job whose dead letter an operator has retried, from then on.
//! - Attempts that workers see after the first fault ("a node that crashes loses the leases of its last
//!   second", and an answer with jobs may be lost).
//! - The order of events that retention may remove: replicas do that at different times (G8).
//! - A second job of a write that replicas may no longer recognize (G11).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::groups::records::GROUPS;
use starling_storage::Marks;
use starling_wire::Verdict;

use super::due::is_selected;
use super::evidence::seconds;
use super::local_log::RECOGNIZED_MS;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{
    Handout, IncidentKind, JobHistory, JobPlace, QueueEnding, QueueHistory, SentVerdict,
};

/// This many hand-outs of one attempt show that leases do not count. Two may come from a change of the
/// serving node, for which a short stall of a disk is enough.
const HANDOUTS_OF_ATTEMPT: usize = 3;
/// Most lines of evidence about a job's hand-outs, and about its verdicts.
const LINES_MAX: usize = 12;

/// Judges one queue.
struct Judge<'a, 'b> {
    facts: &'a Facts<'b>,
    queue: &'a QueueHistory,
    /// From when on its log or its stored state may be lost.
    lost_from_us: Option<u64>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let is_used = |it: &&QueueHistory| !it.jobs.is_empty() || it.ending != QueueEnding::Untried;
    let mut violations = Vec::new();
    for queue in facts.history.queuing.queues.iter().filter(is_used) {
        let judge = Judge { facts, queue, lost_from_us: lost_from_us(facts, queue) };
        for (&place, job) in &queue.jobs {
            violations.extend(judge.after_acknowledgement(place, job));
            violations.extend(judge.wrong_attempt(place, job));
        }
        violations.extend(judge.overtaken());
        violations.extend(judge.doubled());
        violations.extend(judge.unfinished());
    }
    violations
}

pub(super) fn lost_from_us(facts: &Facts<'_>, queue: &QueueHistory) -> Option<u64> {
    [GROUPS, queue.keyspace].iter().any(|it| facts.may_have_lost(it, 0, 0)).then_some(())?;
    let first = facts.history.incidents.iter().find(|it| {
        matches!(
            it.what,
            IncidentKind::Wiped | IncidentKind::Damaged { .. } | IncidentKind::GivenUp { .. }
        )
    });
    Some(first.map_or(0, |it| it.at_us))
}

impl Judge<'_, '_> {
    fn lost(&self, at_us: u64) -> Option<Excuse> {
        Excuse::Lost.when(self.lost_from_us.is_some_and(|from_us| from_us <= at_us))
    }

    fn has_retention(&self) -> bool {
        let keyspace = self.facts.history.keyspaces.get(self.queue.keyspace);
        keyspace.is_some_and(|it| it.log.age_ms < u64::MAX || it.log.bytes.is_some())
    }

    /// A violation whose evidence is all that happened to these jobs.
    fn violation(&self, at_us: u64, what: &str, places: &[JobPlace]) -> Violation {
        let QueueHistory { keyspace, name, settings, jobs, progress, .. } = self.queue;
        let mut evidence = vec![format!("{settings:?}")];
        for place in places {
            evidence.extend(jobs.get(place).map_or_default(|job| story(*place, job)));
        }
        evidence.extend(progress.iter().map(|it| format!("at the end: {it:?}")));
        evidence.extend(self.facts.incidents(&self.facts.history.nodes, at_us));
        let what = format!("the queue {name} of {keyspace} {what}");
        Violation { guarantee: Guarantee::Queues, at_us, what, evidence }
    }

    /// A hand-out to a request that began after an acknowledgement was answered.
    fn after_acknowledgement(&self, place: JobPlace, job: &JobHistory) -> Option<Violation> {
        let done_us = job.acknowledgements().filter_map(|it| it.counted_us).min()?;
        let again = job.handouts.iter().find(|it| done_us < it.from_us);
        let excuse = again.and_then(|it| {
            self.lost(it.to_us).or(Excuse::NotPromised.when(job.is_retried(it.to_us)))
        });
        self.facts.judges("acknowledged jobs", excuse).then_some(())?;
        let again = again?;
        let what = format!(
            "gives job {place:?} to a request from {}, after it was acknowledged at {}",
            seconds(again.from_us),
            seconds(done_us)
        );
        Some(self.violation(again.to_us, &what, &[place]))
    }

    /// An attempt beyond the limit, a lease that has not counted, or a death without any attempt.
    fn wrong_attempt(&self, place: JobPlace, job: &JobHistory) -> Option<Violation> {
        let calm_until_us = self.facts.history.queuing.calm_until_us;
        let attempts = 1..=self.queue.settings.attempts;
        self.facts.count("attempts", None, job.handouts.len());
        if let Some(wrong) = job.handouts.iter().find(|it| !attempts.contains(&it.attempt)) {
            let what = format!("hands out attempt {} of job {place:?}", wrong.attempt);
            return Some(self.violation(wrong.to_us, &what, &[place]));
        }
        if let Some(listed_us) = job.listed_us
            && self
                .facts
                .judges("dead letters", Excuse::NotPromised.when(calm_until_us <= listed_us))
            && job.handouts.is_empty()
        {
            let what = format!("has a dead letter for job {place:?}, which it never handed out");
            return Some(self.violation(listed_us, &what, &[place]));
        }
        let keeps_attempt =
            |it: &SentVerdict| matches!(it.verdict, Verdict::Release | Verdict::Postpone { .. });
        (!job.verdicts.iter().any(keeps_attempt)).then_some(())?;
        let same = job.handouts.windows(HANDOUTS_OF_ATTEMPT).find(|same| {
            same.iter().all(|it| {
                it.attempt == same[0].attempt
                    && it.to_us < calm_until_us
                    && !job.is_retried(it.to_us)
            })
        })?;
        let what =
            format!("hands out attempt {} of job {place:?} again and again", same[0].attempt);
        Some(self.violation(same.last()?.to_us, &what, &[place]))
    }

    /// A time before which a job was neither done nor dead. A hand-out shows that the job was unfinished
    /// when the request began, and a job that has not died ends only by an acknowledgement.
    fn unfinished_until_us(&self, job: &JobHistory) -> u64 {
        let handouts = job.handouts.iter().filter(|it| !job.is_retried(it.to_us));
        let has_no_letter = self.queue.ending == QueueEnding::Drained && job.listed_us.is_none();
        let done_us = job.acknowledgements().next().filter(|_| has_no_letter).map(|it| it.from_us);
        // A late acknowledgement removes the job's dead letter, perhaps before anybody has listed it.
        let ended_us = done_us.map(|done_us| done_us.min(self.earliest_death_us(job)));
        handouts.map(|it| it.from_us).chain(ended_us).max().unwrap_or(0)
    }

    /// A time before which the job cannot have died.
    fn earliest_death_us(&self, job: &JobHistory) -> u64 {
        let settings = &self.queue.settings;
        let Some(last) = job.handouts.iter().max_by_key(|handout| handout.attempt) else {
            return 0;
        };
        let may_end_attempt = |sent: &&SentVerdict| match sent.verdict {
            Verdict::GiveUp { .. } => true,
            Verdict::Retry { .. } | Verdict::Extend { .. } => sent.attempt >= last.attempt,
            Verdict::Done | Verdict::Release | Verdict::Postpone { .. } => false,
        };
        // Later attempts may have been handed out in answers that were lost.
        let of_last = job.handouts.iter().filter(|handout| handout.attempt == last.attempt);
        let lease_ends_us =
            of_last.map(|handout| handout.from_us).min().unwrap_or(0) + 1000 * settings.lease_ms;
        let verdicts = job.verdicts.iter().filter(may_end_attempt).map(|sent| sent.from_us);
        verdicts.chain([lease_ends_us]).min().unwrap_or(0)
    }

    /// A job that is handed out while an earlier one of its key is unfinished.
    fn overtaken(&self) -> Option<Violation> {
        (!self.queue.settings.is_unordered).then_some(())?;
        // By partition and key, the job so far that was unfinished for longest.
        let mut earlier: BTreeMap<(u32, &Bytes), (u64, JobPlace)> = BTreeMap::new();
        for (&place, job) in &self.queue.jobs {
            let Some(first) = job.handouts.first() else { continue };
            let longest = earlier.entry((place.0, &first.event.key.0)).or_insert((0, place));
            let (until_us, before) = *longest;
            *longest = (self.unfinished_until_us(job), place).max(*longest);
            let is_early = first.to_us < until_us;
            let excuse = self.lost(until_us).or(Excuse::Expired.when(self.has_retention()));
            if self.facts.judges("jobs in order", excuse) && is_early {
                let what = format!(
                    "hands out job {place:?} at {}, while job {before:?} of its key is unfinished until {}",
                    seconds(first.to_us),
                    seconds(until_us)
                );
                return Some(self.violation(first.to_us, &what, &[before, place]));
            }
        }
        None
    }

    /// Whether an event with these marks must be handed out. A repeat that is not hidden gives its key
    /// the write's value again.
    fn is_job(&self, marks: Marks) -> bool {
        let restores_value = !marks.has(Marks::HIDDEN) && !self.queue.settings.is_unordered;
        !marks.has(Marks::AGAIN) || restores_value
    }

    /// A write that has a second job, other than for a repeat that gives its key a value.
    fn doubled(&self) -> Option<Violation> {
        let keyspace = self.queue.keyspace;
        (keyspace == self.facts.history.queuing.written).then_some(())?;
        let logs = self.facts.logs_of(keyspace);
        let is_trimmed = logs.into_iter().any(|id| self.facts.has_trimmed_home(id, u64::MAX));
        let time_ms = |it: &Handout| it.event.version.stamp.0.time.physical_ms();
        let mut seen: BTreeMap<&Bytes, (JobPlace, &Handout)> = BTreeMap::new();
        for (&place, job) in &self.queue.jobs {
            let Some(first) = job.handouts.first() else { continue };
            if first.event.marks.0.has(Marks::AGAIN) {
                if self.is_job(first.event.marks.0) {
                    continue;
                }
                let what = format!("hands out job {place:?}, whose event is marked `again`");
                return Some(self.violation(first.to_us, &what, &[place]));
            }
            let other = seen.insert(&first.event.version.payload.0, (place, first));
            let excuse = other.and_then(|(_, other)| {
                // The clocks of all nodes may have jumped between them.
                let is_apart = RECOGNIZED_MS < time_ms(first).abs_diff(time_ms(other));
                let lost = self.lost(first.to_us.max(other.to_us));
                lost.or(Excuse::Expired.when(is_trimmed)).or(Excuse::Clocks.when(is_apart))
            });
            if self.facts.judges("writes with one job", excuse)
                && let Some((before, _)) = other
            {
                let what = format!("has the jobs {before:?} and {place:?} for one write");
                return Some(self.violation(first.to_us, &what, &[before, place]));
            }
        }
        None
    }

    /// The value of each job that was handed out, or that a replica has in its log at the end. For a
    /// record of a topic that was not handed out, it is the whole batch.
    fn known_jobs(&self) -> BTreeMap<JobPlace, Bytes> {
        let mut known = BTreeMap::new();
        for (partition, id) in (0..).zip(self.facts.logs_of(self.queue.keyspace)) {
            let copies = self.facts.history.replicas.values().filter_map(|it| it.logs.get(&id));
            for (log, logged) in
                copies.flat_map(|it| it.events.iter().map(|logged| (&it.events, logged)))
            {
                let event = &logged.change.event;
                if !event.is_hole()
                    && self.is_job(logged.marks)
                    && is_selected(self.queue, log, logged)
                {
                    let offsets = logged.offset..logged.next();
                    known.extend(offsets.map(|it| ((partition, it), event.payload.clone())));
                }
            }
        }
        for (&place, job) in &self.queue.jobs {
            known
                .extend(job.handouts.first().map(|it| (place, it.event.version.payload.0.clone())));
        }
        known
    }

    /// The acknowledged writes that have an event which is none of these jobs.
    fn writes_without_job(&self, known: &BTreeMap<JobPlace, Bytes>) -> Vec<String> {
        let queuing = &self.facts.history.queuing;
        let values: BTreeSet<&Bytes> = known.values().collect();
        let mut missing = Vec::new();
        let is_ours = queuing.written == self.queue.keyspace;
        for write in queuing.writes.iter().filter(|it| is_ours && it.is_acked) {
            for value in write.values.iter().filter(|it| !values.contains(it)) {
                let value = value.trim_ascii().escape_ascii();
                missing.push(format!("{value} from {}", seconds(write.from_us)));
            }
        }
        missing
    }

    /// A backlog that stays, or more jobs without an end than the queue counts as lost.
    fn unfinished(&self) -> Option<Violation> {
        let QueueHistory { jobs, progress, ending, .. } = self.queue;
        let at_us = self.facts.history.ended_us;
        let known = self.known_jobs();
        let excuse = Excuse::Unhealed.when(*ending == QueueEnding::Untried).or(self.lost(u64::MAX));
        self.facts.count("jobs that end", excuse, known.len());
        excuse.is_none().then_some(())?;
        if let QueueEnding::Stuck(answer) = ending {
            let waiting = progress.iter().filter(|it| it.backlog > 0);
            let oldest: Vec<_> = waiting.map(|it| (it.partition, it.offset)).collect();
            return Some(self.violation(at_us, &format!("does not drain: {answer}"), &oldest));
        }
        let lost: u64 = progress.iter().map(|it| it.lost).sum();
        if lost > 0 && !self.has_retention() {
            let what = format!("counts {lost} offsets as lost, though the log is kept for ever");
            return Some(self.violation(at_us, &what, &[]));
        }
        let is_open = |place: &JobPlace| {
            progress.iter().any(|it| it.partition == place.0 && place.1 < it.end)
                && jobs.get(place).is_none_or(|job| {
                    job.listed_us.is_none() && job.acknowledgements().next().is_none()
                })
        };
        let open: Vec<JobPlace> = known.keys().copied().filter(is_open).collect();
        let missing = self.writes_without_job(&known);
        // These dead letters are of events that nobody has seen, and may be those of the writes.
        let unseen = jobs.keys().filter(|place| !known.contains_key(*place)).count();
        (lost < (open.len() + missing.len().saturating_sub(unseen)) as u64).then_some(())?;
        let shown = &open[..open.len().min(3)];
        let what = format!(
            "counts {lost} offsets as lost, but {} jobs were neither acknowledged nor dead, such as {shown:?}, and {} acknowledged events became no job, such as {:?}",
            open.len(),
            missing.len(),
            missing.first()
        );
        Some(self.violation(at_us, &what, shown))
    }
}

/// What happened to a job, for people.
pub(super) fn story(place: JobPlace, job: &JobHistory) -> Vec<String> {
    let or_never = |at_us: Option<u64>| at_us.map_or_else(|| "never".to_owned(), seconds);
    let handouts = job.handouts.iter().take(LINES_MAX).map(|it| {
        format!(
            "job {place:?}: node {} hands out attempt {} from {} to {}: key {}, {}, {:?}",
            it.node,
            it.attempt,
            seconds(it.from_us),
            seconds(it.to_us),
            it.event.key.0.escape_ascii(),
            it.event.version.stamp.0,
            it.event.marks.0
        )
    });
    let verdicts = job.verdicts.iter().take(LINES_MAX).map(|it| {
        format!(
            "job {place:?}: node {} is sent {:?} of attempt {} at {}; confirmed: {}",
            it.node,
            it.verdict,
            it.attempt,
            seconds(it.from_us),
            or_never(it.counted_us)
        )
    });
    let letter = format!(
        "job {place:?}: listed as dead: {}; retried: {}",
        or_never(job.listed_us),
        or_never(job.retried_us)
    );
    handouts.chain(verdicts).chain([letter]).collect()
}

#[cfg(test)]
mod tests {
    use starling_clock::{NodeId, Stamp};
    use starling_storage::{Action, RequestId};
    use starling_wire::codec::WireAttributes;
    use starling_wire::{LogEvent, QueueProgress, Version};

    use super::*;
    use crate::history::{History, QueuedWrite, Queuing, SentVerdict};

    /// An event of the only key, with attempt 1 from `from_us` on.
    fn handout(value: &'static str, from_us: u64) -> Handout {
        let version = Version {
            stamp: Stamp::ZERO.into(),
            request: RequestId::default(),
            action: Action::Put,
            attributes: WireAttributes::default(),
            payload: Bytes::from(value).into(),
        };
        let key = Bytes::from("k").into();
        let event = LogEvent { offset: 0, key, version, marks: Marks::NONE.into() };
        Handout { node: NodeId(1), from_us, to_us: from_us + 1, attempt: 1, event }
    }

    /// A job that is handed out at `from_us`, and acknowledged 10 later.
    fn done(value: &'static str, from_us: u64) -> JobHistory {
        let verdict = SentVerdict {
            node: NodeId(1),
            from_us: from_us + 10,
            attempt: 1,
            verdict: Verdict::Done,
            counted_us: Some(from_us + 11),
        };
        let handouts = vec![handout(value, from_us)];
        JobHistory { handouts, verdicts: vec![verdict], ..JobHistory::default() }
    }

    /// What is wrong if the write of `a` and `b` has these jobs.
    fn wrong(jobs: Vec<JobHistory>) -> String {
        let queue = QueueHistory {
            jobs: (0..).map(|offset| (0, offset)).zip(jobs).collect(),
            progress: vec![QueueProgress { end: 9, ..QueueProgress::default() }],
            ending: QueueEnding::Drained,
            ..QueueHistory::default()
        };
        let write =
            QueuedWrite { values: vec!["a".into(), "b".into()], from_us: 0, is_acked: true };
        let queuing = Queuing {
            queues: vec![queue],
            writes: vec![write],
            calm_until_us: 100,
            ..Queuing::default()
        };
        let found = check(&Facts::new(&History { queuing, ..History::default() }));
        found.first().map_or_default(|it| it.what.clone())
    }

    #[test]
    fn each_event_is_one_job_in_the_order_of_its_key() {
        assert_eq!(wrong(vec![done("a", 0), done("b", 20)]), "");
        assert!(wrong(vec![done("a", 0), done("b", 5)]).contains("of its key is unfinished"));
        assert!(wrong(vec![done("a", 0)]).contains("1 acknowledged events became no job"));
        assert!(wrong(vec![done("a", 0), done("b", 20), done("b", 40)]).contains("for one write"));
    }

    #[test]
    fn a_repeat_is_a_job_only_if_it_gives_its_key_a_value() {
        let with_repeat = |marks: Marks| {
            let mut repeat = done("a", 40);
            repeat.handouts[0].event.marks = marks.into();
            wrong(vec![done("a", 0), done("b", 20), repeat])
        };
        assert_eq!(with_repeat(Marks::AGAIN), "");
        assert!(with_repeat(Marks::AGAIN.with(Marks::HIDDEN)).contains("marked `again`"));
    }

    #[test]
    fn only_a_retried_letter_comes_after_its_acknowledgement() {
        let again = |from_us, retried_us| {
            let mut job = JobHistory { retried_us, ..done("b", 20) };
            job.handouts.push(handout("b", from_us));
            wrong(vec![done("a", 0), job])
        };
        assert_eq!(again(30, None), "");
        assert!(again(40, None).contains("after it was acknowledged"));
        assert_eq!(again(40, Some(35)), "");
    }

    #[test]
    fn leases_count_and_jobs_end_as_done_or_dead() {
        let failing = |times: &[u64], listed_us| {
            let handouts = times.iter().map(|from_us| handout("b", *from_us)).collect();
            wrong(vec![done("a", 0), JobHistory { handouts, listed_us, ..JobHistory::default() }])
        };
        assert_eq!(failing(&[20], Some(50)), "");
        assert!(failing(&[20], None).contains("1 jobs were neither acknowledged nor dead"));
        assert!(failing(&[20, 30, 40], Some(50)).contains("again and again"));
        assert!(failing(&[], Some(50)).contains("never handed out"));
        assert_eq!(failing(&[20, 30, 140], Some(150)), "");
    }
}
