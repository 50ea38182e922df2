//! [`PageBuilder`]: builds a page of events whose keys, attributes and small payloads share
//! buffers.
//!
//! Invariants:
//!
//! - A retained event keeps at most about [`BUFFER_SIZE`] bytes of other events in memory, and the
//!   attributes of one.
//! - Large payloads are not copied.
//!
//! A page of small events costs one allocation per several hundred events instead of two per event.

use bytes::Bytes;

use starling_event::{Event, EventRef};

/// Largest payload that is copied.
pub(super) const SMALL_PAYLOAD_MAX: usize = 2048;
/// A buffer that reaches this size is closed.
const BUFFER_SIZE: usize = 16 << 10;

/// The first buffer begins with this size, which is enough for a short page.
const FIRST_SIZE: usize = 2560;

/// See the module documentation.
#[derive(Default)]
pub(super) struct PageBuilder {
    events: Vec<Event>,
    buffer: Vec<u8>,
    /// Ends of key, attributes and payload in the buffer, for the latest events, which do not refer
    /// to it yet.
    ends: Vec<[usize; 3]>,
}

impl PageBuilder {
    /// Appends an event; `payload` is its payload if it can be shared.
    pub(super) fn push(&mut self, event: EventRef<'_>, payload: Option<Bytes>) {
        if self.buffer.capacity() == 0 {
            // Growing by doubling would copy everything once more.
            let is_long = !self.events.is_empty();
            self.buffer.reserve(if is_long { BUFFER_SIZE + SMALL_PAYLOAD_MAX } else { FIRST_SIZE });
        }
        self.buffer.extend_from_slice(event.key);
        let key_end = self.buffer.len();
        self.buffer.extend_from_slice(event.attributes);
        let attributes_end = self.buffer.len();
        if payload.is_none() {
            self.buffer.extend_from_slice(event.payload);
        }
        self.ends.push([key_end, attributes_end, self.buffer.len()]);
        self.events.push(event.with(Bytes::new(), Bytes::new(), payload.unwrap_or_default()));
        if BUFFER_SIZE <= self.buffer.len() {
            self.end_buffer();
        }
    }

    pub(super) fn finish(mut self) -> Vec<Event> {
        self.end_buffer();
        self.events
    }

    fn end_buffer(&mut self) {
        let buffer = Bytes::from(std::mem::take(&mut self.buffer));
        let first = self.events.len() - self.ends.len();
        let mut start = 0;
        for (event, ends) in self.events[first..].iter_mut().zip(self.ends.drain(..)) {
            let [key_end, attributes_end, end] = ends;
            event.key = buffer.slice(start..key_end);
            event.attributes = buffer.slice(key_end..attributes_end);
            if attributes_end < end {
                event.payload = buffer.slice(attributes_end..end);
            }
            start = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use starling_event::testing::any_event;

    proptest! {
        #[test]
        fn a_page_is_the_events_that_were_pushed(
            events in prop::collection::vec((any_event(), 0..3_usize, any::<bool>()), 0..60),
        ) {
            let mut page = PageBuilder::default();
            let mut wanted = Vec::new();
            for (mut event, times, share) in events {
                event.payload = event.payload.repeat(1 << (4 * times)).into();
                page.push(event.borrow(), share.then(|| event.payload.clone()));
                wanted.push(event);
            }
            prop_assert_eq!(page.finish(), wanted);
        }
    }
}
