//! [`Role`]: the one classification of events.
//!
//! Invariant: no match in this file has a catch-all arm. So a new role does not compile until it has
//! an answer to each question that the rest of the code asks about events.

use starling_clock::Stamp;

use crate::{Annotation, is_lock_key};

/// What an event is to the log and to the key index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It takes one offset, and is a version of its key.
    #[default]
    Plain,
    /// Its payload is a producer's batch, which takes several offsets. Stamp and request are those of
    /// its last offset. Without a payload it is a *hole*: offsets whose records were compacted away.
    Batch {
        /// How many offsets it takes: 1 to [`SPAN_MAX`](crate::SPAN_MAX).
        span: u32,
        /// Its records are versions of their keys.
        is_indexed: bool,
    },
    /// A record of a batch as a version of its key. The log has it as a part of that batch.
    Record,
    /// It tells the log that a value has expired. It takes one offset, and is no version of its key.
    Expiry {
        /// The stamp of the value.
        of: Stamp,
    },
    /// The tombstone that an expiry adds to its key.
    Expired {
        /// The stamp of the expiry; [`Stamp::ZERO`] if a read has made it.
        logged: Stamp,
    },
    /// It takes or releases a transaction's [lock](crate::Lock). Its key says so, and its annotation
    /// is that of a plain event, so that the backups of earlier releases can carry it.
    Lock,
}

impl Role {
    /// The role of an event with this key and these attributes.
    #[inline]
    pub fn of(key: &[u8], attributes: &[u8]) -> Self {
        match Annotation::of(attributes).role {
            Self::Plain if is_lock_key(key) => Self::Lock,
            role => role,
        }
    }

    /// Whether the event is in a log alone. Each replica derives versions of keys from it.
    pub fn is_log_only(self) -> bool {
        match self {
            Self::Batch { .. } | Self::Expiry { .. } => true,
            Self::Plain | Self::Record | Self::Expired { .. } | Self::Lock => false,
        }
    }

    /// Whether it is such a version, which enters no log.
    pub fn is_derived(self) -> bool {
        match self {
            Self::Record | Self::Expired { .. } => true,
            Self::Plain | Self::Batch { .. } | Self::Expiry { .. } | Self::Lock => false,
        }
    }

    /// Whether the event itself enters both the log and the key index.
    pub fn is_logged_version(self) -> bool {
        !self.is_log_only() && !self.is_derived()
    }

    /// Whether it is a delete that nobody has asked for: a value has expired.
    pub fn is_expiry(self) -> bool {
        match self {
            Self::Expiry { .. } | Self::Expired { .. } => true,
            Self::Plain | Self::Batch { .. } | Self::Record | Self::Lock => false,
        }
    }

    /// Whether it stands for a producer's records, and may take several offsets.
    pub fn is_batch(self) -> bool {
        match self {
            Self::Batch { .. } => true,
            Self::Plain
            | Self::Record
            | Self::Expiry { .. }
            | Self::Expired { .. }
            | Self::Lock => false,
        }
    }

    /// Whether a replica that is away gets a hint with the event. The other events reach it when it
    /// catches up with the log.
    pub fn gets_hints(self) -> bool {
        match self {
            Self::Plain | Self::Record | Self::Expired { .. } | Self::Lock => true,
            Self::Batch { .. } | Self::Expiry { .. } => false,
        }
    }

    /// Whether consumers, queues and exports may see the event.
    pub fn is_shown(self) -> bool {
        match self {
            Self::Plain
            | Self::Batch { .. }
            | Self::Record
            | Self::Expiry { .. }
            | Self::Expired { .. } => true,
            Self::Lock => false,
        }
    }

    /// Whether the event can hold a value that an erasure has to remove.
    pub fn can_be_erased(self) -> bool {
        match self {
            Self::Plain | Self::Batch { .. } | Self::Record | Self::Lock => true,
            Self::Expiry { .. } | Self::Expired { .. } => false,
        }
    }
}
