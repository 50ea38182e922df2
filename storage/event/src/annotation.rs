//! [`Annotation`]: what nodes add to an event when a cut takes it: its place in an append, its revision, its deadline, and its [`Role`]. It precedes the producer's attributes, so it goes wherever the event goes. See
//! FORMAT.md, "Annotation".
//!
//! Invariants:
//!
//! - An annotation has a single encoding. For an event that stands alone and has no revision, it is
//!   empty.
//! - The stamps of an append are consecutive ticks of one node, so each of its events names all
//!   others.

use bytes::Bytes;
use starling_clock::{HybridTime, Stamp};

use crate::{ATTRIBUTES_SIZE_MAX, DecodeError, Reader, Role};

/// Bits of the first byte. A producer's attributes begin with 0 or 1. DO NOT CHANGE or reuse one:
/// they are on disk.
const PART: u8 = 0x02;
const REVISION: u8 = 0x04;
const BATCH: u8 = 0x08;
const INDEXED: u8 = 0x10;
/// The same bit without [`BATCH`].
const PATCH: u8 = INDEXED;
const RECORD: u8 = 0x20;
const DEADLINE: u8 = 0x40;
const EXPIRY: u8 = 0x80;
const ALL: u8 = PART | REVISION | BATCH | INDEXED | RECORD | DEADLINE | EXPIRY;

/// Most offsets that one event takes.
pub const SPAN_MAX: u32 = 1 << 20;
/// The same before data format 4. Gaps are divided by this, as storage does not know the format.
pub const SHORT_SPAN_MAX: u32 = 128 << 10;

/// The place of an event in its append. The events of a key follow each other there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// How many events of the append are before it.
    pub before: u16,
    /// How many are after it.
    pub after: u16,
    /// How many of those before it have its key.
    pub key_before: u16,
    /// How many of those after it have its key.
    pub key_after: u16,
}

/// The stamp `ticks` after or before another one of the same append.
pub fn sibling(stamp: Stamp, ticks: i64) -> Stamp {
    let packed = stamp.time.packed().saturating_add_signed(ticks);
    Stamp::new(HybridTime::from_packed(packed).unwrap_or(HybridTime::MAX), stamp.node)
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Annotation {
    /// The default: the event stands alone.
    pub part: Part,
    /// The number of the event among those of its key, from 0.
    pub revision: Option<u64>,
    /// When the value expires or has expired, in milliseconds of the `TtlClock`. For a batch, when it
    /// was written: the times to live of its records count from there.
    pub deadline_ms: Option<u64>,
    /// For the event of an update, from data format 5 on: the hash of its patch. Clients never get
    /// it.
    pub patch_hash: Option<u64>,
    /// Only a plain event has a part or the hash of a patch. Batches and their records have no revision.
    /// An annotation does not tell a lock from a plain event: [`Role::of`] does.
    pub role: Role,
}

impl Annotation {
    /// The longest encoding, in bytes.
    pub const SIZE_MAX: usize = 33;

    /// The size of a part and a revision, in bytes.
    pub const PLACE_SIZE: usize = 17;

    /// The annotation in an event's attributes; the default if there is none, or it is malformed.
    #[inline]
    pub fn of(attributes: &[u8]) -> Self {
        Self::split(attributes).map_or_default(|(annotation, _)| annotation)
    }

    /// Whether an event's attributes begin with an annotation.
    #[inline]
    pub fn is_in(attributes: &[u8]) -> bool {
        attributes.first().is_some_and(|flags| flags & ALL != 0)
    }

    /// How many offsets an event with these attributes takes.
    #[must_use]
    pub fn span(attributes: &[u8]) -> u32 {
        match Self::of(attributes).role {
            Role::Batch { span, .. } => span,
            Role::Plain
            | Role::Record
            | Role::Expiry { .. }
            | Role::Expired { .. }
            | Role::Lock => 1,
        }
    }

    /// The attributes of an event with this role, and nothing else.
    #[must_use]
    pub fn only(role: Role) -> Bytes {
        Self { role, ..Self::default() }.alone()
    }

    /// The attributes of an event whose producer sent none.
    pub fn alone(self) -> Bytes {
        self.attach(&Bytes::new()).unwrap_or_default()
    }

    /// The attributes as their producer sent them.
    pub fn strip(attributes: &Bytes) -> Bytes {
        Self::split(attributes)
            .map_or_else(|_| attributes.clone(), |(_, rest)| attributes.slice_ref(rest))
    }

    /// The attributes as clients get them. Those of earlier releases would take the hash of a patch
    /// for malformed attributes.
    pub fn for_clients(attributes: &Bytes) -> Bytes {
        let annotation = Self::of(attributes);
        let shown = annotation.patch_hash.map(|_| Self { patch_hash: None, ..annotation });
        shown.and_then(|shown| shown.attach(attributes)).unwrap_or_else(|| attributes.clone())
    }

    /// The attributes with this annotation instead of any other; `None` if they would be too long.
    pub fn attach(self, attributes: &Bytes) -> Option<Bytes> {
        let rest = Self::strip(attributes);
        if self == Self::default() {
            return Some(rest);
        }
        let mut out = Vec::with_capacity(Self::SIZE_MAX + rest.len());
        out.push(0);
        if self.part != Part::default() {
            out[0] |= PART;
            let Part { before, after, key_before, key_after } = self.part;
            out.extend(
                [before, after, key_before, key_after].into_iter().flat_map(u16::to_le_bytes),
            );
        }
        if let Some(revision) = self.revision {
            out[0] |= REVISION;
            out.extend_from_slice(&revision.to_le_bytes());
        }
        if let Some(deadline_ms) = self.deadline_ms {
            out[0] |= DEADLINE;
            out.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        match self.role {
            Role::Plain | Role::Lock => {
                if let Some(hash) = self.patch_hash {
                    out[0] |= PATCH;
                    out.extend_from_slice(&hash.to_le_bytes());
                }
            }
            Role::Batch { span, is_indexed } => {
                out[0] |= if is_indexed { BATCH | INDEXED } else { BATCH };
                out.extend_from_slice(&span.to_le_bytes());
            }
            Role::Record => out[0] |= RECORD,
            Role::Expiry { of: stamp } | Role::Expired { logged: stamp } => {
                out[0] |= if self.role.is_derived() { EXPIRY | RECORD } else { EXPIRY };
                out.extend_from_slice(&stamp.to_bytes());
            }
        }
        out.extend_from_slice(&rest);
        (out.len() <= ATTRIBUTES_SIZE_MAX).then(|| out.into())
    }

    /// The annotation, and the producer's attributes.
    #[inline]
    pub(crate) fn split(attributes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        const MALFORMED: DecodeError = DecodeError::Corrupt("annotation");
        let mut annotation = Self::default();
        if !Self::is_in(attributes) {
            return Ok((annotation, attributes));
        }
        let (flags, mut from) = (attributes[0], Reader(&attributes[1..]));
        if flags & PART != 0 {
            let (before, after) = (from.u16()?, from.u16()?);
            let (key_before, key_after) = (from.u16()?, from.u16()?);
            annotation.part = Part { before, after, key_before, key_after };
            if annotation.part == Part::default() || before < key_before || after < key_after {
                return Err(MALFORMED);
            }
        }
        if flags & REVISION != 0 {
            annotation.revision = Some(from.u64()?);
        }
        if flags & DEADLINE != 0 {
            annotation.deadline_ms = Some(from.u64()?);
        }
        let others = flags & !DEADLINE;
        if others == RECORD {
            annotation.role = Role::Record;
        } else if others & !INDEXED == BATCH {
            let span = from.u32()?;
            if !(1..=SPAN_MAX).contains(&span) {
                return Err(MALFORMED);
            }
            annotation.role = Role::Batch { span, is_indexed: flags & INDEXED != 0 };
        } else if flags & !(REVISION | RECORD) == EXPIRY | DEADLINE {
            let stamp = Stamp::from_bytes(from.array()?).ok_or(MALFORMED)?;
            let is_logged = flags & RECORD == 0;
            annotation.role = if is_logged {
                Role::Expiry { of: stamp }
            } else {
                Role::Expired { logged: stamp }
            };
        } else if others & !(PART | REVISION | PATCH) != 0 {
            return Err(MALFORMED);
        } else if flags & PATCH != 0 {
            annotation.patch_hash = Some(from.u64()?);
        }
        Ok((annotation, from.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Attributes;
    use crate::testing::any_attributes;

    fn any_annotation() -> impl Strategy<Value = Annotation> {
        let part =
            [0..3_u16, 0..3, 0..3, 0..3].prop_map(|[others, later, key_before, key_after]| Part {
                before: others + key_before,
                after: later + key_after,
                key_before,
                key_after,
            });
        let plain = (part, any::<Option<u64>>(), any::<Option<u64>>()).prop_map(
            |(part, revision, patch_hash)| Annotation {
                part,
                revision,
                patch_hash,
                ..Annotation::default()
            },
        );
        let batch = (1..=SPAN_MAX, any::<bool>())
            .prop_map(|(span, is_indexed)| Role::Batch { span, is_indexed });
        let role = prop_oneof![batch, Just(Role::Record)];
        let timeless =
            prop_oneof![plain, role.prop_map(|role| Annotation { role, ..Annotation::default() })];
        let stamp = sibling(Stamp::ZERO, 7);
        let role =
            prop_oneof![Just(Role::Expiry { of: stamp }), Just(Role::Expired { logged: stamp })];
        let expiry = (role, any::<Option<u64>>(), any::<u64>()).prop_map(|(role, revision, ms)| {
            Annotation { revision, deadline_ms: Some(ms), role, ..Annotation::default() }
        });
        let timed = (timeless, any::<Option<u64>>())
            .prop_map(|(it, deadline_ms)| Annotation { deadline_ms, ..it });
        prop_oneof![timed, expiry]
    }

    proptest! {
        #[test]
        fn producers_get_their_attributes_back(
            attributes in any_attributes(),
            [first, second] in [any_annotation(), any_annotation()],
        ) {
            let plain = attributes.encode().unwrap();
            prop_assert!(!Annotation::is_in(&plain));
            let annotated = second.attach(&first.attach(&plain).unwrap()).unwrap();
            prop_assert!(annotated.len() <= plain.len() + Annotation::SIZE_MAX);
            prop_assert_eq!(Annotation::of(&annotated), second);
            prop_assert_eq!(Annotation::strip(&annotated), plain);
            prop_assert_eq!(Attributes::decode(&annotated), Ok(attributes));
        }
    }

    #[test]
    fn the_encoding_never_changes_and_others_are_refused() {
        let part = Part { before: 3, after: 2, key_before: 1, key_after: 0 };
        let encoded = Annotation { part, revision: Some(7), ..Annotation::default() }
            .attach(&Bytes::new())
            .unwrap();
        assert_eq!(encoded[..], [6, 3, 0, 2, 0, 1, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0]);
        let alone = [2, 0, 0, 0, 0, 0, 0, 0, 0];
        let too_many_of_key = [2, 1, 0, 0, 0, 2, 0, 0, 0];
        let twice = [&encoded[..], &encoded[..]].concat();
        for bytes in [&encoded[..16], &alone, &too_many_of_key, &[5; 9], &twice] {
            assert!(Attributes::check(bytes).is_err(), "{bytes:?}");
        }
        assert_eq!(
            Annotation::only(Role::Batch { span: 258, is_indexed: true })[..],
            [24, 2, 1, 0, 0]
        );
        assert_eq!(Annotation::only(Role::Record)[..], [32]);
        let revised = Annotation { revision: Some(7), ..Annotation::default() };
        let updated = Annotation { patch_hash: Some(9), ..revised }.alone();
        assert_eq!(updated[..], [20, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Annotation::for_clients(&updated), revised.alone());
        let expiring = Annotation { deadline_ms: Some(9), ..Annotation::default() };
        assert_eq!(expiring.alone()[..], [64, 9, 0, 0, 0, 0, 0, 0, 0]);
        for (role, flags) in
            [(Role::Expiry { of: Stamp::MAX }, 192), (Role::Expired { logged: Stamp::MAX }, 224)]
        {
            let expected = [&[flags, 9, 0, 0, 0, 0, 0, 0, 0][..], &Stamp::MAX.to_bytes()].concat();
            assert_eq!(Annotation { role, ..expiring }.alone(), expected);
            assert!(Attributes::check(&Annotation::only(role)).is_err(), "it has no deadline");
        }
        for bytes in [&[8, 0, 0, 0, 0][..], &[8, 1, 0, 16, 0], &[16], &[40, 1, 0, 0, 0], &[8, 1]] {
            assert!(Attributes::check(bytes).is_err(), "{bytes:?}");
        }
        let longest = Bytes::from(vec![0; ATTRIBUTES_SIZE_MAX]);
        assert_eq!(Annotation { part, ..Annotation::default() }.attach(&longest), None);
    }
}
