//! The metrics of work queues. One node reports each queue, whether or not the queue has workers:
//! the node that would coordinate a consumer group with the queue's full name.
//!
//! Invariants:
//!
//! - A scrape waits a bounded time. It asks first for the queues whose figures are the oldest, and
//!   repeats the last figures of the others, for at most [`KEPT_MS`].
//! - A cluster that has never had a queue or a group is asked nothing. One that has no queue now is
//!   asked once in [`QUIET_MS`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_client::LogCursor;
use starling_core::groups::records::GROUPS;
use starling_core::types::Instant;
use starling_wire::{QueueProgress, QueueRequest, QueueResponse, QueueSettings, Request, Response};

use super::exposition::{Exposition, Type};
use super::lag::{GroupLags, Lags};
use super::observe::Observed;
use crate::access::Principal;
use crate::handle::{Handle, header};
use crate::io::time::wall_ms;

/// How long a scrape waits for the list of queues and their figures, in milliseconds.
const TIMEOUT_MS: u32 = 2000;
/// Most queues that one node reports.
const QUEUES_MAX: usize = 2000;
/// Queues that are asked for at a time.
const ASKED_MAX: usize = 8;
/// How long figures are reported that cannot be renewed, in milliseconds.
const KEPT_MS: u64 = 120_000;
/// The pause after an empty list of queues, in milliseconds.
const QUIET_MS: u64 = 30_000;

/// The name of a queue and that of its keyspace, in the order of [`Lags`].
type Name = (String, String);
type Reports = BTreeMap<Name, Arc<Report>>;

/// The figures of a queue.
struct Report {
    asked_at: Instant,
    is_paused: bool,
    partitions: Vec<QueueProgress>,
}

impl Report {
    fn sum(&self, count: fn(&QueueProgress) -> u64) -> u64 {
        self.partitions.iter().map(count).sum()
    }
}

/// What a scrape leaves for the next ones.
#[derive(Default)]
struct Known {
    reports: Reports,
    /// When the cluster last had no queues.
    empty_at: Option<Instant>,
}

/// Measures the queues that this node reports. Clones share what is known.
#[derive(Clone)]
pub(super) struct QueueMetrics {
    handle: Handle,
    known: Arc<Mutex<Known>>,
}

impl QueueMetrics {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, known: Arc::default() }
    }

    /// The metrics, as text for Prometheus.
    pub(super) async fn read(&self, observed: &Observed, lags: &GroupLags) -> String {
        // What was found in time counts.
        let _ = tokio::time::timeout(Duration::from_millis(TIMEOUT_MS.into()), self.renew()).await;
        let reports = self.recent_reports();
        let expiring = self.expiring(observed, lags, &reports).await;
        render(&reports, &expiring, wall_ms())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn recent_reports(&self) -> Reports {
        let now = self.handle.mono();
        let mut known = self.known();
        known.reports.retain(|_, report| now < report.asked_at.plus_ms(KEPT_MS));
        known.reports.clone()
    }

    async fn renew(&self) {
        let Some(own) = self.own_queues().await else { return };
        let mut asked = Vec::new();
        for name in self.oldest_first(own) {
            asked.push(self.describe(name));
        }
        stream::iter(asked).buffer_unordered(ASKED_MAX).collect::<()>().await;
    }

    /// The queues that this node reports; `None` if there is nothing to ask for now.
    async fn own_queues(&self) -> Option<BTreeSet<Name>> {
        let snapshot = self.handle.snapshot();
        let now = self.handle.mono();
        let is_quiet = self.known().empty_at.is_some_and(|at| now < at.plus_ms(QUIET_MS));
        if is_quiet || !snapshot.features().has_queues() {
            return None;
        }
        snapshot.keyspaces.get(GROUPS)?;
        let QueueResponse::Queues(all) = self.ask("", "", QueueRequest::List).await? else {
            return None;
        };
        self.known().empty_at = all.is_empty().then_some(now);
        let full_names = all.iter().map(|(keyspace, queue)| format!("{}/{}", keyspace.0, queue.0));
        let full_names: Vec<String> = full_names.collect();
        let reporters = self.handle.coordinators(full_names).await?;
        let own = all.0.into_iter().zip(reporters).filter(|(_, node)| *node == Some(snapshot.node));
        Some(own.map(|((keyspace, queue), _)| (queue.0, keyspace.0)).take(QUEUES_MAX).collect())
    }

    /// Forgets all other queues, and orders these by the age of their figures.
    fn oldest_first(&self, own: BTreeSet<Name>) -> Vec<Name> {
        let mut known = self.known();
        known.reports.retain(|name, _| own.contains(name));
        let mut names: Vec<Name> = own.into_iter().collect();
        names.sort_by_key(|name| known.reports.get(name).map(|report| report.asked_at));
        names
    }

    async fn describe(&self, name: Name) {
        let asked_at = self.handle.mono();
        let answer = self.ask(&name.1, &name.0, QueueRequest::Describe).await;
        if let Some(QueueResponse::Described { settings, partitions }) =
            answer.map(QueueResponse::for_protocol_4)
        {
            let is_paused = QueueSettings::default().with(&settings).is_paused;
            let report = Report { asked_at, is_paused, partitions: partitions.0 };
            self.known().reports.insert(name, Arc::new(report));
        }
    }

    async fn ask(
        &self,
        keyspace: &str,
        queue: &str,
        request: QueueRequest,
    ) -> Option<QueueResponse> {
        let request = Request::Queue { keyspace: keyspace.into(), queue: queue.into(), request };
        // Half of the time, so that queues whose replicas are down leave some for the others.
        let answer = self.handle.request(&Principal::Node, header(TIMEOUT_MS / 2), request);
        match answer.await {
            Ok(Response::Queue(response)) => Some(response),
            _ => None,
        }
    }

    /// How many jobs of each queue retention is about to remove. A queue counts as a group that has
    /// committed the offsets of its oldest unfinished jobs.
    async fn expiring(&self, observed: &Observed, lags: &GroupLags, reports: &Reports) -> Lags {
        let snapshot = self.handle.snapshot();
        let mut readings = BTreeMap::new();
        let mut backlogs = Lags::new();
        let mut ends = BTreeMap::new();
        for (name, report) in reports {
            let Some(id) = snapshot.keyspaces.get(&name.1).map(|it| it.id.0) else { continue };
            let oldest = report.partitions.iter().map(|it| ((id, it.partition), it.offset));
            readings.insert(name.clone(), oldest.collect::<BTreeMap<_, _>>());
            backlogs.insert(name.clone(), report.sum(|it| it.backlog));
            let offsets = report.partitions.iter().map(|it| (it.partition, it.end)).collect();
            ends.insert(name.1.clone(), LogCursor { keyspace: id, offsets, snapshot: None });
        }
        lags.expiring(observed, &readings, &backlogs, &ends).await
    }
}

fn render(reports: &Reports, expiring: &Lags, now_ms: u64) -> String {
    let mut out = Exposition::default();
    let mut each = |name: &str, of: Type, help: &str, value: &dyn Fn(&Report) -> u64| {
        let mut metric = out.metric(name, of, help);
        for ((queue, keyspace), report) in reports {
            metric.sample(&[("keyspace", keyspace), ("queue", queue)], value(report));
        }
    };
    let help = "Jobs of a queue that are neither done nor dead.";
    each("starling_queue_backlog_jobs", Type::Gauge, help, &|it| it.sum(|it| it.backlog));
    let help = "Jobs of a queue that workers have now.";
    each("starling_queue_leased_jobs", Type::Gauge, help, &|it| it.sum(|it| it.leased));
    let help = "Jobs of a queue that have failed or were postponed, and will be handed out again.";
    each("starling_queue_retrying_jobs", Type::Gauge, help, &|it| it.sum(|it| it.retrying));
    let help = "Age of the event of a queue's oldest unfinished job; 0 if there is none.";
    each("starling_queue_oldest_job_age_seconds", Type::Gauge, help, &|it| {
        let oldest_ms = it.partitions.iter().filter_map(|it| it.oldest_ms).min();
        oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms) / 1000)
    });
    let help = "Attempts at a queue's jobs that have failed or outlasted their lease.";
    each("starling_queue_failed_attempts_total", Type::Counter, help, &|it| {
        it.sum(|it| it.failures)
    });
    let help = "Jobs of a queue that have failed for good, and were neither retried nor dropped.";
    each("starling_queue_dead_letters", Type::Gauge, help, &|it| it.sum(|it| it.dead));
    let help = "Unfinished jobs of a queue that retention or compaction has removed.";
    each("starling_queue_lost_jobs_total", Type::Counter, help, &|it| it.sum(|it| it.lost));
    let help = "1 if a queue is paused.";
    each("starling_queue_paused", Type::Gauge, help, &|it| u64::from(it.is_paused));
    let help = "At most this many unfinished jobs of a queue are about to be removed by retention.";
    let mut metric = out.metric("starling_queue_expiring_jobs", Type::Gauge, help);
    for (name, report) in reports {
        // The events after the oldest unfinished job include finished ones.
        if let Some(events) = expiring.get(name) {
            let jobs = report.sum(|it| it.backlog).min(*events);
            metric.sample(&[("keyspace", &name.1), ("queue", &name.0)], jobs);
        }
    }
    out.into_text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_partitions_of_a_queue_add_up() {
        let partition = |backlog, oldest_ms| QueueProgress {
            backlog,
            oldest_ms,
            dead: 1,
            ..QueueProgress::default()
        };
        let partitions =
            vec![partition(2, Some(7000)), partition(0, None), partition(3, Some(4000))];
        let report = Report { asked_at: Instant(0), is_paused: true, partitions };
        let name = ("shipping".to_owned(), "orders".to_owned());
        let reports = Reports::from([(name.clone(), Arc::new(report))]);
        let text = render(&reports, &Lags::from([(name, 90)]), 10_000);
        for (metric, value) in [
            ("backlog_jobs", 5),
            ("oldest_job_age_seconds", 6),
            ("dead_letters", 3),
            ("paused", 1),
            ("expiring_jobs", 5),
        ] {
            let line =
                format!(r#"starling_queue_{metric}{{keyspace="orders",queue="shipping"}} {value}"#);
            assert!(text.lines().any(|it| it == line), "{line} is missing:\n{text}");
        }
    }
}
