//! Recognizes a transaction that has happened before, by the events that it has written to the keys of
//! one log, and finds the results of its steps again.
//!
//! Invariant: a request is refused for reusing an id only on evidence that the earlier request
//! was different.

use starling_clock::Stamp;
use starling_event::known_to_differ;

use super::CutBuilder;
use super::transactions::READ_BYTES_MAX;
use super::writes::Taken;
use crate::{
    Action, Annotation, Error, Event, Operation, Role, Step, StepResult, TransactionWrite,
};

/// What the keys of a log remember of a transaction's request id.
pub(super) enum Remembered {
    /// No key that the steps write has an event of the request.
    Nothing,
    /// The steps have happened.
    Happened {
        /// The stamp of one of their events.
        written: Stamp,
        /// The stamp of the transaction's decision, if the events still have it.
        decision: Option<Stamp>,
    },
    /// Only some of the keys have such an event, or other steps have written it.
    Reused,
}

impl CutBuilder<'_> {
    /// Looks for an event of the request in each key that the steps write. `made` has the events of
    /// this cut.
    pub(super) fn remembered(
        &mut self,
        write: &TransactionWrite,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<Remembered, Error> {
        let writing = || write.steps().iter().filter(|it| !it.operation.events().is_empty());
        let mut written = None;
        for step in writing() {
            written = self.find_event(write, step, 0, taken)?;
            if written.is_some() {
                break;
            }
        }
        let Some(written) = written else { return Ok(Remembered::Nothing) };
        let mut decision = None;
        let (mut lacks_event, mut has_other_label) = (false, false);
        for step in writing() {
            for (place, asked) in step.operation.events().iter().enumerate() {
                if READ_BYTES_MAX < taken.updated_bytes {
                    break;
                }
                match self.find_written(write, step, place, taken, made)? {
                    None if self.may_have_dropped(&step.key, written)? => lacks_event = true,
                    None => return Ok(Remembered::Reused),
                    Some((_, None)) => {}
                    Some((_, Some(found))) if differs(step, asked, &found) => {
                        return Ok(Remembered::Reused);
                    }
                    Some((_, Some(found))) => {
                        has_other_label |= found.transaction() != asked.transaction();
                        decision = decision.or(found.decision());
                    }
                }
            }
        }
        // The label of a transaction over HTTP depends on its keys, so the first one had other keys.
        if lacks_event && has_other_label {
            return Ok(Remembered::Reused);
        }
        Ok(Remembered::Happened { written, decision })
    }

    /// The results of steps that have happened. Reads return the values as of `read_at`.
    pub(super) fn recall(
        &mut self,
        write: &TransactionWrite,
        read_at: Option<Stamp>,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<Vec<StepResult>, Error> {
        let mut results = Vec::with_capacity(write.steps().len());
        for step in write.steps() {
            results.push(match (&step.operation, read_at) {
                (Operation::Check, _) => StepResult::Checked(None),
                _ if READ_BYTES_MAX < taken.updated_bytes => StepResult::NotKept,
                (Operation::Read, Some(at)) => self.read_as_of(&step.key, at, taken, made)?,
                (Operation::Read, None) => StepResult::NotKept,
                (operation, _) => {
                    let is_update = matches!(operation, Operation::Update(_));
                    let place = operation.events().len() - 1;
                    let last = self.find_written(write, step, place, taken, made)?;
                    last.map_or(StepResult::NotKept, |(stamp, found)| {
                        result_of_written(stamp, found, is_update)
                    })
                }
            });
        }
        Ok(results)
    }

    /// The stamp with which the event at `place` of a step was written earlier.
    fn find_event(
        &self,
        write: &TransactionWrite,
        step: &Step,
        place: usize,
        taken: &Taken,
    ) -> Result<Option<Stamp>, Error> {
        let asked = &step.operation.events()[place];
        // The lookup searches near the event's stamp, and is thorough only if the event is repeated.
        let event = Event { stamp: write.first, repeated: write.repeated, ..asked.clone() };
        if let Some(stamp) = self.made_before(&event, taken)? {
            return Ok(Some(stamp));
        }
        // The first attempt may have come before the cluster's data format rose.
        let place = u16::try_from(place).expect("a transaction has few events");
        match event.request_in_format_5(place).filter(|it| *it != event.request) {
            Some(request) => self.made_before(&Event { request, ..event }, taken),
            None => Ok(None),
        }
    }

    /// The stamp with which the event at `place` of a step was written earlier, and that event if the
    /// replica still has it.
    fn find_written(
        &mut self,
        write: &TransactionWrite,
        step: &Step,
        place: usize,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<Option<(Stamp, Option<Event>)>, Error> {
        let Some(stamp) = self.find_event(write, step, place, taken)? else { return Ok(None) };
        let found = self.made_at(&step.key, stamp, made)?;
        taken.updated_bytes += found.as_ref().map_or(0, Event::data_size);
        Ok(Some((stamp, found)))
    }

    /// Whether the history of `key` may have dropped an event of the append that has the stamp `at`. A
    /// replica that has gained the log since has no other trace of that event.
    fn may_have_dropped(&self, key: &[u8], at: Stamp) -> Result<bool, Error> {
        let gone = self.replica.horizon(self.log, key)?.map(|it| it.gone.time.physical_ms());
        // The stamps of an append may reach into the next millisecond.
        Ok(gone.is_some_and(|ms| at.time.physical_ms() <= ms.saturating_add(1)))
    }

    /// What a read of `key` has returned to a transaction that wrote an event with the stamp `at`.
    fn read_as_of(
        &self,
        key: &[u8],
        at: Stamp,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<StepResult, Error> {
        let mut found = match made.iter().rfind(|it| it.key == key && it.stamp < at) {
            Some(event) => Some(event.tombstone().unwrap_or_else(|| event.clone())),
            None => self.replica.version_at(self.log, key, at)?,
        };
        // The tombstone of an expiry is stamped with the time of its value, but may have come later.
        let is_later =
            |it: &mut Event| matches!(it.role(), Role::Expired { logged } if at < logged);
        if let Some(tombstone) = found.take_if(is_later) {
            let before = Stamp::from_bits(tombstone.stamp.to_bits() - 1).unwrap_or_default();
            found = self.replica.version_at(self.log, key, before)?;
        }
        let gone = self.replica.horizon(self.log, key)?.map(|it| it.gone);
        if found.as_ref().map(|it| it.stamp) < gone {
            return Ok(StepResult::NotKept);
        }
        taken.updated_bytes += found.as_ref().map_or(0, Event::data_size);
        Ok(StepResult::Read(found.map(|it| it.expired(at.time.physical_ms()).unwrap_or(it))))
    }
}

/// The result of a step whose last event was written earlier with this stamp. `found` is that event,
/// if the replica still has it.
pub(super) fn result_of_written(
    stamp: Stamp,
    found: Option<Event>,
    wants_value: bool,
) -> StepResult {
    let revision = found.as_ref().and_then(|it| Annotation::of(&it.attributes).revision);
    let value = found.filter(|it| wants_value && it.action == Action::Put).map(|it| it.payload);
    StepResult::Written { stamp, revision, value }
}

/// Whether the `earlier` event is known to differ from the event of the step that is `asked` for.
fn differs(step: &Step, asked: &Event, earlier: &Event) -> bool {
    let hash = |event: &Event| match step.operation {
        Operation::Update(_) => Annotation::of(&event.attributes).patch_hash,
        Operation::Check | Operation::Read | Operation::Write(_) => event.step_hash(),
    };
    known_to_differ(hash(asked), hash(earlier))
        || known_to_differ(asked.transaction_events(), earlier.transaction_events())
}
