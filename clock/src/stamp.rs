//! [`Stamp`]: the identity and order of an event, in 16 bytes.
//!
//! Invariants:
//!
//! - Byte order of [`Stamp::to_bytes`] is time order: (milliseconds, logical, node), big-endian.
//! - The packed first half fits a positive `i64`, so that it can serve as an offset in systems with
//!   signed offsets: milliseconds stay below 2^47 (the year 6429).
//! - Larger milliseconds are unrepresentable: decoding refuses them, and counting never saturates
//!   but panics at the end of time.

use std::fmt;
use std::str::FromStr;

use hybrid_logical_clock::HybridLogicalClock;

/// The id of a cluster member. It is chosen by the operator or drawn at random once, and is never
/// reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A data directory's id, drawn at random when it is created, so that a node which returns with an
/// empty or older directory is known to lack data. Displayed as 16 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskId(pub u64);

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Text that is not a node's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a node id, a number from 0 to 18446744073709551615")]
pub struct ParseNodeIdError;

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, ParseNodeIdError> {
        text.parse().map(Self).map_err(|_| ParseNodeIdError)
    }
}

/// A point in hybrid time: 48 bits of milliseconds since the Unix epoch, and a 16-bit logical
/// counter.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HybridTime(u64);

impl HybridTime {
    /// A time that sorts before every event.
    pub const ZERO: Self = Self(0);
    /// A time that sorts after every event.
    pub const MAX: Self = Self(i64::MAX as u64);
    /// The largest representable millisecond.
    pub const PHYSICAL_MS_MAX: u64 = (1 << 47) - 1;

    /// A point in time from its parts.
    ///
    /// # Panics
    /// If `physical_ms` is over [`Self::PHYSICAL_MS_MAX`].
    pub const fn new(physical_ms: u64, logical: u16) -> Self {
        assert!(physical_ms <= Self::PHYSICAL_MS_MAX);
        Self(physical_ms << 16 | logical as u64)
    }

    /// Creates a time from its packed form; `None` if that is beyond [`Self::MAX`].
    pub const fn from_packed(packed: u64) -> Option<Self> {
        if packed <= Self::MAX.0 { Some(Self(packed)) } else { None }
    }

    /// Milliseconds since the Unix epoch.
    pub const fn physical_ms(self) -> u64 {
        self.0 >> 16
    }

    /// The counter within one millisecond.
    pub const fn logical(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// The packed form: numeric order is time order; fits a positive `i64`.
    pub const fn packed(self) -> u64 {
        self.0
    }

    /// The next point in time; overflow of the logical part carries into the physical one.
    ///
    /// # Panics
    /// At the end of time, [`Self::MAX`].
    #[must_use]
    pub const fn successor(self) -> Self {
        assert!(self.0 < Self::MAX.0);
        Self(self.0 + 1)
    }

    /// The time `ms` milliseconds later, with the same logical counter. The milliseconds saturate
    /// at those of [`Self::MAX`].
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        let room = Self::PHYSICAL_MS_MAX - self.physical_ms();
        let ms = if ms < room { ms } else { room };
        Self(self.0 + (ms << 16))
    }
}

impl From<HybridTime> for HybridLogicalClock {
    fn from(time: HybridTime) -> Self {
        Self::new_with_both_physical_and_logical_clock_time(
            time.physical_ms(),
            u32::from(time.logical()),
        )
    }
}

impl From<HybridLogicalClock> for HybridTime {
    /// Carries a logical part over 16 bits into the physical part.
    fn from(clock: HybridLogicalClock) -> Self {
        let carry = u64::from(clock.logical >> 16);
        Self::new(clock.physical + carry, (clock.logical & 0xffff) as u16)
    }
}

impl fmt::Display for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.physical_ms(), self.logical())
    }
}

impl fmt::Debug for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Text that is not a hybrid time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a hybrid time <milliseconds>.<logical>, such as 1517363399650.0")]
pub struct ParseHybridTimeError;

impl FromStr for HybridTime {
    type Err = ParseHybridTimeError;

    fn from_str(text: &str) -> Result<Self, ParseHybridTimeError> {
        let (physical, logical) = text.split_once('.').ok_or(ParseHybridTimeError)?;
        let physical = physical.parse().map_err(|_| ParseHybridTimeError)?;
        if physical > Self::PHYSICAL_MS_MAX {
            return Err(ParseHybridTimeError);
        }
        Ok(Self::new(physical, logical.parse().map_err(|_| ParseHybridTimeError)?))
    }
}

/// When and at which node an event was created. Stamps are unique in the cluster and totally
/// ordered: by time, and then by node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The hybrid time at which the event was created.
    pub time: HybridTime,
    /// The coordinator that issued the stamp; breaks ties.
    pub node: NodeId,
}

impl Stamp {
    /// A stamp that sorts before every event.
    pub const ZERO: Self = Self { time: HybridTime::ZERO, node: NodeId(0) };
    /// A stamp that sorts after every event.
    pub const MAX: Self = Self { time: HybridTime::MAX, node: NodeId(u64::MAX) };
    /// Encoded size in bytes.
    pub const SIZE: usize = 16;

    /// A stamp from its parts.
    pub const fn new(time: HybridTime, node: NodeId) -> Self {
        Self { time, node }
    }

    /// The stamp as a number with the same order.
    pub const fn to_bits(self) -> u128 {
        (self.time.packed() as u128) << 64 | self.node.0 as u128
    }

    /// The reverse of [`Self::to_bits`]; `None` if the time is out of range.
    #[expect(clippy::cast_possible_truncation, reason = "each half is taken by itself")]
    pub const fn from_bits(bits: u128) -> Option<Self> {
        match HybridTime::from_packed((bits >> 64) as u64) {
            Some(time) => Some(Self { time, node: NodeId(bits as u64) }),
            None => None,
        }
    }

    /// Encodes the stamp in big-endian order, so that the bytes sort as the stamps do.
    pub const fn to_bytes(self) -> [u8; Self::SIZE] {
        self.to_bits().to_be_bytes()
    }

    /// The reverse of [`Self::to_bytes`]; `None` if the time is out of range.
    pub const fn from_bytes(bytes: [u8; Self::SIZE]) -> Option<Self> {
        Self::from_bits(u128::from_be_bytes(bytes))
    }
}

/// `<milliseconds>.<logical>@<node>`, the form that the command line prints and accepts.
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.time, self.node)
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Text that is not a stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a stamp <milliseconds>.<logical>@<node>, such as 1517363399650.0@1")]
pub struct ParseStampError;

impl FromStr for Stamp {
    type Err = ParseStampError;

    fn from_str(text: &str) -> Result<Self, ParseStampError> {
        let (time, node) = text.split_once('@').ok_or(ParseStampError)?;
        let time = time.parse().map_err(|_| ParseStampError)?;
        Ok(Self::new(time, node.parse().map_err(|_| ParseStampError)?))
    }
}
