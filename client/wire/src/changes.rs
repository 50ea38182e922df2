//! The change stream of a node: one request on a stream of its own, which then carries items until
//! it ends.
//!
//! QUIC's flow control is the back-pressure: a node reads its change log no faster than the
//! consumer takes it.

use std::fmt;
use std::str::FromStr;

use crate::codec::{Blob, List, Text, WireStamp};
use crate::{Provenance, Version, WireError};
use bincode::{BorrowDecode, Encode};

/// A position in the change log of one node. Its text form is `<sequence>@<log>`, with the log's id
/// in 16 hex digits.
///
/// A node whose disk was replaced has a new log, in which the same sequence numbers refer to other
/// changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, BorrowDecode)]
pub struct ChangesCursor {
    /// The id of the disk that holds the log.
    pub log: u64,
    /// The sequence number of the next change to read.
    pub sequence: u64,
}

impl fmt::Display for ChangesCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:016x}", self.sequence, self.log)
    }
}

/// The text is not a [`ChangesCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseCursorError {
    /// It is a sequence without its log.
    #[error(
        "a sequence alone does not identify a change log: expected <sequence>@<log>, the `cursor` printed by `changes --json`"
    )]
    NoLog,
    /// It is not a cursor.
    #[error("expected a cursor <sequence>@<log>, such as 42@00f3a1b2c4d5e6f7")]
    Malformed,
}

impl FromStr for ChangesCursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let Some((sequence, log)) = text.split_once('@') else {
            let is_sequence = text.parse::<u64>().is_ok();
            return Err(if is_sequence {
                ParseCursorError::NoLog
            } else {
                ParseCursorError::Malformed
            });
        };
        let is_log = log.len() == 16 && log.bytes().all(|byte| byte.is_ascii_hexdigit());
        let log = u64::from_str_radix(log, 16).ok().filter(|_| is_log);
        let log = log.ok_or(ParseCursorError::Malformed)?;
        let sequence = sequence.parse().map_err(|_| ParseCursorError::Malformed)?;
        Ok(Self { log, sequence })
    }
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ChangesFrom {
    /// At the oldest change that the node still has.
    Oldest,
    /// After the newest change.
    Now,
    /// At this position. If the cursor does not belong to the node's current log, the subscription
    /// begins with a gap, followed by the whole current log.
    Cursor(ChangesCursor),
    /// At the first change with this stamp or a later one. Changes are in order of arrival, so some
    /// that follow may have earlier stamps.
    Stamp(WireStamp),
}

impl ChangesFrom {
    /// At this sequence of the node's current log, whichever that is. A [`Self::Cursor`] is safer:
    /// it names its log, so a replaced disk is detected.
    #[expect(non_snake_case, reason = "programs of the first release know it as a variant")]
    pub const fn Sequence(sequence: u64) -> Self {
        Self::Cursor(ChangesCursor { log: ChangesCursor::CURRENT_LOG, sequence })
    }
}

impl ChangesCursor {
    /// A placeholder for a node's current log. The client library asks the node for the real id.
    pub const CURRENT_LOG: u64 = u64::from_be_bytes(*b"current!");
}

/// Subscribes to the change log of a node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ChangesRequest {
    /// Only this keyspace; `None`: all.
    pub keyspace: Option<Text>,
    /// Only keys with this prefix; empty: all.
    pub prefix: Blob,
    /// Only partitions from the first to the second of these, inclusive; `None`: all.
    pub partitions: Option<(u32, u32)>,
    /// Where to start.
    pub from: ChangesFrom,
    /// Whether to wait for new changes at the end of the log.
    pub follow: bool,
}

/// An event that the node applied.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Change {
    /// Its place in the change log. Grows, with gaps where a filter applies.
    pub sequence: u64,
    /// The name of the keyspace, or its id in hexadecimal if the node does not know the name yet.
    pub keyspace: Text,
    /// The key.
    pub key: Blob,
    /// The partition of the key.
    pub partition: u32,
    /// The event.
    pub version: Version,
    /// How the event reached the node.
    pub provenance: Provenance,
    /// The newest stamp that the node had for the key before.
    pub previous: Option<WireStamp>,
    /// Set if the log already has an event of the same write, because the write was repeated or got
    /// a new stamp: the greatest stamp of those. A consumer that processes each write once skips
    /// changes that have this.
    pub again: Option<WireStamp>,
}

/// What the node sends on the stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ChangesItem {
    /// Changes in the order of the log. Empty if the filter matched none.
    Batch {
        /// The changes.
        changes: List<Change>,
        /// Where to continue after these.
        next: ChangesCursor,
        /// The end of the log when the node sent this: one past the newest sequence.
        end: u64,
    },
    /// The node no longer has the changes between `from` and `to`, and continues at `to` (G8 in
    /// `GUARANTEES.md`). If both are of the same log, retention dropped them; if not, the disk of
    /// the node was replaced.
    Gap {
        /// Where the consumer was.
        from: ChangesCursor,
        /// The oldest change that the node has.
        to: ChangesCursor,
    },
    /// The end of the log. Only without `follow`.
    End {
        /// Where to continue later.
        next: ChangesCursor,
    },
    /// The subscription has failed; the stream ends.
    Error(WireError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_reads_as_it_is_shown_and_names_its_log() {
        for (log, sequence) in [(0, 0), (0xf3, 42), (u64::MAX, u64::MAX)] {
            let cursor = ChangesCursor { log, sequence };
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        assert_eq!(ChangesCursor { log: 0xf3, sequence: 42 }.to_string(), "42@00000000000000f3");
        assert_eq!("42".parse::<ChangesCursor>(), Err(ParseCursorError::NoLog));
        for text in ["", "@", "42@", "42@f3", "@00000000000000f3", "42@+0000000000000f3", "x"] {
            assert_eq!(text.parse::<ChangesCursor>(), Err(ParseCursorError::Malformed), "{text}");
        }
    }
}
