//! One function for each client request about a queue, except the request for jobs.
//!
//! Invariants:
//!
//! - The settings of a queue change only by a conditional write, and only within the time limit
//!   that the client has set for its attempt.
//! - A queue is reported as created only after each partition has stored its starting offset.

use std::collections::BTreeMap;

use starling_storage::{KeyspaceId, RequestId};
use starling_wire::codec::Text;
use starling_wire::{
    ErrorCode, JobFilter, JobReceipt, QueueGaps, QueueRequest, QueueResponse, QueueSetting,
    QueueSettings, Row, Verdict, WireError,
};

use super::dead_letters::{self, Removal};
use super::open_jobs;
use super::operation::{Context, HandlerCall};
use super::records::{self, QueueRecord};
use crate::base::error::Refusal;
use crate::base::selector::is_same_filter;
use crate::consumers::state_table;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};

/// The number of queues that are read in one page when queues are listed.
const LIST_ROWS: u32 = 1000;

/// The result of a handler. `None` means that the queue does not exist.
pub(super) type Handled = Result<Option<QueueResponse>, WireError>;

/// The ids that a handler may need.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ids {
    /// For the queue, if the request creates it.
    pub(super) new_queue: u64,
    /// The id of the client's request, which its retries share.
    pub(super) request: RequestId,
}

/// Carries out a validated request. If it lists or counts queues, `queue.name` holds the name of the
/// keyspace instead, and an empty name means all keyspaces.
pub(super) async fn handle(
    mut cx: Context,
    queue: QueueName,
    request: QueueRequest,
    ids: Ids,
) -> Result<QueueResponse, WireError> {
    let (cx, queue) = (&mut cx, &queue);
    let response = match request {
        QueueRequest::Settle(verdicts) => settle(cx, verdicts.0).await?,
        QueueRequest::Create(settings) => {
            create(cx, queue, (&settings, None), ids.new_queue).await?
        }
        QueueRequest::CreateFiltered(settings, filter) => {
            create(cx, queue, (&settings, Some(&filter)), ids.new_queue).await?
        }
        QueueRequest::ListJobs { stage, after, limit } => {
            open_jobs::list(cx, queue, stage, after, limit).await?
        }
        QueueRequest::ListDue { after, limit } => {
            open_jobs::list_due(cx, queue, after, limit).await?
        }
        QueueRequest::RunNow(places) => {
            open_jobs::change(cx, queue, &places, ServerRequest::RunNow).await?
        }
        QueueRequest::GiveUp(places) => {
            open_jobs::change(cx, queue, &places, ServerRequest::GiveUp).await?
        }
        QueueRequest::Alter(changes) => alter(cx, queue, &changes).await?,
        QueueRequest::Drop => drop_queue(cx, queue).await?,
        QueueRequest::Describe => describe(cx, queue).await?,
        QueueRequest::Rewind { to_ms } => rewind(cx, queue, to_ms, ids.request).await?,
        QueueRequest::List => Some(QueueResponse::Queues(list(cx, queue).await?.into())),
        QueueRequest::Count => {
            let count = list(cx, queue).await?.len();
            Some(QueueResponse::Changed(count.try_into().unwrap_or(u32::MAX)))
        }
        QueueRequest::DeadLetters { after, limit } => {
            dead_letters::list(cx, queue, after, limit).await?
        }
        QueueRequest::RetryDead(places) => {
            dead_letters::remove(cx, queue, &places, Removal::Retry).await?
        }
        QueueRequest::ReviveDead(places) => {
            dead_letters::remove(cx, queue, &places, Removal::Revive).await?
        }
        QueueRequest::DropDead(places) => {
            dead_letters::remove(cx, queue, &places, Removal::Drop).await?
        }
        QueueRequest::Receive { .. } => unreachable!("`Queues::handle` routes it to `Receive`"),
    };
    Ok(response.unwrap_or(QueueResponse::Missing))
}

/// A request that names no filter accepts a queue with any filter.
async fn create(
    cx: &mut Context,
    queue: &QueueName,
    (wanted, filter): (&[QueueSetting], Option<&JobFilter>),
    id: u64,
) -> Handled {
    let record = loop {
        if let Some((record, _)) = cx.read_record(queue, state_table::create).await? {
            check_same_filter(queue, &record.filter, filter)?;
            check_same(queue, record.settings, wanted)?;
            break record;
        }
        let record = QueueRecord {
            id,
            first_partitions: cx.keyspace_of(queue)?.partitions(),
            settings: QueueSettings::default().with(wanted),
            filter: filter.cloned().unwrap_or_default(),
        };
        if cx.write_record(queue, Some(&record), None).await? {
            break record;
        }
    };
    // A server stores the starting offset of a partition before it describes that partition.
    let started = cx.ask_servers(for_all_partitions(cx, queue, ServerRequest::Describe)?).await?;
    Ok(started.map(|_| QueueResponse::Settings(record.settings.to_list().into())))
}

async fn alter(cx: &mut Context, queue: &QueueName, changes: &[QueueSetting]) -> Handled {
    while let Some((record, stamp)) = cx.read_record(queue, state_table::find).await? {
        let settings = altered(record.settings, changes)?;
        if cx.write_record(queue, Some(&QueueRecord { settings, ..record }), Some(stamp)).await? {
            cx.send(HandlerCall::Reload);
            return Ok(Some(QueueResponse::Settings(settings.to_list().into())));
        }
    }
    Ok(None)
}

async fn drop_queue(cx: &mut Context, queue: &QueueName) -> Handled {
    while let Some((record, stamp)) = cx.read_record(queue, state_table::find).await? {
        if cx.write_record(queue, None, Some(stamp)).await? {
            cx.send(HandlerCall::Reload);
            for prefix_of in [records::dead_prefix, records::errors_prefix, records::jobs_prefix] {
                cx.send(HandlerCall::DeleteAll(prefix_of(queue.keyspace, record.id)));
            }
            return Ok(Some(QueueResponse::Changed(1)));
        }
    }
    Ok(None)
}

async fn describe(cx: &mut Context, queue: &QueueName) -> Handled {
    let Some((record, _)) = cx.read_record(queue, state_table::find).await? else {
        return Ok(None);
    };
    let requests = for_all_partitions(cx, queue, ServerRequest::Describe)?;
    let Some(answers) = cx.ask_servers(requests).await? else { return Ok(None) };
    let progress = answers.into_iter().filter_map(|answer| match answer {
        QueueAnswer::Progress(progress) => Some((progress, QueueGaps::default())),
        QueueAnswer::ProgressWithGaps(progress, gaps) => Some((progress, gaps)),
        _ => None,
    });
    let (partitions, gaps): (Vec<_>, Vec<_>) = progress.unzip();
    let (settings, partitions) = (record.settings.to_list().into(), partitions.into());
    let has_gaps = gaps.iter().any(|gaps| *gaps != QueueGaps::default());
    Ok(Some(if record.filter.is_empty() && !has_gaps {
        QueueResponse::Described { settings, partitions }
    } else {
        let filter = Box::new(record.filter);
        QueueResponse::DescribedInFull { settings, partitions, gaps: gaps.into(), filter }
    }))
}

async fn rewind(cx: &mut Context, queue: &QueueName, to_ms: u64, request: RequestId) -> Handled {
    if cx.read_record(queue, state_table::find).await?.is_none() {
        return Ok(None);
    }
    let id = request.hash().max(1);
    let requests =
        for_all_partitions(cx, queue, |partition| ServerRequest::Rewind { partition, to_ms, id })?;
    let outcomes = cx.change_jobs(requests).await?;
    Ok(outcomes.map(|outcomes| QueueResponse::Changed(outcomes.into_iter().map(u32::from).sum())))
}

async fn settle(cx: &mut Context, verdicts: Vec<(JobReceipt, Verdict)>) -> Handled {
    // The servers report the outcomes by partition. `places[i]` is the index in the client's request
    // of outcome `i`.
    let mut places: Vec<usize> = (0..verdicts.len()).collect();
    places.sort_by_key(|&place| verdicts[place].0.partition);
    let mut by_partition: BTreeMap<u32, Vec<_>> = BTreeMap::new();
    for (receipt, verdict) in verdicts {
        by_partition.entry(receipt.partition).or_default().push((receipt, verdict));
    }
    let request =
        |(partition, verdicts): (u32, Vec<_>)| (partition, ServerRequest::Settle(verdicts.into()));
    let requests = by_partition.into_iter().map(request).collect();
    let Some(outcomes) = cx.change_jobs(requests).await? else { return Ok(None) };
    let mut in_order = vec![false; places.len()];
    for (place, outcome) in places.into_iter().zip(outcomes) {
        in_order[place] = outcome;
    }
    Ok(Some(QueueResponse::Settled(in_order.into())))
}

/// Returns sorted pairs of a keyspace's name and a queue's name.
async fn list(cx: &mut Context, scope: &QueueName) -> Result<Vec<(Text, Text)>, WireError> {
    let prefix = records::queues_prefix((!scope.name.is_empty()).then_some(scope.keyspace));
    let mut listed = Vec::new();
    let mut page = cx.read_page(&prefix, None, LIST_ROWS).await?;
    loop {
        let (rows, after) = page;
        listed.extend(rows.iter().filter_map(|row| names_of(cx, row)));
        let Some(after) = after else { break };
        page = cx.read_page(&prefix, Some(&after), LIST_ROWS).await?;
    }
    listed.sort_unstable();
    Ok(listed)
}

/// The names of the keyspace and the queue whose record is in `row`, unless the keyspace is dropped.
fn names_of(cx: &Context, row: &Row) -> Option<(Text, Text)> {
    let queue = records::queue_of(&row.key)?;
    let keyspace =
        cx.kernel(|kernel| kernel.keyspaces.get_live(KeyspaceId(queue.keyspace)).cloned())?;
    Some((keyspace.settings.name.clone(), queue.name))
}

pub(super) fn for_all_partitions(
    cx: &Context,
    queue: &QueueName,
    request: impl Fn(u32) -> ServerRequest,
) -> Result<Vec<(u32, ServerRequest)>, Refusal> {
    let partitions = 0..cx.keyspace_of(queue)?.partitions();
    Ok(partitions.map(|partition| (partition, request(partition))).collect())
}

fn check_same_filter(
    queue: &QueueName,
    known: &JobFilter,
    wanted: Option<&JobFilter>,
) -> Result<(), WireError> {
    let Some(wanted) = wanted.filter(|wanted| !is_same_filter(wanted, known)) else {
        return Ok(());
    };
    let name = queue.name.as_str();
    let text = format!(
        "queue {name:?} selects ({known}), not ({wanted}), and a filter cannot change: use another name, or drop the queue"
    );
    Err(WireError::new(ErrorCode::OutOfBounds, text))
}

/// Checks that an existing queue has the settings that a request to create it asks for.
fn check_same(
    queue: &QueueName,
    known: QueueSettings,
    wanted: &[QueueSetting],
) -> Result<(), WireError> {
    let pairs = known.all().into_iter().zip(known.with(wanted).all());
    let mut differences = pairs.filter(|(known, wanted)| known != wanted);
    let Some((known, wanted)) = differences.next() else { return Ok(()) };
    let name = queue.name.as_str();
    let text = format!(
        "queue {name:?} exists with {known}, not {wanted}: alter it, or leave that setting out"
    );
    Err(WireError::new(ErrorCode::KeyspaceExists, text))
}

fn altered(known: QueueSettings, changes: &[QueueSetting]) -> Result<QueueSettings, Refusal> {
    let settings = known.with(changes);
    if (settings.from_latest, settings.is_unordered) == (known.from_latest, known.is_unordered) {
        Ok(settings)
    } else {
        Err(Refusal::OutOfBounds(
            "where a queue starts and whether it keeps order cannot change: drop it and create it again",
        ))
    }
}
