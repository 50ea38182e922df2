//! What the engine and merges both need to know about values that expire.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use crate::{Annotation, LogId, Role};

/// The place of a value in the schedule of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot {
    pub(crate) deadline_ms: u64,
    pub(crate) stamp: Stamp,
}

/// By log, the first slot whose value may yet have to expire. Other logs have no such value.
pub(crate) type Sweep = BTreeMap<LogId, Slot>;

/// The stamp by which an event with this stamp and these attributes is compared with a tombstone floor.
/// A replica may lack the tombstone of an expiry until it has the log up to that expiry.
pub(crate) fn logged_at(stamp: Stamp, attributes: &[u8]) -> Stamp {
    match Annotation::of(attributes).role {
        Role::Expired { logged } if !mutation::is(Mutation::CollectUnlogged) => logged,
        Role::Plain
        | Role::Batch { .. }
        | Role::Record
        | Role::Expiry { .. }
        | Role::Expired { .. }
        | Role::Lock => stamp,
    }
}
