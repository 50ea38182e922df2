//! [`Plan`]: a client's transaction, validated and divided among its logs.
//!
//! A *step* is the transaction's operation on one key, with an optional condition. Each partition
//! has a *log* that orders its writes, and a *part* is the steps that belong to one log. The
//! *status* is the record that stores the transaction's decision. Data format 5 is the older
//! storage format, which release 0.5 uses.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_event::{
    LOCKED_KEY_SIZE_MAX, TRANSACTION_EVENTS_HEADER, TRANSACTION_HEADER, is_transaction_header,
};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, Event, Expected, LogId, Operation,
    RequestId, Step,
};
use starling_wire::codec::{self, Blob};
use starling_wire::{
    Header, NewEvent, Rejected, RejectionReason, Response, StepCondition, StepOperation,
    StepOutcome, StepRefusal, TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX, TransactionStep,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128_with_seed};

use crate::base::error::Refusal;
use crate::base::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::keyspaces::{Keyspace, is_internal};
use crate::requests::writes::{check_attributes, check_payload, deadlines, update};
use crate::runtime::kernel::{Kernel, check_key};
use crate::topology::format::Features;

/// A valid transaction.
#[derive(Debug)]
pub(super) struct Plan {
    /// The id of the transaction's status. It is derived from the request id, the keys and the ids
    /// of their keyspaces. So it cannot collide with another user's status, or one for a later
    /// keyspace.
    pub(super) status: RequestId,
    /// The transaction id that the events carry in a header. In data format 5, it is also the id of
    /// the status.
    pub(super) label: RequestId,
    /// Whether the transaction follows the rules of data format 6 rather than those of format 5.
    pub(super) is_format_6: bool,
    /// A hash of the steps that does not depend on their order.
    pub(super) digest: u64,
    /// The steps grouped by log, sorted by the id of the log.
    pub(super) parts: Vec<Part>,
    /// The number of steps.
    pub(super) count: usize,
    /// The total size of the keys, attributes and payloads, in bytes.
    pub(super) size: usize,
    pub(super) only_reads: bool,
}

/// The steps of one log.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) log: LogId,
    /// When the log's keyspace was created.
    pub(super) created: Stamp,
    pub(super) steps: Vec<Step>,
    /// The index of each step in the client's request.
    pub(super) places: Vec<usize>,
    /// The refusals of the steps that their keyspace does not allow, by their indexes in the client's
    /// request. Such a step writes nothing: the transaction is refused, unless an earlier attempt of it
    /// has committed.
    objections: BTreeMap<usize, Refusal>,
}

/// The step that caused a transaction to be refused, and why. `step` is its index in the client's
/// request.
#[derive(Clone, Debug)]
pub(super) struct RefusedStep {
    pub(super) step: usize,
    pub(super) reason: StepRefusal,
    /// The value of the step's key, if it has one and its log has told it.
    pub(super) found: Option<Box<starling_wire::Version>>,
    /// Set if the step had a condition that never holds: the refusal that this stood for.
    objection: Option<Box<Refusal>>,
}

impl RefusedStep {
    pub(super) fn new(step: usize, reason: StepRefusal) -> Self {
        Self { step, reason, found: None, objection: None }
    }
}

impl From<RefusedStep> for Response {
    fn from(refused: RefusedStep) -> Self {
        let step = u8::try_from(refused.step).expect("a transaction has at most 100 steps");
        match (refused.reason, refused.found) {
            _ if let Some(objection) = refused.objection => {
                Self::Error(Refusal::InStep(refused.step, objection).into())
            }
            // Clients get the same error as for a step that puts such a value.
            (StepRefusal::Unfit(violation), _) => Self::Error(
                Refusal::InStep(refused.step, Box::new(Refusal::Unfit(violation))).into(),
            ),
            (reason, Some(found)) => Self::TransactionRefusedFor { step, reason, found },
            (reason, None) => Self::TransactionRefused { step, reason },
        }
    }
}

impl Plan {
    pub(super) fn check(
        kernel: &Kernel,
        header: &Header,
        steps: &[TransactionStep],
        label: RequestId,
    ) -> Result<Self, Refusal> {
        check_request(header, steps)?;
        kernel.require(Features::has_transactions)?;
        let is_format_6 = kernel.features().has_lock_holders();
        let id = if is_format_6 { header.request } else { label };
        let events = steps.iter().map(TransactionStep::events).sum();
        let mut parts = BTreeMap::new();
        let mut keys = BTreeSet::new();
        let mut digest = 0_u64;
        let mut key_hashes = 0_u128;
        for (place, asked) in steps.iter().enumerate() {
            let in_step = |refusal| Refusal::InStep(place, Box::new(refusal));
            let keyspace = kernel.keyspace(&asked.keyspace).map_err(in_step)?;
            check_keyspace(&keyspace).map_err(in_step)?;
            if !keys.insert((keyspace.id, &asked.key[..])) {
                let rule = "an earlier step has the same key: a transaction names each key once";
                return Err(in_step(Refusal::OutOfBounds(rule)));
            }
            let partition = kernel.cluster.partitioning(&keyspace).ring_partition_of(&asked.key);
            let log = LogId { keyspace: keyspace.id, partition };
            let maker = EventMaker { kernel, keyspace: &keyspace, log, id, label, events };
            let mut step = maker.step(asked).map_err(in_step)?;
            let objection = match events {
                0 => None,
                _ => check_in_keyspace(kernel, &keyspace, header, &mut step).map_err(in_step)?,
            };
            let of_step = if is_format_6 {
                digest_of(asked, &step)
            } else {
                digest_in_format_5(asked, &step)
            };
            digest = digest.wrapping_add(of_step);
            let is_by_name = mutation::is(Mutation::StatusOutlivesKeyspace);
            let owner = if is_by_name { xxh3_64(asked.keyspace.as_bytes()) } else { keyspace.id.0 };
            key_hashes = key_hashes.wrapping_add(xxh3_128_with_seed(&asked.key, owner));
            let created = keyspace.created;
            let new = || Part {
                log,
                created,
                steps: Vec::new(),
                places: Vec::new(),
                objections: BTreeMap::new(),
            };
            let part = parts.entry(log).or_insert_with(new);
            part.steps.push(step);
            part.places.push(place);
            part.objections.extend(objection.map(|it| (place, it)));
        }
        let parts = parts.into_values().collect();
        Ok(Self {
            status: if is_format_6 { status_id(id, key_hashes) } else { id },
            label,
            is_format_6,
            digest,
            parts,
            count: steps.len(),
            size: steps.iter().map(TransactionStep::size).sum(),
            only_reads: events == 0,
        })
    }

    /// Iterates over all steps, each with its log and its index in the client's request.
    pub(super) fn steps(&self) -> impl Iterator<Item = (LogId, &Step, usize)> {
        self.parts.iter().flat_map(|part| {
            part.steps.iter().zip(&part.places).map(|(step, place)| (part.log, step, *place))
        })
    }

    /// The index in the client's request of the step with this keyspace and key.
    pub(super) fn place_of(&self, keyspace: u64, key: &Blob) -> Option<usize> {
        let mut steps = self.steps();
        steps
            .find(|(log, step, _)| log.keyspace.0 == keyspace && step.key == key.0)
            .map(|(.., place)| place)
    }

    /// Puts the outcomes of all parts into the order of the client's request. If their total size
    /// exceeds the limit, returns the step at which it does as the error.
    pub(super) fn in_order(
        &self,
        by_part: Vec<Vec<StepOutcome>>,
    ) -> Result<Vec<StepOutcome>, RefusedStep> {
        let mut outcomes = vec![StepOutcome::NotKept; self.count];
        for (part, of_part) in self.parts.iter().zip(by_part) {
            for (place, outcome) in part.places.iter().zip(of_part) {
                outcomes[*place] = outcome;
            }
        }
        let mut size = 0;
        for (step, outcome) in outcomes.iter().enumerate() {
            size += outcome.size();
            if TRANSACTION_BYTES_MAX < size {
                let reason = StepRefusal::Rejected(Rejected::from(RejectionReason::TooLarge));
                return Err(RefusedStep::new(step, reason));
            }
        }
        Ok(outcomes)
    }
}

impl Part {
    /// Whether any step of this part writes.
    pub(super) fn writes(&self) -> bool {
        self.steps.iter().any(|step| !step.operation.events().is_empty())
    }

    /// Attributes a refusal to the step with the index `place` within this part.
    pub(super) fn refused_step(
        &self,
        place: u8,
        reason: StepRefusal,
        found: Option<Box<starling_wire::Version>>,
    ) -> RefusedStep {
        let step = self.places.get(usize::from(place)).copied().unwrap_or(self.places[0]);
        let objection = self.objections.get(&step).cloned().map(Box::new);
        RefusedStep { step, reason, found, objection }
    }
}

/// Builds the response for a transaction that has committed.
///
/// Values that would exceed the size limit are left out. That can happen in a retry, which may read
/// other keys than the first attempt did.
pub(super) fn response_of(mut steps: Vec<StepOutcome>) -> Response {
    let mut size = 0;
    for outcome in &mut steps {
        if TRANSACTION_BYTES_MAX < size + outcome.size() {
            *outcome = StepOutcome::NotKept;
        }
        size += outcome.size();
    }
    Response::Transacted { steps: steps.into() }
}

fn check_request(header: &Header, steps: &[TransactionStep]) -> Result<(), Refusal> {
    let events: usize = steps.iter().map(TransactionStep::events).sum();
    let size: usize = steps.iter().map(TransactionStep::size).sum();
    if !(1..=TRANSACTION_STEPS_MAX).contains(&steps.len()) || APPEND_EVENTS_MAX < events {
        return Err(Refusal::OutOfBounds(
            "a transaction has 1 to 100 steps, and writes at most 1,024 events",
        ));
    }
    if TRANSACTION_BYTES_MAX < size {
        return Err(Refusal::OutOfBounds(
            "a transaction has at most 1 MiB, with its keys and headers: split it",
        ));
    }
    if !header.request.is_named() {
        return Err(Refusal::Malformed("a transaction needs a request id whose client is not 0"));
    }
    Ok(())
}

fn check_keyspace(keyspace: &Keyspace) -> Result<(), Refusal> {
    let name = &keyspace.settings.name.0;
    if is_internal(name) || keyspace.is_topic() {
        return Err(Refusal::OutOfBounds(
            "topics and the cluster's own keyspaces take no transactions: use an ordered keyspace (starling keyspace create --ordered)",
        ));
    }
    if !keyspace.settings.is_ordered() {
        return Err(Refusal::NotOrdered { name: name.clone() });
    }
    if keyspace.may_have_plain_writes() {
        return Err(Refusal::Sealing);
    }
    if keyspace.is_importing() {
        return Err(Refusal::OutOfBounds(
            "an import that keeps stamps is filling the keyspace: finish that first",
        ));
    }
    Ok(())
}

/// Checks a step of a transaction that writes against the schema and the access of its keyspace. In a
/// repeated transaction, a step that fails gets a condition that never holds, and the result is its
/// refusal.
fn check_in_keyspace(
    kernel: &Kernel,
    keyspace: &Keyspace,
    header: &Header,
    step: &mut Step,
) -> Result<Option<Refusal>, Refusal> {
    let values = if let Operation::Write(events) = &step.operation { &events[..] } else { &[] };
    let objection = kernel.keyspaces.check_write(keyspace, values, header.attempt > 0)?;
    if objection.is_some() {
        step.expected = Expected::Never;
    }
    Ok(objection)
}

/// Derives the id of a status from the request id and the sum of the hashes of the request's keys.
/// DO NOT CHANGE: a retry may reach a node of another release, which must derive the same id.
fn status_id(request: RequestId, key_hashes: u128) -> RequestId {
    let mut bytes = key_hashes.to_le_bytes().to_vec();
    codec::encode(&request, &mut bytes);
    RequestId { client: xxh3_64(&bytes).max(1), sequence: xxh3_64_with_seed(&bytes, 1) }
}

/// A hash of what a step writes. Conditions are left out, because the stored events by which a
/// retry is recognized do not record them.
fn digest_of(asked: &TransactionStep, step: &Step) -> u64 {
    let head = xxh3_64_with_seed(&asked.key, xxh3_64(asked.keyspace.as_bytes()));
    step.operation.events().iter().fold(head, |hash, event| {
        // For an update, use the hash of its JSON patch, which does not depend on the order of the
        // patch's members.
        let content = Annotation::of(&event.attributes).patch_hash.or_else(|| event.step_hash());
        xxh3_64_with_seed(&content.unwrap_or_default().to_le_bytes(), hash)
    })
}

/// The hash of a step as nodes of release 0.5 compute it.
fn digest_in_format_5(asked: &TransactionStep, step: &Step) -> u64 {
    let mut head = Vec::new();
    let is_read = asked.operation == StepOperation::Read;
    codec::encode(&(&asked.keyspace, &asked.key, asked.condition, is_read), &mut head);
    step.operation.events().iter().fold(xxh3_64(&head), |hash, event| {
        let content = Annotation::of(&event.attributes).patch_hash.or_else(|| event.content_hash());
        xxh3_64_with_seed(&content.unwrap_or_default().to_le_bytes(), hash)
    })
}

/// Validates a step of the client's request, and builds the events that it will write.
struct EventMaker<'a> {
    kernel: &'a Kernel,
    keyspace: &'a Keyspace,
    log: LogId,
    id: RequestId,
    /// The transaction id that the events carry in a header.
    label: RequestId,
    /// The number of events of the whole transaction.
    events: usize,
}

impl EventMaker<'_> {
    fn step(&self, asked: &TransactionStep) -> Result<Step, Refusal> {
        let key = asked.key.0.clone();
        check_key(&key)?;
        if LOCKED_KEY_SIZE_MAX < key.len() {
            return Err(Refusal::KeyTooLarge { size: key.len(), limit: LOCKED_KEY_SIZE_MAX });
        }
        let expected = match asked.condition {
            StepCondition::Any => Expected::Older,
            StepCondition::Absent => Expected::Absent,
            StepCondition::Present => Expected::Present,
            StepCondition::Version(stamp) => Expected::Version(stamp.0),
            StepCondition::Revision(revision) => Expected::Revision(revision),
        };
        let operation = match &asked.operation {
            StepOperation::Check if asked.condition == StepCondition::Any => {
                return Err(Refusal::OutOfBounds("a check needs a condition"));
            }
            StepOperation::Check => Operation::Check,
            StepOperation::Read => Operation::Read,
            StepOperation::Write(events) if events.is_empty() => {
                return Err(Refusal::OutOfBounds("an append needs at least one event"));
            }
            StepOperation::Write(events) => {
                let events =
                    (0..).zip(events.iter()).map(|(at, new)| self.event(asked, at, new, None));
                Operation::Write(events.collect::<Result<_, _>>()?)
            }
            StepOperation::Update(update) if update.version.is_some() => {
                return Err(Refusal::Malformed("the version of an update is the step's condition"));
            }
            StepOperation::Update(update) => {
                let size_max = CONDITIONAL_BYTES_MAX.min(self.kernel.limits.payload_size_max);
                let (patch, hash) = update::patch(self.kernel, update, size_max)?;
                let attributes = update.attributes.clone();
                let new = NewEvent { action: Action::Put, attributes, payload: patch.into() };
                Operation::Update(self.event(asked, 0, &new, Some(hash))?)
            }
        };
        Ok(Step { key, expected, operation })
    }

    /// Builds the event with the index `place` among the events of its step. The event has no
    /// timestamp yet.
    fn event(
        &self,
        asked: &TransactionStep,
        place: u16,
        new: &NewEvent,
        patch_hash: Option<u64>,
    ) -> Result<Event, Refusal> {
        check_attributes(&new.attributes)?;
        check_payload(self.kernel, new.payload.len())?;
        let mut attributes = Attributes::decode(&new.attributes.0)
            .map_err(|_| Refusal::Malformed("the attributes are malformed"))?;
        attributes.headers.retain(|(name, _)| !is_transaction_header(name));
        attributes.headers.extend([
            (TRANSACTION_HEADER.to_owned(), Some(self.label.to_text().into())),
            (TRANSACTION_EVENTS_HEADER.to_owned(), Some(self.events.to_string().into())),
        ]);
        let attributes = attributes
            .encode()
            .ok()
            .filter(|attributes| attributes.len() + Annotation::SIZE_MAX <= ATTRIBUTES_SIZE_MAX)
            .and_then(|attributes| {
                Annotation { patch_hash, ..Annotation::default() }.attach(&attributes)
            })
            .ok_or(Refusal::OutOfBounds(
                "the headers of an event in a transaction may take 65,400 bytes: shorten them",
            ))?;
        let of_step = if self.kernel.features().has_lock_holders() {
            self.id.of_step(&asked.keyspace, &asked.key)
        } else {
            self.id.of_key(self.log.keyspace, &asked.key)
        };
        let mut event = Event {
            partition: self.log.partition,
            keyspace: self.log.keyspace,
            key: asked.key.0.clone(),
            stamp: Stamp::ZERO,
            request: of_step.of_part(place),
            repeated: false,
            action: new.action,
            attributes,
            payload: new.payload.0.clone(),
        };
        deadlines::set(self.kernel, self.keyspace, &mut event)?;
        Ok(event)
    }
}
