//! Executes storage requests on the storage engine. [`Writer`] turns each batch of requests into
//! one group commit, and [`Reader`] serves reads on any thread.
//!
//! Invariants:
//!
//! - Neither makes decisions: a request becomes calls to `starling-storage`, and their result
//!   becomes the answer.
//! - Every request of a batch gets one answer. Answers are in order, except that some may overtake
//!   answers that wait for a sync (`held.rs`). A request that the engine refuses does not fail the
//!   others.
//! - A read sees every write that was answered before the read began.
//! - Votes about logs are on disk before they are answered. They share the sync of the batch's
//!   writes.
//! - Damage found by a request is in the engine's damage log before the request is answered.

mod held;
mod jobs;
mod lookups;
mod predecessors;
mod range;
mod read;
mod records;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{
    DamageLog, DamageStatus, Deadline, Earlier, Error, Event, FoundBy, HintPage, Horizon,
    KeyspaceId, LogAnswer, LogId, LogRequest, Mode, Outcome, RequestId, Storage, Sync, View, Work,
    Write,
};
use starling_wire::{self as wire, StorageStatus};

use crate::base::types::Ticket;
use crate::clock::time::KeptClock;
use crate::keyspaces::Retentions;
use crate::local::storage::META_CLOCK;
use crate::local::storage::{StorageAnswer, StorageFailure, StorageReport, StorageRequest};
use crate::topology::format::Features;
use held::Held;
pub use lookups::Lookup;
pub use predecessors::{Predecessor, Successor, find_predecessors};
use read::{read, read_cached, work_of};

/// The name by which the setting `log.level` selects this module.
const LOG_TARGET: &str = "starling_core::executor";
/// The engine, and the view that readers share.
pub struct Writer {
    storage: Storage,
    view: Arc<Mutex<View>>,
    age_ms: u64,
    /// The number of archive segments removed because of a full disk, as of the last warning.
    given_way: u64,
    held: Held,
}

/// Reads what the [`Writer`] has answered.
#[derive(Clone)]
pub struct Reader {
    view: Arc<Mutex<View>>,
    damage: DamageLog,
}

/// A request of a batch, and its answer once that is known.
struct Pending {
    ticket: Ticket,
    request: StorageRequest,
    /// The number of writes in the request.
    writes: usize,
    answer: Option<StorageAnswer>,
}

impl Writer {
    /// Takes over the engine.
    pub fn new(mut storage: Storage) -> Self {
        let view = Arc::new(Mutex::new(storage.view()));
        let kept = storage.meta(META_CLOCK).and_then(|value| KeptClock::from_bytes(&value));
        let kept = kept.unwrap_or_default();
        // Before the restart, the node may have closed any stamp up to the clock's stored bound.
        storage.close(Stamp::new(kept.bound, NodeId(u64::MAX)));
        let age_ms = kept.ages.now_ms();
        Self { storage, view, age_ms, given_way: 0, held: Held::default() }
    }

    /// Creates a reader of everything that this writer has answered.
    pub fn reader(&self) -> Reader {
        Reader { view: self.view.clone(), damage: self.storage.damage_log() }
    }

    /// The engine.
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The time that background work uses to drop data by age: the last time that the core sent
    /// ([`StorageRequest::AgeTime`]), or else the time stored before the restart.
    pub fn age_ms(&self) -> u64 {
        self.age_ms
    }

    /// The engine, for background work and syncs.
    pub fn storage_mut(&mut self) -> &mut Storage {
        &mut self.storage
    }

    /// Like [`Self::submit`], for a caller that has no thread for syncs. Returns all answers, in
    /// order.
    pub fn execute(
        &mut self,
        batch: Vec<(Ticket, StorageRequest)>,
    ) -> Vec<(Ticket, StorageAnswer)> {
        Work::Commit.run(|| self.run(batch, Sync::Now));
        self.take_answers()
    }

    /// Executes the requests as one group commit; see [`StorageRequest::is_write_lane`]. If storage
    /// then [owes a sync](Storage::owes_sync), the caller must [run one](Storage::begin_sync) to
    /// get all answers.
    pub fn submit(&mut self, batch: Vec<(Ticket, StorageRequest)>) {
        let may_wait = batch.iter().all(|(_, request)| held::may_be_synced_later(request));
        Work::Commit.run(|| self.run(batch, if may_wait { Sync::Later } else { Sync::Now }));
    }

    /// Takes the answers that are no longer waiting for a sync.
    pub fn take_answers(&mut self) -> Vec<(Ticket, StorageAnswer)> {
        self.held.release(&self.storage)
    }

    /// Executes a batch. `votes` says whether promises and votes are synced now or later.
    fn run(&mut self, batch: Vec<(Ticket, StorageRequest)>, votes: Sync) {
        let pending = |(ticket, request)| {
            let writes = count_writes(&request);
            Pending { ticket, request, writes, answer: None }
        };
        let mut batch: Vec<Pending> = batch.into_iter().map(pending).collect();
        // If possible, serve the requests about logs first, so that the commit's sync also covers
        // their votes.
        if batch.iter().any(Pending::needs_writes_first) {
            self.commit(&mut batch);
            // A reader that sees a cut in a log must also see the cut's events.
            self.publish_view();
            self.serve_logs(&mut batch);
        } else {
            self.serve_logs(&mut batch);
            self.commit(&mut batch);
        }
        if votes == Sync::Now {
            self.sync_votes(&mut batch);
        }
        self.publish_view();
        for Pending { ticket, request, answer, .. } in batch {
            let may_pass = held::may_pass(&request);
            let answer = answer.unwrap_or_else(|| self.read(request));
            self.held.push(&self.storage, ticket, answer, may_pass);
        }
    }

    /// Gives readers a current view. An outdated view would keep the files that a job has replaced
    /// on disk.
    pub fn publish_view(&self) {
        publish_view(&self.view, &self.storage);
    }

    /// Serves all requests about logs in one call, so that they share writes and syncs. Their answers
    /// may be sent only once the votes are synced.
    fn serve_logs(&mut self, batch: &mut [Pending]) {
        let mut all_requests = Vec::new();
        let mut askers = Vec::new();
        for Pending { request, answer, .. } in batch {
            let StorageRequest::Logs { close, requests } = request else { continue };
            self.storage.close(*close);
            askers.push((answer, all_requests.len()..all_requests.len() + requests.len()));
            all_requests.append(requests);
        }
        if 1 < askers.len()
            && let Ok(answers) = self.serve_together(&all_requests)
        {
            let mut answers = answers.into_iter();
            for (answer, places) in askers {
                *answer = Some(StorageAnswer::Logs(answers.by_ref().take(places.len()).collect()));
            }
            return;
        }
        // After a failure, only the asker that has caused it must fail. Any request may be repeated.
        for (answer, places) in askers {
            let served = self.serve_together(&all_requests[places]);
            *answer = Some(self.answer(served, StorageAnswer::Logs));
        }
    }

    fn serve_together(&mut self, requests: &[LogRequest]) -> Result<Vec<LogAnswer>, Error> {
        self.storage.serve_logs(requests, self.age_ms, |storage| publish_view(&self.view, storage))
    }

    /// Makes the votes durable, unless the batch's commit has already synced them.
    fn sync_votes(&mut self, batch: &mut [Pending]) {
        if !self.storage.owes_sync() {
            return;
        }
        if let Err(error) = self.storage.sync() {
            let failure = self.failure(&error);
            for pending in batch {
                if matches!(pending.answer, Some(StorageAnswer::Logs(_))) {
                    pending.answer = Some(StorageAnswer::Failed(failure));
                }
            }
        }
    }

    /// Commits all writes of the batch together. A request that makes the commit fail gets an
    /// error, and the commit is retried without it.
    fn commit(&mut self, batch: &mut [Pending]) {
        loop {
            let together: Vec<&mut Pending> = batch.iter_mut().filter(|it| it.is_open()).collect();
            if together.is_empty() {
                return;
            }
            match self.commit_together(&together) {
                Ok(outcomes) => {
                    let mut outcomes = outcomes.into_iter();
                    for pending in together {
                        let count = pending.writes;
                        pending.settle(outcomes.by_ref().take(count).collect());
                    }
                    return;
                }
                // Refuse only the hints for this target. Its queue will stay full for a while, and
                // committing the other requests one by one would cost a sync each.
                Err(Error::HintsFull { target, .. }) => {
                    let mut refused = 0;
                    for pending in together {
                        if let StorageRequest::Hint { targets, .. } = &pending.request
                            && targets.contains(&target)
                        {
                            pending.answer = Some(StorageAnswer::Failed(StorageFailure::Full));
                            refused += 1;
                        }
                    }
                    assert!(refused > 0, "hints are full for one that is hinted");
                }
                Err(error) if affects_whole_commit(&error) => {
                    let failure = self.failure(&error);
                    // Retry the small requests on their own. They may still fit, and they suffice
                    // to drop a keyspace, which frees space.
                    let lacks_room = matches!(error, Error::Full { .. } | Error::Busy { .. });
                    let spares_small = lacks_room && together.iter().any(|it| it.grows());
                    for pending in together {
                        if pending.grows() || !spares_small {
                            pending.answer = Some(StorageAnswer::Failed(failure));
                        }
                    }
                }
                Err(_) => {
                    for pending in together {
                        match self.commit_together(&[&mut *pending]) {
                            Ok(outcomes) => pending.settle(outcomes),
                            Err(error) if pending.is_bundle() && !affects_whole_commit(&error) => {
                                pending.answer = Some(self.commit_each(&pending.request));
                            }
                            Err(error) => {
                                let failure = self.failure(&error);
                                pending.answer = Some(StorageAnswer::Failed(failure));
                            }
                        }
                    }
                    return;
                }
            }
        }
    }

    /// Commits the writes of a request one by one, so that damage fails only those that run into it.
    fn commit_each(&mut self, request: &StorageRequest) -> StorageAnswer {
        let mut writes = Vec::new();
        put_writes(request, &mut writes);
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            let committed =
                self.storage.commit(vec![write], sync_needed_by([request]), self.age_ms);
            match committed.map_err(|error| self.failure(&error)) {
                Ok(outcomes) => results.extend(outcomes.into_iter().map(Ok)),
                Err(StorageFailure::Poisoned) => {
                    return StorageAnswer::Failed(StorageFailure::Poisoned);
                }
                Err(failure) => results.push(Err(failure)),
            }
        }
        StorageAnswer::PartlyApplied(results)
    }

    fn commit_together(&mut self, together: &[&mut Pending]) -> Result<Vec<Outcome>, Error> {
        let sync = sync_needed_by(together.iter().map(|pending| &pending.request));
        let count = together.iter().map(|pending| pending.writes).sum();
        let mut writes = Vec::with_capacity(count);
        for pending in together {
            put_writes(&pending.request, &mut writes);
        }
        assert_eq!(writes.len(), count);
        self.storage.commit(writes, sync, self.age_ms)
    }

    /// Executes requests that write nothing: settings, and reads of the writer's own data.
    fn read(&mut self, request: StorageRequest) -> StorageAnswer {
        match request {
            StorageRequest::Keyspaces(keyspaces) => {
                let result = self.set_keyspaces(&keyspaces);
                self.done(result)
            }
            StorageRequest::Hold { keep, learning } => {
                let is_kept = |log: LogId| {
                    keep.get(&log.keyspace).is_none_or(|it| it.contains(&log.partition))
                };
                let dropped = self.storage.retain_logs(is_kept, self.age_ms);
                let result =
                    dropped.and_then(|()| self.storage.set_learning(learning, self.age_ms));
                self.publish_view();
                self.done(result)
            }
            StorageRequest::AlignDigest { log, excess } => {
                self.storage.align_digest(log, excess);
                self.publish_view();
                StorageAnswer::Done
            }
            StorageRequest::Usage => self.answer(self.storage.usage(), StorageAnswer::Usage),
            StorageRequest::LogSizes => self.log_sizes(),
            StorageRequest::AgeTime { now_ms, features } => self.tell_time(now_ms, features),
            StorageRequest::Hints { target, after, bytes_max } => {
                let page = self.storage.hints(target, after, bytes_max);
                self.answer(page, |page| hints_answer(target, page))
            }
            StorageRequest::Attempt { partition, keyspace, key, request } => self
                .attempt((partition, keyspace, &key), request)
                .unwrap_or_else(|error| StorageAnswer::Failed(self.failure(&error))),
            StorageRequest::Reached { keyspace, next, since } => {
                self.answer(self.storage.reached(keyspace, next, since), StorageAnswer::Reached)
            }
            StorageRequest::Due { now_ms, skipped } => {
                let due = self.storage.due(now_ms, &skipped);
                self.answer(due, StorageAnswer::Due)
            }
            StorageRequest::Erase { erasures, hurry } => {
                StorageAnswer::Erasures(Vec::new(), self.storage.erase(&erasures, hurry))
            }
            StorageRequest::Erasures(from) => self.erasures(from),
            StorageRequest::Status => StorageAnswer::Status(Box::new(self.report())),
            StorageRequest::Logs { .. } => StorageAnswer::Logs(Vec::new()),
            StorageRequest::Apply { .. } => StorageAnswer::Applied(Vec::new()),
            StorageRequest::Hint { .. }
            | StorageRequest::HintsDelivered { .. }
            | StorageRequest::Meta { .. } => StorageAnswer::Done,
            StorageRequest::Get { .. }
            | StorageRequest::Versions { .. }
            | StorageRequest::Scan { .. }
            | StorageRequest::Range(_)
            | StorageRequest::RangeAcross(_)
            | StorageRequest::GetAcross(..)
            | StorageRequest::Records { .. }
            | StorageRequest::Jobs { .. }
            | StorageRequest::Replaced(..)
            | StorageRequest::DueValues { .. }
            | StorageRequest::Changes { .. }
            | StorageRequest::ChangesAt { .. }
            | StorageRequest::Hide(_)
            | StorageRequest::Log { .. }
            | StorageRequest::LogAt { .. }
            | StorageRequest::Count { .. }
            | StorageRequest::Digests { .. }
            | StorageRequest::KeyspaceDigests { .. }
            | StorageRequest::AppliedDigests { .. }
            | StorageRequest::PartitionEvents { .. } => self.reader().execute(request),
        }
    }

    fn tell_time(&mut self, age_ms: u64, features: Features) -> StorageAnswer {
        self.age_ms = age_ms;
        if features.has_shared_segments() {
            self.storage.allow_sharing();
        }
        if features.has_blind_writes() {
            self.storage.allow_blind_writes();
        }
        if features.has_removed_tails() {
            self.storage.allow_storing_removed_tails();
        }
        if features.has_compaction_markers() {
            self.storage.allow_marking_compactions();
        }
        let given_way: u64 = self.storage.given_way().values().sum();
        if let files @ 1.. = given_way - std::mem::replace(&mut self.given_way, given_way) {
            tracing::warn!(
                target: LOG_TARGET,
                files,
                "the disk is nearly full: the oldest records of keyspaces without a retention of their own were removed"
            );
        }
        let lacks = self.storage.take_lacks(age_ms);
        if lacks.is_empty() { StorageAnswer::Done } else { StorageAnswer::Lacks(lacks) }
    }

    fn set_keyspaces(&mut self, keyspaces: &Retentions) -> Result<(), Error> {
        let quoting = keyspaces.iter().filter(|(_, retention)| retention.has_quotes);
        self.storage.set_quoting_keyspaces(quoting.map(|(&id, _)| id).collect());
        let logs = keyspaces.iter().map(|(&id, it)| (id, it.log));
        self.storage.set_log_retentions(logs.collect());
        let trims = keyspaces.iter().flat_map(|(&keyspace, it)| {
            it.trims.iter().map(move |&(partition, trim)| (LogId { keyspace, partition }, trim))
        });
        self.storage.set_log_trims(trims.collect());
        let histories = keyspaces.iter().map(|(&id, it)| (id, it.history));
        self.storage.set_keyspaces(histories.collect());
        let starts = keyspaces.iter().filter_map(|(&id, it)| Some((id, it.floor_start?)));
        self.storage.set_floor_starts(starts.collect(), self.age_ms)
    }

    fn erasures(&self, from: u64) -> StorageAnswer {
        let rest = self.storage.erasures().iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        StorageAnswer::Erasures(
            rest.take(wire::ERASE_KEYS_MAX).copied().collect(),
            self.storage.erasure_report(),
        )
    }

    fn log_sizes(&self) -> StorageAnswer {
        let status = self.storage.status();
        let free_bytes = if status.full { 0 } else { status.free_bytes };
        self.answer(self.storage.log_sizes(), |sizes| StorageAnswer::LogSizes { sizes, free_bytes })
    }

    fn done(&self, result: Result<(), Error>) -> StorageAnswer {
        self.answer(result, |()| StorageAnswer::Done)
    }

    fn answer<T>(
        &self,
        result: Result<T, Error>,
        of: impl FnOnce(T) -> StorageAnswer,
    ) -> StorageAnswer {
        result.map_or_else(|error| StorageAnswer::Failed(self.failure(&error)), of)
    }

    /// Returns the key's newest event, followed by the event that `request` wrote, if there is one.
    /// If both are the same event, it is returned once. If only the stamp of the request's event is
    /// left, that is the horizon.
    fn attempt(
        &self,
        (partition, keyspace, key): (u32, KeyspaceId, &[u8]),
        request: RequestId,
    ) -> Result<StorageAnswer, Error> {
        let (found, horizon) = match self.storage.find_request(partition, keyspace, key, request)? {
            Some(Earlier::Kept(event)) => (Some(event), None),
            Some(Earlier::Dropped(stamp)) => (None, Some(Horizon { gone: stamp, oldest: stamp })),
            None => (None, None),
        };
        let newest = self.storage.view().get(partition, keyspace, key, Stamp::MAX)?;
        let is_other = |newest: &Event| found.as_ref().is_none_or(|it| it.stamp < newest.stamp);
        let without_payload = |newest: Event| {
            let payload = if newest.request == request { newest.payload } else { Bytes::new() };
            Event { payload, ..newest }
        };
        let newest = newest.filter(is_other).map(without_payload);
        let events = newest.into_iter().chain(found).collect();
        Ok(StorageAnswer::Events { events, more: false, horizon })
    }

    fn report(&self) -> StorageReport {
        let status = self.storage.status();
        let (linked_tables, linked_wal) = self.storage.linked_bytes();
        let storage = StorageStatus {
            memtable_bytes: status.memtable_bytes,
            memtable_bytes_max: status.memtable_bytes_max,
            cache_bytes: status.cache_bytes,
            cache_bytes_max: status.cache_bytes_max,
            index_bytes: status.index_bytes,
            pressure: status.pressure.into(),
            tables: status.tables,
            table_bytes: status.table_bytes.saturating_sub(linked_tables),
            wal_bytes: status.wal_bytes.saturating_sub(linked_wal),
            changes_first: status.changes_first,
            changes_end: status.changes_end,
            change_bytes: status.change_bytes + status.log_bytes,
            change_age_ms_max: status.change_age_ms_max,
            poisoned: status.poisoned,
            free_bytes: status.free_bytes,
            full: status.full,
        };
        let damage = damage_on_the_wire(self.storage.damage_log().status());
        StorageReport {
            storage,
            hints: self.storage.hint_targets(),
            damage,
            is_reclaiming: status.is_reclaiming,
            lacking: self.storage.lacking_logs(),
        }
    }

    /// Records any damage, and converts the error to the failure that the core sees.
    fn failure(&self, error: &Error) -> StorageFailure {
        failure(&self.storage.damage_log(), error)
    }
}

fn damage_on_the_wire(damage: DamageStatus) -> wire::DamageStatus {
    let place = |place: starling_storage::DamagedPlace| wire::DamagedPlace {
        file: place.file.into(),
        offset: place.offset,
        what: place.what.into(),
        found_by: match place.found_by {
            FoundBy::Start => wire::FoundBy::Start,
            FoundBy::Request => wire::FoundBy::Request,
            FoundBy::Work => wire::FoundBy::Work,
            FoundBy::Scrub => wire::FoundBy::Scrub,
        },
    };
    wire::DamageStatus {
        places: damage.places,
        latest: damage.latest.into_iter().map(place).collect(),
        scrub_rounds: damage.scrub.rounds,
        scrub_damaged: damage.scrub.damaged,
    }
}

impl Pending {
    fn is_open(&self) -> bool {
        self.answer.is_none() && self.writes > 0
    }

    /// Whether this request needs the batch's writes to be committed before the requests about logs
    /// are served. Answers about logs depend on copied events and on hints, and drafts and offers
    /// concern the writes that arrived just before them.
    fn needs_writes_first(&self) -> bool {
        match &self.request {
            StorageRequest::Apply { mode, .. } => *mode == Mode::Copy,
            StorageRequest::Hint { .. } => true,
            StorageRequest::Logs { requests, .. } => requests.iter().any(|request| {
                matches!(
                    request,
                    LogRequest::Draft { .. }
                        | LogRequest::DraftAndAccept { .. }
                        | LogRequest::Offer { .. }
                )
            }),
            _ => false,
        }
    }

    /// Whether the request has the direct writes of several clients.
    fn is_bundle(&self) -> bool {
        1 < self.writes
            && matches!(
                self.request,
                StorageRequest::Apply { mode: Mode::Direct | Mode::Again, .. }
            )
    }

    /// Whether the request adds data, which takes disk space for as long as it is kept.
    fn grows(&self) -> bool {
        matches!(self.request, StorageRequest::Apply { .. } | StorageRequest::Hint { .. })
    }

    fn settle(&mut self, outcomes: Vec<Outcome>) {
        assert_eq!(outcomes.len(), self.writes);
        self.answer = Some(match self.request {
            StorageRequest::Apply { .. } => StorageAnswer::Applied(outcomes),
            _ => StorageAnswer::Done,
        });
    }
}

impl Reader {
    /// Executes a request if that is possible without waiting for the disk or for another thread.
    pub fn try_execute(&self, request: &StorageRequest) -> Option<StorageAnswer> {
        // Do not clone the view: dropping its last clone closes files, which may block.
        read_cached(&*self.view.try_lock().ok()?, request)
    }

    /// The range of offsets that each of these logs has at this replica. Never waits for the disk.
    pub fn log_offsets(&self, logs: &[LogId]) -> Vec<std::ops::Range<u64>> {
        let view = lock(&self.view);
        logs.iter().map(|log| view.log_offsets(*log)).collect()
    }

    /// See [`View::obsolete_before`]. Never waits for the disk.
    pub fn obsolete_before(&self, keyspace: KeyspaceId) -> Stamp {
        lock(&self.view).obsolete_before(keyspace)
    }

    /// What these events of a log have replaced. Only the
    /// first ones are answered if the replaced values have more than `bytes_max` bytes.
    ///
    /// # Errors
    /// A version cannot be read.
    pub fn predecessors(
        &self,
        log: LogId,
        events: &[Successor],
        bytes_max: usize,
    ) -> Result<Vec<Predecessor>, StorageFailure> {
        let view = lock(&self.view).clone();
        find_predecessors(&view, log, events, bytes_max).map_err(|it| failure(&self.damage, &it))
    }

    /// Executes one request of the read lanes.
    pub fn execute(&self, request: StorageRequest) -> StorageAnswer {
        self.execute_by(request, None)
    }

    /// Like [`Self::execute`], but a page of keys or versions ends early once `deadline` has passed.
    pub fn execute_by(
        &self,
        request: StorageRequest,
        deadline: Option<&dyn Deadline>,
    ) -> StorageAnswer {
        let newest = || lock(&self.view).clone();
        let view = newest();
        let answer = work_of(&request).run(|| match request {
            StorageRequest::Range(query) => range::read(&query, &view, newest, deadline),
            StorageRequest::RangeAcross(query) => {
                range::read_across(&query, &view, newest, deadline)
            }
            request => read(&view, request, deadline),
        });
        answer.unwrap_or_else(|error| StorageAnswer::Failed(failure(&self.damage, &error)))
    }
}

/// Replaces the view that readers share, unless it is current.
fn publish_view(shared: &Mutex<View>, storage: &Storage) {
    let mut view = lock(shared);
    if !storage.is_current(&view) {
        *view = storage.view();
    }
}

/// Ignores poisoning, because a thread that panics leaves the view unchanged.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The number of writes in a request; 0 if it writes nothing.
fn count_writes(request: &StorageRequest) -> usize {
    match request {
        StorageRequest::Apply { events, .. } => events.len(),
        StorageRequest::Hint { targets, .. } => targets.len(),
        StorageRequest::HintsDelivered { .. } | StorageRequest::Meta { .. } => 1,
        _ => 0,
    }
}

/// Whether the commit of these requests must be synced at once.
fn sync_needed_by<'a>(requests: impl IntoIterator<Item = &'a StorageRequest>) -> Sync {
    let needs_sync = |request: &StorageRequest| match request {
        StorageRequest::Apply { sync, .. } | StorageRequest::Hint { sync, .. } => *sync,
        _ => false,
    };
    if requests.into_iter().any(needs_sync) { Sync::Now } else { Sync::Later }
}

/// Adds the writes of a request.
fn put_writes(request: &StorageRequest, writes: &mut Vec<Write>) {
    match request {
        StorageRequest::Apply { events, provenance, mode, .. } => {
            let provenance = *provenance;
            let mode = *mode;
            let apply = |event: &Event| Write::Apply { event: event.clone(), provenance, mode };
            writes.extend(events.iter().map(apply));
        }
        StorageRequest::Hint { targets, event, .. } => {
            let hint = |&target| Write::Hint { target, event: event.clone() };
            writes.extend(targets.iter().map(hint));
        }
        StorageRequest::HintsDelivered { target, up_to } => {
            writes.push(Write::HintsDone { target: *target, up_to: *up_to });
        }
        StorageRequest::Meta { name, value } => {
            writes.push(Write::Meta { name: name.clone(), value: value.clone() });
        }
        _ => {}
    }
}

/// Whether the error concerns the whole commit, not one write.
fn affects_whole_commit(error: &Error) -> bool {
    let is_known = matches!(
        error,
        Error::WriteFailed { .. } | Error::Poisoned | Error::Full { .. } | Error::Busy { .. }
    );
    is_known || error.is_out_of_files()
}

/// Converts an error to the failure that the core sees. The file name and the system's message are
/// only logged. Damage is logged as an error once, however many requests run into it.
fn failure(damage: &DamageLog, error: &Error) -> StorageFailure {
    if error.is_out_of_files() {
        return StorageFailure::OutOfFiles;
    }
    let is_new = damage.note_error(FoundBy::Request, error);
    match error {
        Error::Full { .. } | Error::HintsFull { .. } => StorageFailure::Full,
        Error::WriteFailed { .. } => {
            tracing::error!(target: LOG_TARGET, ?error, "storage takes no more writes until the node is restarted");
            StorageFailure::Poisoned
        }
        Error::Poisoned => StorageFailure::Poisoned,
        Error::Lacking => StorageFailure::Lacking,
        Error::Busy { .. } => StorageFailure::Busy,
        Error::TooLarge { .. } | Error::KeyEmpty | Error::Gap { .. } => StorageFailure::Invalid,
        _ => {
            if is_new {
                tracing::error!(target: LOG_TARGET, ?error, "storage could not serve a request");
            } else {
                tracing::debug!(target: LOG_TARGET, ?error, "storage could not serve a request");
            }
            StorageFailure::Damaged
        }
    }
}

#[cfg(test)]
mod tests;

fn hints_answer(target: NodeId, page: HintPage) -> StorageAnswer {
    let HintPage { hints, up_to, lost, held } = page;
    if lost > 0 {
        tracing::error!(target: LOG_TARGET, %target, up_to, lost, "damaged hints are passed over");
    }
    StorageAnswer::Hints { hints, up_to, held }
}
