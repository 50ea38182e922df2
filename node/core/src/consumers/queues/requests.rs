//! Validates a client's request about a queue, and starts the operation that carries it out.
//!
//! Invariant: a request that is invalid in any part is refused before any part is carried out.

use starling_storage::RetentionRule;
use starling_wire::{
    Header, JOB_ERROR_SIZE_MAX, JobFilter, QUEUE_BATCH_MAX, QUEUE_WAIT_MS_MAX, QueueRequest,
    QueueResponse, QueueSetting, QueueSettings, Response, Verdict,
};

use super::operation::QueueOperation;
use super::partition::shortened;
use super::receive::Receive;
use super::{Queues, check_entry, records};
use crate::base::error::Refusal;
use crate::base::selector::Selector;
use crate::base::types::Client;
use crate::clock::limit::Limit;
use crate::keyspaces::settings::check_name;
use crate::keyspaces::{GROUPS, Keyspace, is_internal};
use crate::peer::QueueName;
use crate::runtime::kernel::Kernel;
use crate::topology::format::Features;

/// The maximum number of requests that wait for jobs at one node. They do not count towards the
/// node's limit on requests in flight, because idle workers must not crowd out reads and writes.
const RECEIVES_MAX: usize = 16_384;
/// A wait for jobs ends this many milliseconds before its request times out, to leave time for the
/// response. At least half of the timeout remains for waiting.
const ANSWER_MS: u64 = 1000;

impl Queues {
    /// Validates and starts a client's request. On `Err`, the caller must send the refusal to the
    /// client.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        (client, header): (Client, Header),
        (keyspace, name): (&str, &str),
        mut request: QueueRequest,
    ) -> Result<(), Refusal> {
        kernel.require(Features::has_queues)?;
        if let QueueRequest::Create(settings) | QueueRequest::Alter(settings) = &mut request
            && !kernel.features().has_extended_queues()
        {
            // Older data formats lack this setting, but their queues behave as if it were 0. So
            // drop it instead of refusing the request.
            settings.0.retain(|setting| *setting != QueueSetting::RetryForMs(0));
        }
        if request.protocol() > 4 {
            kernel.require(Features::has_extended_queues)?;
        }
        check_entry(kernel)?;
        Limit::admit(kernel, &header)?;
        let queue = if request.is_about_all() {
            let id = (!keyspace.is_empty() || request == QueueRequest::Count)
                .then(|| kernel.keyspace(keyspace))
                .transpose()?;
            QueueName { keyspace: id.map_or(0, |keyspace| keyspace.id.0), name: keyspace.into() }
        } else {
            let keyspace = kernel.keyspace(keyspace)?;
            let queue = QueueName { keyspace: keyspace.id.0, name: name.into() };
            check(&keyspace, &queue, &mut request)?;
            check_waiting_time(kernel, &keyspace, &request)?;
            queue
        };
        let QueueRequest::Receive { max, wait_ms } = request else {
            let client = kernel.admit(client)?;
            let new_id = self.io.table.draw_id().hash();
            self.operations.launch(QueueOperation::new(
                kernel,
                (client, header),
                queue,
                request,
                new_id,
            ));
            return Ok(());
        };
        if kernel.keyspaces.get(GROUPS).is_none() {
            if !kernel.knows_all_keyspaces() {
                return Err(Refusal::KeyspacesMissing);
            }
            kernel.answer(client, Response::Queue(QueueResponse::Missing));
            return Ok(());
        }
        if RECEIVES_MAX <= self.receives.len() {
            return Err(kernel.overloaded());
        }
        let timeout_ms = kernel.timeout_ms(&header);
        let wait_ms = u64::from(wait_ms).min(timeout_ms - ANSWER_MS.min(timeout_ms / 2));
        let times = (kernel.now.mono.plus_ms(wait_ms), kernel.deadline(&header));
        self.receives.launch(Receive::new(client, queue, max, times));
        Ok(())
    }
}

/// Refuses to let jobs wait for longer than the log keeps their events. Such jobs would be lost without
/// leaving a dead letter (the record of a permanently failed job).
fn check_waiting_time(
    kernel: &Kernel,
    keyspace: &Keyspace,
    request: &QueueRequest,
) -> Result<(), Refusal> {
    let postponed_ms = |(_, verdict): &(_, Verdict)| match *verdict {
        Verdict::Postpone { delay_ms } => delay_ms,
        _ => 0,
    };
    let waiting_ms = match request {
        QueueRequest::Create(changes)
        | QueueRequest::CreateFiltered(changes, _)
        | QueueRequest::Alter(changes) => QueueSettings::default().with(changes).retry_for_ms,
        QueueRequest::Settle(verdicts) => verdicts.iter().map(postponed_ms).max().unwrap_or(0),
        _ => return Ok(()),
    };
    let usual_ms = kernel.limits.topic_history_ms;
    let kept_ms = match keyspace.log_policy().rule {
        RetentionRule::Own(own) => own.age_ms,
        RetentionRule::Extended { own, .. } => own.age_ms.map(|ms| ms.max(usual_ms)),
        RetentionRule::Default | RetentionRule::Topic => Some(usual_ms),
    };
    if waiting_ms > 0 && kept_ms.is_some_and(|kept_ms| kept_ms <= waiting_ms) {
        return Err(Refusal::OutOfBounds(
            "the log would lose jobs that are retried or postponed for as long as its age, which is a week by default: keep it longer first, with `starling keyspace alter --log-age`",
        ));
    }
    Ok(())
}

/// Validates a request, and truncates the error messages that workers have put into it.
fn check(
    keyspace: &Keyspace,
    queue: &QueueName,
    request: &mut QueueRequest,
) -> Result<(), Refusal> {
    let require = |holds: bool, rule| if holds { Ok(()) } else { Err(Refusal::OutOfBounds(rule)) };
    let is_batch = |count: usize| count <= QUEUE_BATCH_MAX as usize;
    require(!is_internal(&keyspace.settings.name), "the cluster's own keyspaces have no queues")?;
    let is_name = check_name(&queue.name).is_ok();
    require(
        is_name,
        "the name of a queue has 1 to 249 of the characters A-Z, a-z, 0-9, '-', '_' and '.'",
    )?;
    match request {
        QueueRequest::Create(settings) | QueueRequest::Alter(settings) => {
            settings.iter().try_for_each(|setting| setting.check()).map_err(Refusal::OutOfBounds)
        }
        QueueRequest::CreateFiltered(settings, filter) => {
            Selector::new(JobFilter::clone(filter)).map_err(Refusal::OutOfBounds)?;
            settings.iter().try_for_each(|setting| setting.check()).map_err(Refusal::OutOfBounds)
        }
        QueueRequest::ListJobs { limit, .. } | QueueRequest::ListDue { limit, .. } => {
            require((1..=QUEUE_BATCH_MAX).contains(limit), "a page has 1 to 1,000 jobs")
        }
        QueueRequest::RunNow(places) | QueueRequest::GiveUp(places) => {
            require(is_batch(places.len()), "a request names at most 1,000 jobs")
        }
        QueueRequest::Receive { max, wait_ms } => {
            require((1..=QUEUE_BATCH_MAX).contains(max), "a request gets 1 to 1,000 jobs")?;
            require(*wait_ms <= QUEUE_WAIT_MS_MAX, "a request waits at most 20 s for jobs")
        }
        QueueRequest::Settle(verdicts) => {
            require(is_batch(verdicts.len()), "a request has at most 1,000 verdicts")?;
            for (receipt, verdict) in &mut verdicts.0 {
                let fits = records::attempt_of(queue, receipt).is_some()
                    && receipt.partition < keyspace.partitions();
                require(
                    fits,
                    "the receipt is not of this queue: pass it on as it came with the job",
                )?;
                verdict.check().map_err(Refusal::OutOfBounds)?;
                if let Verdict::Retry { error, .. } | Verdict::GiveUp { error } = verdict {
                    *error = shortened(error, JOB_ERROR_SIZE_MAX);
                }
            }
            Ok(())
        }
        QueueRequest::DeadLetters { limit, .. } => {
            require((1..=QUEUE_BATCH_MAX).contains(limit), "a page has 1 to 1,000 dead letters")
        }
        QueueRequest::RetryDead(places)
        | QueueRequest::ReviveDead(places)
        | QueueRequest::DropDead(places) => {
            require(is_batch(places.len()), "a request names at most 1,000 dead letters")
        }
        QueueRequest::Describe
        | QueueRequest::Drop
        | QueueRequest::List
        | QueueRequest::Count
        | QueueRequest::Rewind { .. } => Ok(()),
    }
}
