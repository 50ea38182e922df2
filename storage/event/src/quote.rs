//! [`Quote`]: marks a stored value that may repeat parts of another keyspace's event, such as the
//! error with which a job has failed. Storage erases that value together with the event.
//!
//! The mark is in the value's key, which is all that a merge looks at. Only keys in `_groups` are read
//! as quotes.

use bytes::Bytes;
use starling_clock::Stamp;

use crate::{KEY_SIZE_MAX, KeyspaceId};

/// What the key of a quote begins with. DO NOT CHANGE: it is stored.
pub const QUOTE_PREFIX: &str = "quote/";
/// The digits of a keyspace's id.
const ID_DIGITS: usize = 16;
/// Ends the label. The quoted stamp and key follow.
const LABEL_END: u8 = b':';

/// The event that a value quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quote<'a> {
    /// The keyspace of the event.
    pub keyspace: KeyspaceId,
    /// The stamp of the event.
    pub stamp: Stamp,
    /// The key of the event. It is decoded as empty if it was too long to be part of another key.
    pub key: &'a [u8],
}

impl<'a> Quote<'a> {
    /// The key `quote/KEYSPACE/LABEL:`, followed by the stamp and the key of the event. `label` tells
    /// the quotes of one event apart. It must be short, and have no colon.
    pub fn to_key(&self, label: &str) -> Bytes {
        let mut key = format!("{QUOTE_PREFIX}{:016x}/{label}", self.keyspace.0).into_bytes();
        key.push(LABEL_END);
        key.extend(self.stamp.to_bits().to_be_bytes());
        if key.len() + self.key.len() <= KEY_SIZE_MAX {
            key.extend(self.key);
        }
        key.into()
    }

    /// Reverses [`Self::to_key`].
    pub fn of_key(key: &'a [u8]) -> Option<Self> {
        let (id, rest) = key.strip_prefix(QUOTE_PREFIX.as_bytes())?.split_at_checked(ID_DIGITS)?;
        let keyspace = KeyspaceId(u64::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?);
        let label_end = rest.iter().position(|byte| *byte == LABEL_END)?;
        let (stamp, key) = rest[label_end + 1..].split_first_chunk()?;
        Some(Self { keyspace, stamp: Stamp::from_bits(u128::from_be_bytes(*stamp))?, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_the_quoted_event_as_far_as_it_fits() {
        let quote = Quote { keyspace: KeyspaceId(7), stamp: Stamp::MAX, key: b"a:\xff" };
        assert_eq!(Quote::of_key(&quote.to_key("x/y")), Some(quote));
        let long = Quote { key: &[b'k'; KEY_SIZE_MAX], ..quote };
        assert_eq!(Quote::of_key(&long.to_key("x")), Some(Quote { key: b"", ..quote }));
        assert_eq!(Quote::of_key(b"queue/0000000000000007/a:b"), None);
    }
}
