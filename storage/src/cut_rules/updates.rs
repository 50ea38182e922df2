//! Evaluates updates. Each update becomes a put of the value that results from its JSON patch.

use starling_event::{
    DUE_HEADER, Rejected, RejectionReason, SNAPSHOT_HEADER, Violation, WAS_DUE_HEADER,
    is_transaction_header, room_to_fall_due,
};
use starling_schema::WORK_MAX;

use super::CutBuilder;
use super::conditions::Verdict;
use super::writes::{Evaluation, Taken, conflict, retry_of};
use crate::json::{Parser, Patch};
use crate::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, ConditionOutcome, Error, Event, Expected,
    TTL_HEADER,
};

/// A cut accepts no more updates once its updates have read this many bytes. This bounds the size
/// of the cut and the time to build it.
const UPDATED_BYTES_MAX: usize = 1 << 20;
/// The same for the bytes that they have parsed. Each object on the way to a field is another pass
/// over a part of the value.
const PARSED_BYTES_MAX: usize = 4 << 20;

impl Taken {
    /// Whether the cut has read or parsed so many values that it takes no further write that needs one.
    pub(super) fn has_read_enough(&self) -> bool {
        UPDATED_BYTES_MAX <= self.updated_bytes
            || PARSED_BYTES_MAX <= self.parser.bytes()
            || WORK_MAX <= self.schema_work
    }

    /// Checks the result of an update against the schema, and counts that work.
    pub(super) fn check_result(&mut self, result: &Event) -> Result<(), Box<Violation>> {
        let Some(schema) = &self.schema else { return Ok(()) };
        schema.check_counting(&result.payload, &mut self.schema_work).map_err(Box::new)
    }
}

impl CutBuilder<'_> {
    pub(super) fn evaluate_update(
        &self,
        update: &Event,
        expected: Expected,
        now_ms: u64,
        taken: &mut Taken,
    ) -> Result<Evaluation, Error> {
        if taken.has_read_enough() {
            return Ok((ConditionOutcome::Postponed, Vec::new()));
        }
        let followed = match self.evaluate_event(update, expected, now_ms, taken)? {
            Verdict::New(followed) => followed,
            Verdict::Repeated(stamp) => return Ok(retry_of(stamp)),
            Verdict::Conflict(newest) => return Ok(conflict(newest)),
        };
        let old = match followed {
            Some(stamp) => self.replica.version_at(self.log, &update.key, stamp)?,
            None => taken.newest.get(&update.key).map(|(event, _)| event.clone()),
        };
        let old = old.filter(|it| it.action == Action::Put && it.expired(now_ms).is_none());
        taken.updated_bytes += old.as_ref().map_or(0, Event::data_size);
        Ok(match apply(update, old.as_ref(), now_ms, &mut taken.parser) {
            Ok(new) => match taken.check_result(&new) {
                Ok(()) => (ConditionOutcome::Taken, vec![(new, followed)]),
                Err(violation) => (ConditionOutcome::Unfit(violation), Vec::new()),
            },
            Err(rejected) => (ConditionOutcome::Rejected(rejected), Vec::new()),
        })
    }
}

/// Applies the patch in `update` to the `old` value. A new key gets the update's headers and
/// deadline. An existing value keeps its own, except that the update may set a new time to live or
/// due time, and that the headers which name a transaction are those of the update.
pub(super) fn apply(
    update: &Event,
    old: Option<&Event>,
    now_ms: u64,
    parser: &mut Parser,
) -> Result<Event, Rejected> {
    // The coordinator has already validated the patch.
    let patch =
        Patch::decode_with(&update.payload, parser).map_err(|_| RejectionReason::NotJson)?;
    let payload = patch.apply(old.map(|old| &old.payload[..]), parser)?.into();
    let Some(old) = old else { return Ok(Event { payload, ..update.clone() }) };
    let headers_of =
        |event: &Event| Attributes::decode(&event.attributes).unwrap_or_default().headers;
    let mut headers = headers_of(old);
    headers.retain(|(name, _)| {
        name != SNAPSHOT_HEADER && name != WAS_DUE_HEADER && !is_transaction_header(name)
    });
    if let Some(due) = headers_of(update).into_iter().find(|(name, _)| name == DUE_HEADER) {
        headers.retain(|(name, _)| name != DUE_HEADER);
        headers.push(due);
    }
    headers.extend(headers_of(update).into_iter().filter(|(name, _)| is_transaction_header(name)));
    let mut timed = old;
    if let Some(ttl) = headers_of(update).into_iter().find(|(name, _)| name == TTL_HEADER)
        && !patch.has_initial_ttl()
    {
        headers.retain(|(name, _)| name != TTL_HEADER);
        headers.push(ttl);
        timed = update;
    }
    // A time to live counts from the due time, so the deadline moves with that time.
    let start_ms = |due_ms: Option<u64>| due_ms.map_or(now_ms, |due_ms| due_ms.max(now_ms));
    let old_start_ms = start_ms(timed.borrow().due_ms());
    let new_start_ms = start_ms(update.borrow().due_ms().or(old.borrow().due_ms()));
    let deadline_ms = (Annotation::of(&timed.attributes).deadline_ms)
        .map(|ms| ms.saturating_add(new_start_ms).saturating_sub(old_start_ms));
    let patch_hash = Annotation::of(&update.attributes).patch_hash;
    let annotation = Annotation { deadline_ms, patch_hash, ..Annotation::default() };
    let attributes = Attributes { headers, produced_ms: None }
        .encode()
        .ok()
        .filter(|it| it.len() + Annotation::SIZE_MAX + room_to_fall_due(it) <= ATTRIBUTES_SIZE_MAX)
        .and_then(|it| annotation.attach(&it));
    Ok(Event {
        attributes: attributes.ok_or(RejectionReason::TooLarge)?,
        payload,
        ..update.clone()
    })
}
