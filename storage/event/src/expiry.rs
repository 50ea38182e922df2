//! Values that expire. A producer asks for that with a header, and the node that takes the write
//! annotates the put with a deadline. See FORMAT.md, "Expiry".
//!
//! The log gets an [expiry](Role::Expiry) with a stamp of its time. The key gets a
//! [tombstone](Role::Expired) that is stamped right after the value, so it hides no later write, however
//! late that arrives.
//!
//! Invariants:
//!
//! - The stamp of the tombstone follows from that of the value. A read can therefore show it before
//!   the log has the expiry.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};

use crate::{Action, Annotation, Event, EventRef, RequestId, Role, sibling};

/// The header that gives a put its time to live, as the text of a [`Ttl`].
pub const TTL_HEADER: &str = "starling.ttl";

const DAY_MS: u64 = 86_400_000;

/// The longest time to live, in milliseconds: 100 years.
pub const TTL_MS_MAX: u64 = 36_500 * DAY_MS;

/// DO NOT CHANGE or add one: each replica reads the headers of a batch by itself.
const UNITS: [(&str, u64); 5] =
    [("d", DAY_MS), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// No node's id has this bit.
const TOMBSTONE_BIT: u64 = 1 << 63;

/// A time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// From 1 to [`TTL_MS_MAX`] milliseconds.
    Ms(u64),
    /// The value stays, whatever the default of its keyspace is.
    Forever,
}

/// The text is not a [`Ttl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Self::TEXT)]
pub struct ParseTtlError;

impl ParseTtlError {
    /// What it says.
    pub const TEXT: &str = "a time to live is a whole number with the unit ms, s, m, h or d, such as 30m, \
                            from 1ms to 36500d, or forever";
}

impl Ttl {
    /// Reads the value of [`TTL_HEADER`].
    ///
    /// # Errors
    /// [`ParseTtlError`].
    pub fn of_header(value: Option<&[u8]>) -> Result<Self, ParseTtlError> {
        value.and_then(|value| str::from_utf8(value).ok()).ok_or(ParseTtlError)?.parse()
    }

    pub(crate) fn is_unit(text: &str) -> bool {
        UNITS.iter().any(|(unit, _)| *unit == text)
    }

    /// When a value that is written at `now_ms` expires.
    pub fn deadline_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Ms(ms) => Some(now_ms.saturating_add(ms)),
            Self::Forever => None,
        }
    }
}

impl FromStr for Ttl {
    type Err = ParseTtlError;

    fn from_str(text: &str) -> Result<Self, ParseTtlError> {
        if text == "forever" {
            return Ok(Self::Forever);
        }
        let (count, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (_, unit_ms) = UNITS.into_iter().find(|(it, _)| *it == unit).ok_or(ParseTtlError)?;
        let ms = count.parse::<u64>().ok().and_then(|count| count.checked_mul(unit_ms));
        ms.filter(|ms| (1..=TTL_MS_MAX).contains(ms)).map(Self::Ms).ok_or(ParseTtlError)
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Ms(ms) = *self else { return f.write_str("forever") };
        let mut whole = UNITS.into_iter().filter(|(_, unit_ms)| ms % unit_ms == 0);
        let (unit, unit_ms) = whole.next().expect("the last unit is 1");
        write!(f, "{}{unit}", ms / unit_ms)
    }
}

/// The stamp of the tombstone of the value with this stamp. Only writes of the very same hybrid time
/// come between the two.
pub fn tombstone_stamp(value: Stamp) -> Stamp {
    if value.node.0 & TOMBSTONE_BIT != 0 {
        // An import has brought it.
        return sibling(value, 1);
    }
    Stamp::new(value.time, NodeId(value.node.0 | TOMBSTONE_BIT))
}

impl EventRef<'_> {
    /// When it expires, if it is a value that does.
    pub fn deadline_ms(&self) -> Option<u64> {
        let Annotation { deadline_ms, role, .. } = Annotation::of(self.attributes);
        deadline_ms.filter(|_| self.action == Action::Put && !role.is_log_only())
    }

    /// The delete of the same key with this stamp and role. It repeats deadline and revision.
    fn ended(&self, stamp: Stamp, role: Role) -> Event {
        let Annotation { revision, deadline_ms, .. } = Annotation::of(self.attributes);
        let annotation = Annotation { revision, deadline_ms, role, ..Annotation::default() };
        Event {
            stamp,
            request: RequestId::default(),
            repeated: false,
            action: Action::Delete,
            ..self.with(Bytes::copy_from_slice(self.key), annotation.alone(), Bytes::new())
        }
    }
}

impl Event {
    /// The tombstone that a read shows in its place, if it is a value that has expired at `now_ms`.
    pub fn expired(&self, now_ms: u64) -> Option<Self> {
        let (value, role) = (self.borrow(), Role::Expired { logged: Stamp::ZERO });
        value.deadline_ms().filter(|deadline_ms| *deadline_ms <= now_ms)?;
        Some(value.ended(tombstone_stamp(self.stamp), role))
    }

    /// The tombstone that it adds to its key, if it is an expiry.
    pub fn tombstone(&self) -> Option<Self> {
        let Role::Expiry { of } = self.role() else { return None };
        let is_mutated = mutation::is(Mutation::ExpireLateWrite);
        let stamp = if is_mutated { self.stamp } else { tombstone_stamp(of) };
        Some(self.borrow().ended(stamp, Role::Expired { logged: self.stamp }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_has_a_unit_and_bounds() {
        for (text, ms) in [("1ms", 1), ("90s", 90_000), ("30m", 1_800_000), ("36500d", TTL_MS_MAX)]
        {
            assert_eq!(text.parse(), Ok(Ttl::Ms(ms)));
            assert_eq!(Ttl::Ms(ms).to_string(), text);
        }
        assert_eq!("forever".parse(), Ok(Ttl::Forever));
        let huge = format!("{}d", u64::MAX);
        for text in ["", "30", "m", "0s", "-1s", "+1s", "1.5h", "1 s", "1S", "36501d", "é", &huge]
        {
            assert_eq!(text.parse::<Ttl>(), Err(ParseTtlError), "{text}");
        }
        assert_eq!(Ttl::of_header(None), Err(ParseTtlError));
    }

    #[test]
    fn a_tombstone_is_before_the_next_tick() {
        let value: Stamp = "5.7@2".parse().unwrap();
        let tombstone = tombstone_stamp(value);
        assert!(value < tombstone && tombstone < "5.8@0".parse().unwrap());
        assert_ne!(tombstone, tombstone_stamp("5.7@3".parse().unwrap()));
        assert!(tombstone < tombstone_stamp(tombstone));
    }
}
