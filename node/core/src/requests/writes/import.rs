//! Imports that keep their stamps: the old events are written as copies to all home replicas.
//!
//! The client sends a partition's events in stamp order, and sends the next batch only once every
//! replica has the previous one. So at any time each replica has a prefix of the events, and so
//! does every cut. As a result the log is in stamp order, and no event is marked hidden.
//!
//! Invariants:
//!
//! - Only a keyspace with an import in progress accepts old stamps. The imported events are older
//!   than the start of the import, so their stamps cannot collide with those of new writes.
//! - The whole batch is validated before any of it is sent. Repeating a batch changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Annotation, Event, KeyspaceId, Provenance};
use starling_wire::{Header, ImportRequest, Response, Row};

use super::Writes;
use crate::agreement::Agreement;
use crate::base::error::Refusal;
use crate::base::limits::PEER_EVENTS_MAX;
use crate::base::types::{Client, Instant};
use crate::keyspaces::{Change, Import, Keyspace};
use crate::peer::WriteOutcome;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::{Kernel, check_key, check_stored_key};
use crate::runtime::operations::Next;
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use crate::topology::format::Features;

/// A batch on its way to the home replicas.
#[derive(Debug)]
pub(crate) struct Batch {
    client: Client,
    import: Import,
    /// Empty once the events are sent.
    events: Vec<Event>,
    /// The memory that the events take, in bytes.
    size: usize,
    replicas: usize,
    /// The replicas that have not confirmed the batch yet.
    waiting: BTreeSet<NodeId>,
    deadline: Instant,
    failure: Option<Refusal>,
}

/// Handles one step of a client's import into `keyspace`.
pub(crate) fn handle(
    writes: &mut Writes,
    agreement: &mut Agreement,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    keyspace: &Keyspace,
    request: ImportRequest,
) -> Result<(), Refusal> {
    kernel.require(Features::has_imports)?;
    let name: String = keyspace.settings.name.0.clone();
    let id: KeyspaceId = keyspace.id;
    match request {
        ImportRequest::State => {
            let import = keyspace.import.map(Import::to_wire);
            kernel.answer(client, Response::Import { import, nodes: 1 });
            Ok(())
        }
        ImportRequest::Begin { .. } if keyspace.is_topic() => Err(Refusal::OutOfBounds(
            "a topic takes no events that keep their stamps: import them without",
        )),
        ImportRequest::Begin { source } => {
            check_reachable(kernel, kernel.cluster.peers())?;
            let change = Change::Import { name, id, source, ends: false };
            agreement.handle_change(kernel, client, header, change)
        }
        ImportRequest::End { source } => {
            let change = Change::Import { name, id, source, ends: true };
            agreement.handle_change(kernel, client, header, change)
        }
        ImportRequest::Events { source, events } => {
            let import = keyspace.import.filter(|it| it.source == source && it.ended.is_none());
            let import = import.ok_or(Refusal::NotImporting)?;
            let events = checked(kernel, keyspace, import, events.0)?;
            let homes = kernel.cluster.homes(keyspace, events[0].partition);
            if homes.iter().next().is_none() {
                return Err(Refusal::Unavailable {
                    reachable: 0,
                    needed: 1,
                    replicas: homes.replicas(),
                });
            }
            kernel.check_ring()?;
            check_reachable(kernel, homes.iter())?;
            kernel.check_disk()?;
            let size = events.iter().map(Event::data_size).sum();
            if !writes.has_room(kernel, size) {
                return Err(kernel.overloaded());
            }
            let client = kernel.admit(client)?;
            writes.bytes += size;
            let waiting: BTreeSet<NodeId> = homes.iter().collect();
            let deadline = kernel.deadline(header);
            let replicas = waiting.len();
            let batch =
                Batch { client, import, events, size, replicas, waiting, deadline, failure: None };
            writes.imports.launch(batch);
            Ok(())
        }
    }
}

/// Checks that all these nodes are reachable.
pub(crate) fn check_reachable(
    kernel: &Kernel,
    mut nodes: impl Iterator<Item = NodeId>,
) -> Result<(), Refusal> {
    let away = nodes.find(|&node| !kernel.membership.is_reachable(node));
    away.map_or(Ok(()), |node| Err(Refusal::ImportNeeds(node)))
}

/// Validates the rows of a batch, and returns their events. There is at least one.
fn checked(
    kernel: &Kernel,
    keyspace: &Keyspace,
    import: Import,
    rows: Vec<Row>,
) -> Result<Vec<Event>, Refusal> {
    if rows.is_empty() || PEER_EVENTS_MAX < rows.len() {
        return Err(Refusal::OutOfBounds("a batch of an import has 1 to 16,384 events"));
    }
    let mut events: Vec<Event> = Vec::with_capacity(rows.len());
    for mut row in rows {
        row.version.attributes.0 = checked_attributes(keyspace, &row.version.attributes.0)?;
        let mut event = old_event(kernel, keyspace, import.began, row)?;
        keyspace.check_values(&event)?;
        super::deadlines::set_by_stamp(kernel, keyspace, &mut event)?;
        if events
            .last()
            .is_some_and(|it| it.partition != event.partition || event.stamp <= it.stamp)
        {
            return Err(Refusal::Malformed("a batch has events of one partition, in stamp order"));
        }
        events.push(event);
    }
    Ok(events)
}

/// The attributes of an imported event. Its annotation may have a revision and nothing else, and only
/// a keyspace that counts revisions keeps the revision.
fn checked_attributes(keyspace: &Keyspace, attributes: &Bytes) -> Result<Bytes, Refusal> {
    let plain = Annotation::strip(attributes);
    super::check_attributes(&plain)?;
    let annotation = Annotation::of(attributes);
    if annotation != (Annotation { revision: annotation.revision, ..Annotation::default() }) {
        return Err(Refusal::Malformed("the annotation of an imported event has only a revision"));
    }
    Ok(if keyspace.settings.is_ordered() { attributes.clone() } else { plain })
}

/// Converts a row to an event that keeps the row's stamp, which must be `before` this time.
pub(crate) fn old_event(
    kernel: &Kernel,
    keyspace: &Keyspace,
    before: HybridTime,
    Row { key, version }: Row,
) -> Result<Event, Refusal> {
    // A backup has the locks of its time.
    if keyspace.is_restoring() { check_stored_key(&key) } else { check_key(&key) }?;
    super::check_payload(kernel, version.payload.len())?;
    let stamp: Stamp = version.stamp.0;
    // Storage reserves the stamps of the first millisecond for its own marks.
    if stamp.time.physical_ms() == 0 || before <= stamp.time {
        return Err(Refusal::OutOfBounds(
            "an imported event must be stamped after 1970 and before the import began",
        ));
    }
    Ok(Event {
        partition: kernel.cluster.partitioning(keyspace).ring_partition_of(&key),
        keyspace: keyspace.id,
        key: key.0,
        stamp,
        request: version.request,
        repeated: false,
        action: version.action,
        attributes: version.attributes.0,
        payload: version.payload.0,
    })
}

impl Work for Batch {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Reply::Outcomes(outcomes) = replied.reply else { return Err(Mismatch) };
        self.handle_outcomes(replied.from, &outcomes);
        Ok(())
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event != PeerEvent::Reachable && self.waiting.contains(&node);
        if is_lost {
            self.failure = Some(Refusal::Lost { acks: self.acks(), needed: self.replicas });
        }
        is_lost
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.failure = Some(Refusal::Lost { acks: 0, needed: self.replicas });
        true
    }
}

impl Batch {
    /// A replica has answered.
    fn handle_outcomes(&mut self, from: NodeId, outcomes: &[WriteOutcome]) {
        let refused = outcomes.iter().copied().find(|outcome| !outcome.is_taken());
        match refused.or(outcomes.is_empty().then_some(WriteOutcome::Skewed)) {
            None => _ = self.waiting.remove(&from),
            Some(outcome) => {
                let acks = self.acks();
                let needed = self.replicas;
                self.failure = Some(Refusal::Failed { acks, needed, outcome });
            }
        }
    }

    fn acks(&self) -> usize {
        self.replicas - self.waiting.len()
    }
}

pub(super) fn drive(
    writes: &mut Writes,
    context: &mut OperationContext<'_>,
    batch: &mut Batch,
) -> Next {
    let events = std::mem::take(&mut batch.events);
    if !events.is_empty() {
        for &to in &batch.waiting {
            context.ask_copy(to, 0, events.clone(), Provenance::Transfer);
        }
    }
    let kernel = &mut *context.kernel;
    if batch.waiting.is_empty() {
        let nodes = u32::try_from(batch.replicas).expect("a key has at most 16 home replicas");
        kernel
            .answer(batch.client, Response::Import { import: Some(batch.import.to_wire()), nodes });
    } else if let Some(failure) = batch.failure.take() {
        kernel.refuse(batch.client, failure);
    } else if batch.deadline <= kernel.now.mono {
        kernel
            .refuse(batch.client, Refusal::Timeout { acks: batch.acks(), needed: batch.replicas });
    } else {
        return Next::Wait(Some(batch.deadline));
    }
    writes.bytes -= batch.size;
    Next::Done
}
