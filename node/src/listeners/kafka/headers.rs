//! The headers that the node adds to consumers' records, and what becomes of them when a producer
//! sends them back. Stream processors and mirrors pass on all headers of what they have read.
//!
//! Invariant: a header that a producer has only copied expires nothing, and marks no erasure.

use std::collections::BTreeMap;

use starling_event::{ERASED_HEADER, ERASED_PUT_HEADER, TTL_HEADER};
use starling_storage::batch::{KEYLESS_HEADER, Record};

/// A name and a value.
type Header<'a> = (&'a str, Option<&'a [u8]>);

/// Header of records with the stamp of the event.
pub(super) const STAMP_HEADER: &str = "starling.stamp";
/// Header of records that may come after newer ones of their key. It is empty, not null: some
/// clients cannot read that.
pub(super) const LATE_HEADER: &str = "starling.late";
/// Header of records that repeat an earlier one after another event of their key.
pub(super) const AGAIN_HEADER: &str = "starling.again";
/// Header of the tombstone of a value that has expired. It is empty.
pub(super) const EXPIRED_HEADER: &str = "starling.expired";
/// Accompanies each [`TTL_HEADER`] that a consumer gets, with the same value. So a copied time to
/// live can be told from one that a producer asks for, whatever the order of the headers.
const SERVED_TTL_HEADER: &str = "starling.served.ttl";

/// Whether only the node may set this header.
pub(super) fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        STAMP_HEADER
            | LATE_HEADER
            | AGAIN_HEADER
            | EXPIRED_HEADER
            | SERVED_TTL_HEADER
            | KEYLESS_HEADER
            | ERASED_PUT_HEADER
    )
}

/// The stored headers of a record as a consumer gets them.
pub(super) fn for_consumer<'a>(
    stored: impl Iterator<Item = Header<'a>>,
    adds_headers: bool,
) -> Vec<Header<'a>> {
    let mut headers = Vec::new();
    for (name, value) in stored.filter(|(name, _)| !is_reserved(name)) {
        headers.push((name, value));
        if name == TTL_HEADER && adds_headers {
            headers.push((SERVED_TTL_HEADER, value));
        }
    }
    headers
}

/// Whether a producer's record has copied headers that would have an effect.
pub(super) fn has_copied(record: &Record<'_>) -> bool {
    let has = |wanted| record.headers().any(|(name, _)| name == wanted);
    has(SERVED_TTL_HEADER) || (has(ERASED_HEADER) && has(STAMP_HEADER))
}

/// The headers of a producer's record without those that [`has_copied`] looks for.
pub(super) fn without_copied<'a>(record: &Record<'a>) -> Vec<Header<'a>> {
    let mut served_ttls = BTreeMap::<_, usize>::new();
    for (_, value) in record.headers().filter(|(name, _)| *name == SERVED_TTL_HEADER) {
        *served_ttls.entry(value).or_default() += 1;
    }
    let is_copy = record.headers().any(|(name, _)| name == STAMP_HEADER);
    let mut is_copied = |(name, value): &Header<'a>| match *name {
        SERVED_TTL_HEADER => true,
        ERASED_HEADER | ERASED_PUT_HEADER => is_copy,
        TTL_HEADER => match served_ttls.get_mut(value) {
            Some(left @ 1..) => {
                *left -= 1;
                true
            }
            _ => false,
        },
        _ => false,
    };
    record.headers().filter(|header| !is_copied(header)).collect()
}
