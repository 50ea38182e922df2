//! When the consumer is told that partitions are lost.

use std::time::Duration;

use super::{Plan, StreamId};
use crate::time::Instant;

impl Plan {
    /// Partitions that nothing has served for `timeout`, and why. They count as lost from `now` on
    /// again.
    pub fn take_lost(&mut self, now: Instant, timeout: Duration) -> Option<(Vec<u32>, String)> {
        let mut lost = Vec::new();
        for (partition, part) in &mut self.parts {
            if part.lost_since.is_some_and(|since| since + timeout <= now) && !part.is_done {
                part.lost_since = Some(now);
                lost.push(*partition);
            }
        }
        (!lost.is_empty()).then(|| (lost, self.problem.clone()))
    }

    /// When [`Self::take_lost`] may return something.
    pub fn lost_at(&self, timeout: Duration) -> Option<Instant> {
        let lost = self.parts.values().filter(|part| !part.is_done);
        lost.filter_map(|part| part.lost_since).min().map(|since| since + timeout)
    }

    /// A stream is busy, so its partitions that have had nothing yet only wait for their turn.
    pub(super) fn restart_timeout(&mut self, now: Instant, stream: StreamId) {
        let has_served = self.streams.get(&stream).is_some_and(|stream| stream.has_served);
        for part in self.parts.values_mut().filter(|part| part.stream == Some(stream)) {
            if !part.is_beyond && part.unconfirmed.is_none() && (part.rounds == 0 || has_served) {
                part.lost_since = part.lost_since.map(|_| now);
            }
        }
    }

    /// The consumer has not asked for events for this long, so nodes could not serve it. That time
    /// does not count against a partition, unless all its home replicas have failed and none is back.
    pub fn handle_absence(&mut self, absence: Duration) {
        for part in self.parts.values_mut().filter(|part| !part.is_beyond) {
            let Some(since) = &mut part.lost_since else { continue };
            let stream = part.stream.and_then(|stream| self.streams.get(&stream));
            if part.rounds == 0 || stream.is_some_and(|stream| stream.has_served) {
                *since += absence;
            }
        }
    }
}
