//! [`Lookahead`]: the events that a stream has taken from its subscription, and has not sent yet.
//!
//! A stream that sends previous values takes several events at once, so that one request finds the
//! values for all of them.

use std::collections::VecDeque;

use starling_client::{
    ChangeStream, ChangesEvent, Checkpoint, ClientError, EventInfo, Keyspace, PreviousValue,
    Version,
};

/// No more events are taken ahead once there are this many, or once they have this many bytes.
const EVENTS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

/// An event with all that is sent about it.
pub(super) struct Taken {
    pub(super) event: ChangesEvent,
    /// The place after the event.
    pub(super) cursor: Checkpoint,
    pub(super) info: EventInfo,
    pub(super) previous: Option<PreviousValue>,
}

impl Taken {
    /// About how many bytes it takes as JSON.
    pub(super) fn text_size(&self) -> usize {
        let size_of = |version: &Version| version.attributes.encoded_len() + version.payload.len();
        let size = match &self.event {
            ChangesEvent::Change(change) => change.key.len() + size_of(&change.version),
            ChangesEvent::Snapshot(row) => row.key.len() + size_of(&row.version),
            _ => 0,
        };
        let size =
            size + self.previous.as_ref().and_then(PreviousValue::version).map_or(0, size_of);
        // In base64, bytes are a third longer.
        size + size / 3
    }

    /// Its partition and offset, if it is a change without its previous value.
    fn place_to_look_up(&self) -> Option<(u32, u64)> {
        let ChangesEvent::Change(change) = &self.event else { return None };
        self.previous.is_none().then_some((change.partition, change.offset))
    }
}

/// See the module documentation.
pub(super) struct Lookahead {
    /// The keyspace, if the stream sends previous values.
    with_previous: Option<Keyspace>,
    events: VecDeque<Taken>,
}

impl Lookahead {
    pub(super) fn new(with_previous: Option<Keyspace>) -> Self {
        Self { with_previous, events: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Forgets the events, because a new subscription will bring them again.
    pub(super) fn clear(&mut self) {
        self.events.clear();
    }

    /// Adds the event that `changes` has just returned.
    pub(super) fn add(&mut self, event: ChangesEvent, changes: &ChangeStream) {
        let (cursor, info) = (changes.checkpoint(), changes.info());
        self.events.push_back(Taken { event, cursor, info, previous: None });
    }

    /// The next event, unless the subscription would have to wait for it.
    pub(super) async fn next(
        &mut self,
        changes: &mut ChangeStream,
    ) -> Result<Option<Taken>, ClientError> {
        if self.is_empty()
            && let Some(event) = changes.ready()
        {
            self.add(event, changes);
        }
        if self.with_previous.is_some()
            && self.events.front().and_then(Taken::place_to_look_up).is_some()
        {
            self.look_up(changes).await?;
        }
        Ok(self.events.pop_front())
    }

    async fn look_up(&mut self, changes: &mut ChangeStream) -> Result<(), ClientError> {
        let mut bytes: usize = self.events.iter().map(Taken::text_size).sum();
        while self.events.len() < EVENTS_MAX
            && bytes < BYTES_MAX
            && let Some(event) = changes.ready()
        {
            self.add(event, changes);
            bytes += self.events.back().map_or(0, Taken::text_size);
        }
        let Some(keyspace) = &self.with_previous else { return Ok(()) };
        let places: Vec<_> = self.events.iter().filter_map(Taken::place_to_look_up).collect();
        let values = keyspace.previous_values(&places).await?;
        let lacking = self.events.iter_mut().filter(|taken| taken.place_to_look_up().is_some());
        for (taken, value) in lacking.zip(values) {
            taken.previous = Some(value);
        }
        Ok(())
    }
}
