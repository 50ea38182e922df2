//! [`Errand`]: carries out any client request about a queue, except a request for jobs.
//!
//! Most errands first read the queue's *record*, which holds its id and settings. They then write
//! that record, read *dead letters* (the records of permanently failed jobs), or send requests to
//! the nodes that serve the queue's partitions. Records and dead letters are stored in an internal
//! keyspace, the *state table*.
//!
//! Invariants:
//!
//! - A request that is invalid in any part is refused before any part is carried out.
//! - The settings of a queue change only by a conditional write, and only within the time limit
//!   that the client has set for its attempt.
//! - A queue is reported as created only after each partition has stored its starting offset.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::KeyspaceId;
use starling_wire::codec::{List, Text};
use starling_wire::{
    Condition, Cursor, ErrorCode, Header, JobReceipt, QueueGaps, QueueProgress, QueueRequest,
    QueueResponse, QueueSetting, QueueSettings, Request, Response, Row, Verdict, Version,
    WireError,
};

use super::calls::Calls;
use super::dead_letters::{FoundLetters, LetterPage};
use super::records::{self, QueueRecord};
use super::{Asker as TableAsker, Link, cleanup, server_of};
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::consumers::state_table::{self, StateTable};
use crate::keyspaces::Keyspace;
use crate::peer::{QueueAnswer, QueueAsk, QueueName};
use crate::runtime::asker::Asker;
use crate::runtime::flights::{Next, Purpose};
use crate::runtime::kernel::Kernel;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// The number of queues that are read in one page when queues are listed.
const LIST_ROWS: u32 = 1000;

/// What an errand is waiting for.
#[derive(Debug)]
enum Stage {
    New,
    /// Waiting for the queue's record, or for a page of the list of queues.
    Reading,
    /// Waiting for the keyspace of the state table to be created or looked up.
    Preparing,
    /// Waiting for this record to be written. `None` means that the queue is being deleted.
    Writing(Option<QueueRecord>),
    /// Waiting for a page of dead letters.
    Listing,
    /// Waiting for the error messages of this page of dead letters, which are stored separately.
    ReadingErrors(LetterPage),
    /// Waiting for the dead letters that the request names. Holds the number of outstanding reads.
    Finding(usize),
    /// Waiting for responses from the nodes that serve the partitions.
    Calling,
    Done,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Errand {
    /// The client to respond to. `None` once the response has been sent.
    client: Option<Client>,
    header: Header,
    deadline: Instant,
    queue: QueueName,
    request: QueueRequest,
    stage: Stage,
    record: Option<QueueRecord>,
    listed: Vec<(Text, Text)>,
    found: FoundLetters,
    calls: Calls,
    /// The responses from the state table that have not been handled yet.
    pub(super) inbox: VecDeque<Response>,
}

/// The connections that a queue request uses.
struct Means<'a, 'b> {
    asker: &'a mut Asker<'b>,
    link: &'a mut Link,
    table: &'a mut StateTable<TableAsker>,
}

impl Means<'_, '_> {
    fn ask(&mut self, request: Request) {
        self.table.ask(TableAsker::Errand(self.asker.id), request);
    }
}

impl Errand {
    /// Creates an errand for a validated request. If the request lists or counts queues,
    /// `queue.name` holds the name of the keyspace instead, and an empty name means all keyspaces.
    pub(super) fn new(
        kernel: &Kernel,
        client: Client,
        header: Header,
        queue: QueueName,
        request: QueueRequest,
    ) -> Self {
        Self {
            client: Some(client),
            header,
            deadline: kernel.deadline(&header),
            queue,
            request,
            stage: Stage::New,
            record: None,
            listed: Vec::new(),
            found: FoundLetters::default(),
            calls: Calls::default(),
            inbox: VecDeque::new(),
        }
    }

    pub(super) fn drive(
        &mut self,
        asker: &mut Asker<'_>,
        link: &mut Link,
        table: &mut StateTable<TableAsker>,
    ) -> Next {
        let mut means = Means { asker, link, table };
        let next = self.proceed(&mut means).unwrap_or_else(|error| {
            self.finish(means.asker.kernel, Response::Error(error));
            None
        });
        let kernel = &mut *means.asker.kernel;
        if self.client.is_some() && self.deadline <= kernel.now.mono {
            let error = self.timeout();
            self.finish(kernel, Response::Error(error));
        }
        let deadline = self.client.map(|_| next.map_or(self.deadline, |at| at.min(self.deadline)));
        Next::new(matches!(self.stage, Stage::Done), deadline)
    }

    fn timeout(&mut self) -> WireError {
        let is_read = matches!(
            self.request,
            QueueRequest::Describe
                | QueueRequest::List
                | QueueRequest::Count
                | QueueRequest::DeadLetters { .. }
        );
        let cause = self.calls.failure.take().map(|error| format!(": {error}")).unwrap_or_default();
        let code = if is_read { ErrorCode::ReadTimeout } else { ErrorCode::Timeout };
        WireError::new(code, format!("the replicas of the queue did not answer in time{cause}"))
    }

    fn finish(&mut self, kernel: &mut Kernel, response: Response) {
        self.stage = Stage::Done;
        if let Some(client) = self.client.take() {
            kernel.answer(client, response);
        }
    }

    fn answer(&mut self, means: &mut Means<'_, '_>, response: QueueResponse) {
        self.finish(means.asker.kernel, Response::Queue(response));
    }

    /// Makes as much progress as possible. Returns when the requests to the partitions' servers
    /// must be sent again, if any are unanswered.
    fn proceed(&mut self, means: &mut Means<'_, '_>) -> Result<Option<Instant>, WireError> {
        if matches!(self.stage, Stage::New) {
            if let QueueRequest::Settle(verdicts) = &self.request {
                self.calls = Calls::new(by_partition(verdicts));
                self.stage = Stage::Calling;
            } else {
                self.read(means, None);
            }
        }
        while let Some(response) = self.inbox.pop_front() {
            self.handle(means, response)?;
        }
        if !matches!(self.stage, Stage::Calling) {
            return Ok(None);
        }
        let keyspace = means.asker.kernel.keyspace_with(KeyspaceId(self.queue.keyspace))?;
        let again_at = self.calls.send(means.asker, means.link, &keyspace, &self.queue);
        if again_at.is_none() {
            let response = self.conclude(means)?;
            self.answer(means, response);
        }
        Ok(again_at)
    }

    fn read(&mut self, means: &mut Means<'_, '_>, after: Option<&[u8]>) {
        self.stage = Stage::Reading;
        if self.request.is_about_all() {
            let prefix = records::queues_prefix(
                Some(self.queue.keyspace).filter(|_| !self.queue.name.is_empty()),
            );
            means.ask(state_table::range(&prefix, after, LIST_ROWS));
        } else {
            means.ask(state_table::get(records::queue_key(&self.queue)));
        }
    }

    /// Handles a response from the state table.
    fn handle(&mut self, means: &mut Means<'_, '_>, response: Response) -> Result<(), WireError> {
        let is_create = matches!(self.request, QueueRequest::Create(_));
        let is_unknown = |error: &WireError| error.code == ErrorCode::KeyspaceUnknown;
        match (&mut self.stage, response) {
            (Stage::Done, _) => {}
            (Stage::Reading, Response::Error(error)) if is_unknown(&error) => {
                means.ask(if is_create { state_table::create() } else { state_table::find() });
                self.stage = Stage::Preparing;
            }
            (Stage::Preparing, Response::Error(error)) if is_unknown(&error) => {
                if self.request.is_about_all() {
                    self.answer_list(means);
                } else {
                    self.answer(means, QueueResponse::Missing);
                }
            }
            (_, Response::Error(error)) => return Err(error),
            (Stage::Preparing, _) | (Stage::Writing(_), Response::Conflict { .. }) => {
                self.read(means, None);
            }
            (Stage::Reading, Response::Value { version }) => self.handle_record(means, version)?,
            (Stage::Reading, Response::Page { rows, cursor }) => {
                self.handle_queues(means, &rows, cursor);
            }
            (&mut Stage::Writing(record), _) => self.handle_written(means, record)?,
            (Stage::Listing, Response::Page { rows, cursor }) => {
                let queue = (self.queue.keyspace, self.record.map_or(0, |record| record.id));
                let mut page = LetterPage::new(queue, &rows, cursor);
                if let Some(request) = page.first_errors() {
                    means.ask(request);
                    self.stage = Stage::ReadingErrors(page);
                } else {
                    self.answer(means, page.take_response());
                }
            }
            (Stage::ReadingErrors(page), Response::Page { rows, cursor }) => {
                if let Some(request) = page.handle_errors(&rows, cursor) {
                    means.ask(request);
                } else {
                    let response = page.take_response();
                    self.answer(means, response);
                }
            }
            (Stage::Finding(open), Response::Value { version }) => {
                *open -= 1;
                if let Some(record) = version {
                    self.found.add(&record);
                }
                if *open == 0 {
                    self.remove_letters();
                }
            }
            _ => {
                return Err(Refusal::Malformed("the stored state gave an unexpected answer").into());
            }
        }
        Ok(())
    }

    fn handle_queues(&mut self, means: &mut Means<'_, '_>, rows: &[Row], cursor: Option<Cursor>) {
        let keyspaces = &means.asker.kernel.keyspaces;
        self.listed.extend(rows.iter().filter_map(|row| {
            let queue = records::queue_of(&row.key)?;
            Some((
                keyspaces.get_live(KeyspaceId(queue.keyspace))?.settings.name.clone(),
                queue.name,
            ))
        }));
        if let Some(after) = cursor.and_then(|it| it.after) {
            return self.read(means, Some(&after));
        }
        self.answer_list(means);
    }

    fn answer_list(&mut self, means: &mut Means<'_, '_>) {
        let mut listed = std::mem::take(&mut self.listed);
        listed.sort_unstable();
        let response = match self.request {
            QueueRequest::Count => {
                QueueResponse::Changed(listed.len().try_into().unwrap_or(u32::MAX))
            }
            _ => QueueResponse::Queues(listed.into()),
        };
        self.answer(means, response);
    }

    fn handle_record(
        &mut self,
        means: &mut Means<'_, '_>,
        version: Option<Version>,
    ) -> Result<(), WireError> {
        let keyspace = means.asker.kernel.keyspace_with(KeyspaceId(self.queue.keyspace))?;
        let Some(version) = version else {
            let QueueRequest::Create(changes) = &self.request else {
                self.answer(means, QueueResponse::Missing);
                return Ok(());
            };
            let settings = QueueSettings::default().with(changes);
            let id = means.table.draw_id().hash();
            let record = QueueRecord { id, first_partitions: keyspace.partitions(), settings };
            self.write(means, Some(record), None);
            return Ok(());
        };
        let undecodable = Refusal::Malformed("the stored settings of the queue cannot be decoded");
        let record = QueueRecord::decode(&version.payload).ok_or(undecodable)?;
        self.record = Some(record);
        let dead_key = |place| records::dead_key(keyspace.id.0, record.id, place);
        match &self.request {
            QueueRequest::Create(wanted) => {
                check_same(&self.queue, record.settings, wanted)?;
                self.describe(&keyspace);
            }
            QueueRequest::Alter(changes) => {
                let settings = altered(record.settings, changes)?;
                self.write(means, Some(QueueRecord { settings, ..record }), Some(version.stamp.0));
            }
            QueueRequest::Drop => self.write(means, None, Some(version.stamp.0)),
            QueueRequest::DeadLetters { after, limit } => {
                let prefix = records::dead_prefix(keyspace.id.0, record.id);
                means.ask(state_table::range(&prefix, after.map(dead_key).as_deref(), *limit));
                self.stage = Stage::Listing;
            }
            QueueRequest::RetryDead(places)
            | QueueRequest::ReviveDead(places)
            | QueueRequest::DropDead(places) => {
                places.iter().for_each(|place| means.ask(state_table::get(dead_key(*place))));
                self.stage = Stage::Finding(places.len());
                if places.is_empty() {
                    self.remove_letters();
                }
            }
            &QueueRequest::Rewind { to_ms } => {
                let id = self.header.request.hash().max(1);
                let ask = |partition| (partition, QueueAsk::Rewind { partition, to_ms, id });
                self.calls = Calls::new((0..keyspace.partitions()).map(ask));
                self.stage = Stage::Calling;
            }
            _ => self.describe(&keyspace),
        }
        Ok(())
    }

    /// Writes the queue's record, or deletes it if `record` is `None`. The write succeeds only if
    /// the stored record still has the version stamp `known`, or is still absent if that is `None`.
    fn write(
        &mut self,
        means: &mut Means<'_, '_>,
        record: Option<QueueRecord>,
        known: Option<Stamp>,
    ) {
        let condition = known.map_or(Condition::Absent, |stamp| Condition::Version(stamp.into()));
        let value = record.as_ref().map(QueueRecord::encode);
        let write = state_table::write(
            records::queue_key(&self.queue),
            value,
            Bytes::new(),
            Some(condition),
        );
        means.table.ask_within(&self.header, TableAsker::Errand(means.asker.id), write);
        self.stage = Stage::Writing(record);
    }

    fn handle_written(
        &mut self,
        means: &mut Means<'_, '_>,
        record: Option<QueueRecord>,
    ) -> Result<(), WireError> {
        let kernel = &mut *means.asker.kernel;
        let keyspace = kernel.keyspace_with(KeyspaceId(self.queue.keyspace))?;
        let before = std::mem::replace(&mut self.record, record);
        if matches!(self.request, QueueRequest::Create(_)) {
            self.describe(&keyspace);
            return Ok(());
        }
        // Servers read the settings before they hand out jobs, so this message may be lost. It only
        // lets workers that are already waiting notice the change sooner.
        let nodes = (0..keyspace.partitions()).filter_map(|it| server_of(kernel, &keyspace, it));
        for node in nodes.collect::<std::collections::BTreeSet<NodeId>>() {
            means.link.send(kernel, node, 0, &self.queue, QueueAsk::Reload);
        }
        if let Some(record) = record {
            self.answer(means, QueueResponse::Settings(record.settings.to_list().into()));
        } else if let Some(QueueRecord { id, .. }) = before {
            self.answer(means, QueueResponse::Changed(1));
            cleanup::begin(means.table, records::dead_prefix(keyspace.id.0, id));
            cleanup::begin(means.table, records::errors_prefix(keyspace.id.0, id));
            cleanup::begin(means.table, records::jobs_prefix(keyspace.id.0, id));
        }
        Ok(())
    }

    fn describe(&mut self, keyspace: &Keyspace) {
        self.calls = Calls::new((0..keyspace.partitions()).map(|it| (it, QueueAsk::Describe(it))));
        self.stage = Stage::Calling;
    }

    fn remove_letters(&mut self) {
        self.calls = Calls::new(self.found.asks(&self.request));
        self.stage = Stage::Calling;
    }

    /// Deletes the separately stored error messages of the dead letters that were removed.
    fn delete_errors(&self, means: &mut Means<'_, '_>, outcomes: &[bool]) {
        let has_errors = means.asker.kernel.features().has_extended_queues();
        let Some(record) = self.record.filter(|_| has_errors) else { return };
        for (letter, _) in self.found.letters().zip(outcomes).filter(|(_, is_removed)| **is_removed)
        {
            cleanup::delete(
                means.table,
                records::error_key(self.queue.keyspace, record.id, letter),
            );
        }
    }

    /// Combines the responses of all partitions' servers into the response for the client.
    fn conclude(&mut self, means: &mut Means<'_, '_>) -> Result<QueueResponse, WireError> {
        let mut outcomes = Vec::new();
        let mut partitions = Vec::new();
        for answer in self.calls.take_answers() {
            match answer {
                QueueAnswer::Settled(some) => outcomes.extend(some.0),
                QueueAnswer::Progress(progress) => {
                    partitions.push((progress, QueueGaps::default()));
                }
                QueueAnswer::ProgressWithGaps(progress, gaps) => partitions.push((progress, gaps)),
                QueueAnswer::Refused(error) => return Err(error),
                _ => return Ok(QueueResponse::Missing),
            }
        }
        self.delete_errors(means, &outcomes);
        let settings = self.record.map(|it| it.settings.to_list()).unwrap_or_default().into();
        Ok(match &self.request {
            QueueRequest::Create(_) => QueueResponse::Settings(settings),
            QueueRequest::Describe => described(settings, partitions),
            QueueRequest::Settle(verdicts) => {
                // The outcomes are grouped by partition. Restore the order of the client's request.
                let mut order: Vec<usize> = (0..verdicts.len()).collect();
                order.sort_by_key(|&index| verdicts[index].0.partition);
                let mut in_order = vec![false; verdicts.len()];
                order
                    .into_iter()
                    .zip(outcomes)
                    .for_each(|(index, outcome)| in_order[index] = outcome);
                QueueResponse::Settled(in_order.into())
            }
            _ => QueueResponse::Changed(outcomes.into_iter().map(u32::from).sum()),
        })
    }
}

fn described(
    settings: List<QueueSetting>,
    partitions: Vec<(QueueProgress, QueueGaps)>,
) -> QueueResponse {
    let (partitions, gaps): (Vec<_>, Vec<_>) = partitions.into_iter().unzip();
    let partitions = partitions.into();
    if gaps.iter().all(|gaps| *gaps == QueueGaps::default()) {
        QueueResponse::Described { settings, partitions }
    } else {
        QueueResponse::DescribedWithGaps { settings, partitions, gaps: gaps.into() }
    }
}

fn by_partition(
    verdicts: &[(JobReceipt, Verdict)],
) -> impl Iterator<Item = (u32, QueueAsk)> + use<> {
    let mut parts: BTreeMap<u32, Vec<_>> = BTreeMap::new();
    for verdict in verdicts {
        parts.entry(verdict.0.partition).or_default().push(verdict.clone());
    }
    parts.into_iter().map(|(partition, verdicts)| (partition, QueueAsk::Settle(verdicts.into())))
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

impl Work for Errand {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Purpose::Queue(index) = replied.purpose else { return Err(Mismatch) };
        let answer = match replied.reply {
            Reply::Queue(answer) => answer,
            Reply::Unsent => QueueAnswer::Refused(Refusal::NotAsked.into()),
            _ => return Err(Mismatch),
        };
        self.calls.handle_answer(kernel.now.mono, index, answer);
        Ok(())
    }

    fn handle_peer(&mut self, _: Instant, _: NodeId, _: PeerEvent) -> bool {
        matches!(self.stage, Stage::Calling)
    }

    fn handle_ailing(&mut self, _: &Kernel, _: NodeId) -> bool {
        matches!(self.stage, Stage::Calling)
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.calls.restart();
        true
    }
}
