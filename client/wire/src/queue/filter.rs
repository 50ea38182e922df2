//! [`JobFilter`]: which events of its keyspace a queue hands out.

use std::fmt;
use std::str::FromStr;

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;

use crate::Conditions;
use crate::codec::{Blob, List};

/// What an event does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
#[non_exhaustive]
pub enum EventKind {
    /// It gives the key a value.
    Put,
    /// A client has deleted the key.
    Delete,
    /// The key's value has expired.
    Expire,
    /// It is the delete of an erasure, or stands for an erased event.
    Erase,
}

impl EventKind {
    /// `put`, `delete`, `expire` or `erase`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::Erase => "erase",
        }
    }
}

impl FromStr for EventKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let mut kinds = [Self::Put, Self::Delete, Self::Expire, Self::Erase].into_iter();
        kinds.find(|kind| kind.name() == text).ok_or("expected put, delete, expire or erase")
    }
}

/// Limits a queue to some events. An event is a job only if it meets every part of the filter.
///
/// If the history no longer has a key's previous value, the conditions on that value count as met.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
#[must_use]
pub struct JobFilter {
    /// What the key begins with.
    pub prefix: Blob,
    /// The kinds of events. Empty stands for all kinds.
    pub kinds: List<EventKind>,
    /// Conditions on the value after the event.
    pub new: Conditions,
    /// Conditions on the value before the event.
    pub previous: Conditions,
    /// Values of fields, all of which the key has after the event, and did not all have before it.
    pub became: Conditions,
}

impl JobFilter {
    /// The filter that lets every event pass.
    pub fn new() -> Self {
        Self::default()
    }

    /// Selects only the keys with this prefix.
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: Blob(prefix.into()), ..self }
    }

    /// Selects only these kinds of events.
    pub fn kinds(self, kinds: impl IntoIterator<Item = EventKind>) -> Self {
        let kinds: std::collections::BTreeSet<EventKind> = kinds.into_iter().collect();
        Self { kinds: kinds.into_iter().collect(), ..self }
    }

    /// Selects only the events after which the key's value meets these conditions.
    pub fn new_value(self, new: Conditions) -> Self {
        Self { new, ..self }
    }

    /// Selects only the events before which the key's value met these conditions.
    pub fn previous_value(self, previous: Conditions) -> Self {
        Self { previous, ..self }
    }

    /// Selects only the events that give a field this JSON value. After several calls, it selects the
    /// event that completes the combination.
    pub fn became(self, field: &str, json: impl Into<Bytes>) -> Self {
        Self { became: self.became.if_equal(field, json), ..self }
    }

    /// Whether it lets every event pass.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for JobFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<&str> = self.kinds.iter().map(|kind| kind.name()).collect();
        let parts = [
            (self.prefix.is_empty(), format!("prefix \"{}\"", self.prefix.escape_ascii())),
            (kinds.is_empty(), kinds.join(" or ")),
            (self.new.is_empty(), self.new.to_string()),
            (self.previous.is_empty(), format!("was {}", self.previous)),
            (self.became.is_empty(), format!("became {}", self.became)),
        ];
        let given: Vec<String> =
            parts.into_iter().filter(|(is_empty, _)| !is_empty).map(|(_, text)| text).collect();
        f.write_str(&if given.is_empty() { "all events".to_owned() } else { given.join(", ") })
    }
}
