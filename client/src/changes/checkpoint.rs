//! [`Checkpoint`]: a cursor that also tells its logs from others that have taken their place.
//!
//! Events on time are in stamp order, and a log that begins anew after a loss has only later stamps
//! from there on. So the time of the newest event before the cursor is all it takes to notice that,
//! and to find where the new events begin.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::cursor::{LogCursor, ParseLogCursorError, TIMES_FROM};

/// A place in the logs of a keyspace, as a [`LogCursor`] is. A consumer that
/// [resumes](super::Changes::resume) from it also gets a [gap](super::ChangesEvent::Gap) if a log
/// was lost meanwhile, and then all events that are new.
///
/// Either reads the other's text. This one has a further entry for each partition whose time is
/// known: its number plus 2^30, and in place of an offset the difference to the time before, in
/// milliseconds and zigzag-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub(super) cursor: LogCursor,
    /// See [`Newest`](starling_client_core::Newest).
    pub(super) newest_ms: BTreeMap<u32, u64>,
}

impl Checkpoint {
    /// Its offsets.
    pub fn cursor(&self) -> &LogCursor {
        &self.cursor
    }
}

impl From<LogCursor> for Checkpoint {
    fn from(cursor: LogCursor) -> Self {
        Self { cursor, newest_ms: BTreeMap::new() }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut all, mut before) = (self.cursor.clone(), 0);
        for (partition, &ms) in &self.newest_ms {
            let step = ms.wrapping_sub(std::mem::replace(&mut before, ms)).cast_signed();
            all.offsets.insert(TIMES_FROM + partition, (step << 1 ^ step >> 63).cast_unsigned());
        }
        all.fmt(f)
    }
}

impl FromStr for Checkpoint {
    type Err = ParseLogCursorError;

    fn from_str(text: &str) -> Result<Self, ParseLogCursorError> {
        let (cursor, mut newest_ms) = LogCursor::parse(text)?;
        let mut before = 0_u64;
        for step in newest_ms.values_mut() {
            before = before.wrapping_add(*step >> 1 ^ (*step & 1).wrapping_neg());
            *step = before;
        }
        Ok(Self { cursor, newest_ms })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_checkpoint_and_a_cursor_read_each_others_text(
            places in prop::collection::btree_map(0..1024_u32, any::<(u64, Option<u64>)>(), 0..20),
        ) {
            let offsets = places.iter().map(|(it, (offset, _))| (*it, *offset)).collect();
            let cursor = LogCursor { keyspace: 7, offsets, snapshot: None };
            let newest_ms = places.iter().filter_map(|(it, (_, ms))| Some((*it, (*ms)?))).collect();
            let checkpoint = Checkpoint { cursor: cursor.clone(), newest_ms };
            prop_assert_eq!(checkpoint.to_string().parse(), Ok(cursor.clone()));
            prop_assert_eq!(checkpoint.to_string().parse(), Ok(checkpoint));
            prop_assert_eq!(cursor.to_string().parse(), Ok(Checkpoint::from(cursor)));
        }
    }
}
