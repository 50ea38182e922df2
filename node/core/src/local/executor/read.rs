//! The read lanes: requests that any thread can execute on a [`View`].

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{
    Counting, Deadline, Error, Event, Horizon, KeyspaceId, LogId, LogSlice, Order, Page,
    PartitionCursor, Scan, ScanBudget, View, Work,
};

use super::jobs;
use crate::base::limits::{
    APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX, COUNT_BYTES_MAX, PEER_READ_EVENTS_MAX,
    SCAN_BYTES_MIN, SCAN_STEPS_MAX,
};
use crate::base::whole;
use crate::local::replica::{is_retained, predecessor, successor};
use crate::local::storage::{Inherited, StorageAnswer, StorageFailure, StorageRequest};
use crate::peer::GetAcross;
use starling_storage::Role;

/// How much of the versions of a key is read to count them.
const COUNTED_BYTES_MAX: usize = 16 << 10;
/// How many versions are read before the deadline is first checked.
const FIRST_VERSIONS: usize = 64;

/// The kind of work that a request's reads of files count as.
pub(super) fn work_of(request: &StorageRequest) -> Work {
    match request {
        StorageRequest::Digests { .. }
        | StorageRequest::KeyspaceDigests { .. }
        | StorageRequest::AppliedDigests { .. }
        | StorageRequest::PartitionEvents { .. } => Work::Compare,
        StorageRequest::Changes { .. }
        | StorageRequest::ChangesAt { .. }
        | StorageRequest::Log { .. }
        | StorageRequest::LogAt { .. }
        | StorageRequest::Jobs { .. }
        | StorageRequest::Count { .. } => Work::Consume,
        _ => Work::Read,
    }
}

/// Executes one request.
pub(super) fn read(
    view: &View,
    request: StorageRequest,
    deadline: Option<&dyn Deadline>,
) -> Result<StorageAnswer, Error> {
    match request {
        StorageRequest::Get { partition, keyspace, key, at, payload_size_max, inherited } => {
            let (event, horizon) = get(view, (partition, keyspace, &key), at, inherited)?;
            Ok(event_answer(event, payload_size_max, horizon))
        }
        StorageRequest::GetAcross(query, inherited) => {
            let (event, horizon) = get_across(view, &query, inherited)?;
            Ok(event_answer(event, query.payload_size_max as usize, horizon))
        }
        StorageRequest::Versions { .. } => versions(view, request, deadline),
        StorageRequest::Scan { .. } => scan(view, request, deadline),
        StorageRequest::Changes { from, limit, bytes_max } => changes(view, from, limit, bytes_max),
        StorageRequest::ChangesAt { stamp } => Ok(StorageAnswer::Sequence(view.changes_at(stamp)?)),
        StorageRequest::Log { log, from, limit, bytes_max } => {
            let LogSlice { first, events, end } = view.whole_log(log, from, limit, bytes_max)?;
            Ok(StorageAnswer::Log { first, removed: view.removed_tail(log), events, end })
        }
        StorageRequest::Records { log, from } => super::records::of_log(view, log, from),
        StorageRequest::Jobs { lineage, from, selector } => {
            jobs::page(view, lineage, from, &selector)
        }
        StorageRequest::Replaced(lineage, offsets) => jobs::replaced(view, lineage, &offsets),
        StorageRequest::DueValues { log, after, limit, selector } => {
            jobs::due_values(view, log, after, limit, &selector)
        }
        StorageRequest::LogAt { log, stamp } => {
            Ok(StorageAnswer::Sequence(view.whole_log_at(log, stamp)?))
        }
        StorageRequest::Count { ranges, audience, is_plain } => {
            let bytes_max = COUNT_BYTES_MAX / ranges.len().max(1);
            let counting = Counting { audience, is_plain, bytes_max };
            let count = |(log, offsets)| view.count_log(log, offsets, counting);
            Ok(StorageAnswer::Counts(ranges.into_iter().map(count).collect::<Result<_, _>>()?))
        }
        StorageRequest::KeyspaceDigests { .. }
        | StorageRequest::AppliedDigests { .. }
        | StorageRequest::Digests { .. }
        | StorageRequest::PartitionEvents { .. } => compare(view, request),
        StorageRequest::Hide(erasures) => {
            view.hide(&erasures);
            Ok(StorageAnswer::Done)
        }
        StorageRequest::Range(_)
        | StorageRequest::RangeAcross(_)
        | StorageRequest::Apply { .. }
        | StorageRequest::Hint { .. }
        | StorageRequest::HintsDelivered { .. }
        | StorageRequest::Meta { .. }
        | StorageRequest::Keyspaces(_)
        | StorageRequest::Hold { .. }
        | StorageRequest::LogSizes
        | StorageRequest::Usage
        | StorageRequest::Hints { .. }
        | StorageRequest::AgeTime { .. }
        | StorageRequest::AlignDigest { .. }
        | StorageRequest::Attempt { .. }
        | StorageRequest::Reached { .. }
        | StorageRequest::Due { .. }
        | StorageRequest::Erase { .. }
        | StorageRequest::Erasures(_)
        | StorageRequest::Logs { .. }
        | StorageRequest::Status => panic!("it is executed elsewhere"),
    }
}

/// A page of the change log.
fn changes(view: &View, from: u64, limit: usize, bytes_max: usize) -> Result<StorageAnswer, Error> {
    // The end is read first: the log may grow meanwhile, and nothing before the end may seem to be
    // missing.
    let (_, end) = view.change_range();
    match view.changes(from, limit, bytes_max) {
        Ok(changes) => {
            let changes = super::records::of_changes(changes, bytes_max);
            Ok(StorageAnswer::Changes { changes, end })
        }
        Err(Error::Gap { first, .. }) => Ok(StorageAnswer::ChangesGap { first, end }),
        Err(error) => Err(error),
    }
}

/// The greatest event of a key at or before `at`, and what retention has dropped of the key.
fn get(
    view: &View,
    (partition, keyspace, key): (u32, KeyspaceId, &[u8]),
    at: Stamp,
    inherited: Option<Inherited>,
) -> Result<(Option<Event>, Option<Horizon>), Error> {
    let mut horizon = match at {
        Stamp::MAX => None,
        _ => view.horizon(partition, keyspace, key)?,
    };
    if let Some(inherited) = inherited.filter(|_| horizon.is_none_or(|it| it.gone < at)) {
        let passed = passed(view, (partition, keyspace, key), at, inherited)?;
        horizon = passed.or(horizon);
    }
    let is_known = |event: &Event| horizon.is_none_or(|it| it.gone <= event.stamp);
    let mut event = view.get(partition, keyspace, key, at)?;
    // The tombstone of an expiry is stamped with the time of its value, but came later.
    let is_later = |it: &mut Event| matches!(it.role(), Role::Expired { logged } if at < logged);
    if let Some(tombstone) = event.take_if(is_later) {
        event = view.get(partition, keyspace, key, predecessor(tombstone.stamp))?;
    }
    Ok((event.filter(is_known), horizon))
}

/// As [`get`], for the greatest event in several partitions.
fn get_across(
    view: &View,
    query: &GetAcross,
    inherited: Option<Inherited>,
) -> Result<(Option<Event>, Option<Horizon>), Error> {
    let keyspace = KeyspaceId(query.keyspace);
    if query.at.0 == Stamp::MAX {
        return Ok((view.get_across(&query.partitions, keyspace, &query.key)?, None));
    }
    let (mut newest, mut latest) = (None, None);
    for &partition in query.partitions.iter() {
        let (event, horizon) = get(view, (partition, keyspace, &query.key), query.at.0, inherited)?;
        newest = event.into_iter().chain(newest).max_by_key(|it| it.stamp);
        latest = horizon.into_iter().chain(latest).max_by_key(|it| it.gone);
    }
    Ok((newest, latest))
}

/// Executes a read of a key's versions. The page goes on to the end of an append.
fn versions(
    view: &View,
    request: StorageRequest,
    deadline: Option<&dyn Deadline>,
) -> Result<StorageAnswer, Error> {
    let StorageRequest::Versions {
        partition,
        keyspace,
        key,
        from,
        to,
        descending,
        limit,
        bytes_max,
        inherited,
    } = request
    else {
        panic!("versions are asked for");
    };
    let order = if descending { Order::Descending } else { Order::Ascending };
    let mut horizon = view.horizon(partition, keyspace, &key)?.filter(|it| from <= it.gone);
    let from = horizon.map_or(from, |horizon| successor(horizon.gone));
    let read = |from, to, limit, bytes_max| {
        view.versions(partition, keyspace, &key, from, to, order, limit, bytes_max)
    };
    let Page { mut events, more } = match deadline {
        Some(deadline) => versions_by(deadline, (from, to), order, (limit, bytes_max), read)?,
        None => read(from, to, limit, bytes_max)?,
    };
    let ends = events.last().map(|last| last.stamp).zip(whole::page_end(&events, descending));
    if let Some((last, end)) = ends.filter(|(last, end)| more && last != end) {
        let (from, to) = if descending {
            (end.max(from), predecessor(last))
        } else {
            (successor(last), end.min(to))
        };
        // Annotations, and late events with stamps in between, come on top of its bytes.
        let (limit, bytes_max) = (2 * APPEND_EVENTS_MAX, 2 * CONDITIONAL_BYTES_MAX);
        events.extend(read(from, to, limit, bytes_max)?.events);
    }
    let lacked = events.iter().filter_map(|event| Some((whole::previous(event)?, event)));
    let lacked = lacked.filter(|(it, _)| from <= *it && !whole::has(&events, descending, *it));
    for (gone, oldest) in lacked {
        if horizon.is_none_or(|it| it.gone < gone) && is_gone(view, oldest, gone, inherited)? {
            horizon = Some(Horizon { gone, oldest: oldest.stamp });
        }
    }
    events.retain(|event| horizon.is_none_or(|it| it.gone < event.stamp));
    Ok(StorageAnswer::Events { events, more, horizon })
}

/// Reads versions in pieces that double the page, until it is full or the deadline has passed.
fn versions_by(
    deadline: &dyn Deadline,
    (from, to): (Stamp, Stamp),
    order: Order,
    (limit, bytes_max): (usize, usize),
    read: impl Fn(Stamp, Stamp, usize, usize) -> Result<Page, Error>,
) -> Result<Page, Error> {
    let mut page = read(from, to, limit.min(FIRST_VERSIONS), bytes_max)?;
    while page.more
        && let Some(last) = page.events.last().map(|event| event.stamp)
    {
        let count = page.events.len();
        let bytes: usize = page.events.iter().map(Event::data_size).sum();
        if limit <= count || bytes_max <= bytes || deadline.has_passed() {
            break;
        }
        let (from, to) = match order {
            Order::Ascending => (successor(last), to),
            Order::Descending => (from, predecessor(last)),
        };
        let piece = read(from, to, count.min(limit - count), bytes_max - bytes)?;
        page.events.extend(piece.events);
        page.more = piece.more;
    }
    Ok(page)
}

/// Whether the event `missing`, which is right before `next` in their append, will never come:
/// retention had dropped it before this disk copied the key. No read must wait for it.
fn is_gone(
    view: &View,
    next: &Event,
    missing: Stamp,
    inherited: Option<Inherited>,
) -> Result<bool, Error> {
    let Event { partition, keyspace, ref key, .. } = *next;
    // The retention may have been another one then.
    if missing <= view.tombstone_floor(LogId { keyspace, partition })
        && view.get(partition, keyspace, key, missing)?.is_none()
    {
        return Ok(true);
    }
    let Some(Inherited { retention, age_ms }) = inherited else { return Ok(false) };
    let (mut after, mut rank) =
        (PartitionCursor { keyspace, key: key.clone(), stamp: Stamp::MAX }, 0);
    while is_retained(retention, rank, Some(next.stamp), age_ms) {
        if retention.versions_max.is_none() {
            return Ok(false);
        }
        // Newest first.
        let page =
            view.partition_identities(partition, Some(&after), APPEND_EVENTS_MAX, usize::MAX)?;
        let is_newer =
            |it: &&Event| (it.keyspace, &it.key) == (keyspace, key) && missing < it.stamp;
        let newer = page.events.iter().take_while(is_newer);
        let Some(last) = newer.clone().last() else { return Ok(false) };
        (after.stamp, rank) = (last.stamp, rank + newer.count() as u64);
    }
    Ok(true)
}

/// Executes a request of anti-entropy.
fn compare(view: &View, request: StorageRequest) -> Result<StorageAnswer, Error> {
    // Storage has got further if it is not done, so the requester tries again.
    let or_busy = |digests: Option<_>| {
        digests.map_or(StorageAnswer::Failed(StorageFailure::Busy), StorageAnswer::KeyspaceDigests)
    };
    match request {
        StorageRequest::KeyspaceDigests { partition, up_to } => {
            view.keyspace_digests(partition, up_to).map(or_busy)
        }
        StorageRequest::AppliedDigests { partition, up_to } => {
            view.applied_digests(partition, up_to).map(or_busy)
        }
        StorageRequest::Digests { first, last } => {
            let mut digests = Vec::new();
            for partition in first..=last {
                let digest = view.digest(partition)?;
                if digest.events > 0 {
                    digests.push((partition, digest.events, digest.hash));
                }
            }
            Ok(StorageAnswer::Digests(digests))
        }
        StorageRequest::PartitionEvents { partition, after, limit, bytes_max, ids_only } => {
            let cursor =
                after.map(|(keyspace, key, stamp)| PartitionCursor { keyspace, key, stamp });
            let cursor = cursor.as_ref();
            let page = if ids_only {
                view.partition_identities(partition, cursor, limit, bytes_max)?
            } else {
                view.partition_events(partition, cursor, limit, bytes_max)?
            };
            let (events, more) = (page.events, page.more);
            Ok(StorageAnswer::PartitionEvents { events, more })
        }
        _ => unreachable!("the caller has matched it"),
    }
}

/// Executes a read of a key's newest event if that takes no time to speak of.
pub(super) fn read_cached(view: &View, request: &StorageRequest) -> Option<StorageAnswer> {
    if let StorageRequest::Hide(erasures) = request {
        view.hide(erasures);
        return Some(StorageAnswer::Done);
    }
    if let StorageRequest::Log { log, from, limit, bytes_max } = *request {
        let LogSlice { first, events, end } = view.log_cached(log, from, limit, bytes_max).ok()?;
        return Some(StorageAnswer::Log { first, removed: view.removed_tail(log), events, end });
    }
    if let StorageRequest::GetAcross(query, None) = request
        && query.at.0 == Stamp::MAX
    {
        let newest = view
            .get_across_cached(&query.partitions, KeyspaceId(query.keyspace), &query.key)
            .ok()?;
        return Some(event_answer(newest, query.payload_size_max as usize, None));
    }
    let StorageRequest::Get { partition, keyspace, key, at, payload_size_max, inherited } = request
    else {
        return None;
    };
    if *at != Stamp::MAX || inherited.is_some() {
        return None;
    }
    let event = view.get_cached(*partition, *keyspace, key).ok()?;
    Some(event_answer(event, *payload_size_max, None))
}

fn event_answer(
    mut event: Option<Event>,
    payload_size_max: usize,
    horizon: Option<Horizon>,
) -> StorageAnswer {
    let cut = event.as_ref().is_some_and(|it| it.payload.len() > payload_size_max);
    if let Some(event) = event.as_mut().filter(|_| cut) {
        event.payload = Bytes::new();
    }
    StorageAnswer::Event { event, cut, horizon }
}

fn scan(
    view: &View,
    request: StorageRequest,
    deadline: Option<&dyn Deadline>,
) -> Result<StorageAnswer, Error> {
    let StorageRequest::Scan {
        first,
        last,
        step,
        keyspace,
        prefix,
        after,
        rows,
        all_deletes,
        bytes_max,
    } = request
    else {
        panic!("a scan is asked for");
    };
    let scan = Scan {
        after: after.as_deref(),
        limit: PEER_READ_EVENTS_MAX as usize,
        budget: ScanBudget { live: rows, bytes: SCAN_BYTES_MIN },
        bytes_max,
        steps_max: SCAN_STEPS_MAX,
        deadline,
        skips_dead: !all_deletes,
        ..Scan::new(first, keyspace, &prefix)
    };
    let page = view.scan_partitions(&scan, last, step)?;
    Ok(StorageAnswer::Scanned { events: page.events, covered: page.resume })
}

/// The horizon of a key if retention no longer keeps what was current at `at`. The disks that were
/// copied from had everything that retention keeps.
fn passed(
    view: &View,
    (partition, keyspace, key): (u32, KeyspaceId, &[u8]),
    at: Stamp,
    Inherited { retention, age_ms }: Inherited,
) -> Result<Option<Horizon>, Error> {
    let from = successor(at);
    let limit = PEER_READ_EVENTS_MAX as usize;
    let (order, bytes_max) = (Order::Ascending, COUNTED_BYTES_MAX);
    let newer =
        view.versions(partition, keyspace, key, from, Stamp::MAX, order, limit, bytes_max)?;
    let Some(oldest) = newer.events.first().map(|event| event.stamp) else { return Ok(None) };
    // If there are more than a page holds, there are too many: better no answer than a wrong one.
    let rank = if newer.more { u64::MAX } else { newer.events.len() as u64 };
    let is_kept = is_retained(retention, rank, Some(oldest), age_ms);
    Ok((!is_kept).then_some(Horizon { gone: at, oldest }))
}
