//! The hash by which a repeated write is compared with the first one under its id.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::due::without_due_time;
use crate::{Action, Annotation, Event};

impl Event {
    /// A hash of what the client asked to write: the action, the client's attributes and the
    /// payload. What nodes add, such as a deadline or the exact due time, does not count. `None` if the event is erased,
    /// so that its content is unknown.
    pub fn content_hash(&self) -> Option<u64> {
        let may_be_erased = self.action == Action::Delete && !self.attributes.is_empty();
        if may_be_erased && !self.clone().redact() {
            return None;
        }
        let attributes = without_due_time(&self.attributes)
            .unwrap_or_else(|| Annotation::strip(&self.attributes));
        let head = xxh3_64_with_seed(&attributes, self.action as u64);
        Some(xxh3_64_with_seed(&self.payload, head))
    }
}

/// Whether two hashes are both known, and differ.
pub fn known_to_differ(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}
