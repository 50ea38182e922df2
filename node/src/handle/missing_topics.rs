//! [`MissingTopics`]: the topics that Kafka's clients have lately asked for in vain. Many clients wait
//! for those in silence.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use starling_core::Instant;

/// Most topics that are remembered.
const TOPICS_MAX: usize = 16;
/// How long, in milliseconds. Clients that wait ask again within five minutes.
const RECENT_MS: u64 = 600_000;

/// Names with the time of their last request, the latest first.
#[derive(Debug, Default)]
pub(super) struct MissingTopics(Mutex<VecDeque<(String, Instant)>>);

impl MissingTopics {
    pub(super) fn note(&self, now: Instant, name: &str) {
        let mut topics = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        topics.retain(|(known, _)| known != name);
        topics.push_front((name.to_owned(), now));
        topics.truncate(TOPICS_MAX);
    }

    /// The latest first.
    pub(super) fn recent(&self, now: Instant) -> Vec<String> {
        let topics = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = topics.iter().filter(|(_, asked)| now.since_ms(*asked) < RECENT_MS);
        recent.map(|(name, _)| name.clone()).collect()
    }
}
