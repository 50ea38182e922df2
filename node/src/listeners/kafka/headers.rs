//! The headers that the node adds to consumers' records, and what becomes of them when a producer
//! sends them back. Stream processors and mirrors pass on all headers of what they have read.
//!
//! Invariant: a header that a producer has only copied expires nothing, and marks no erasure and no
//! snapshot. The node adds its stamp after a record's own headers. So the headers before a stamp are copied, and
//! those after it are the producer's.

use starling_event::{DUE_HEADER, ERASED_HEADER, ERASED_PUT_HEADER, SNAPSHOT_HEADER, TTL_HEADER};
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

/// Whether only the node may set this header.
pub(super) fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        STAMP_HEADER
            | LATE_HEADER
            | AGAIN_HEADER
            | EXPIRED_HEADER
            | KEYLESS_HEADER
            | ERASED_PUT_HEADER
    )
}

/// Whether a producer's record has copied headers that would have an effect.
pub(super) fn has_copied(record: &Record<'_>) -> bool {
    let mut names = record.headers().map(|(name, _)| name);
    names.any(has_effect) && names.any(|name| name == STAMP_HEADER)
}

/// The headers of a producer's record without those that [`has_copied`] looks for.
pub(super) fn without_copied<'a>(record: &Record<'a>) -> Vec<Header<'a>> {
    let stamps = record.headers().enumerate().filter(|(_, (name, _))| *name == STAMP_HEADER);
    let copied = stamps.last().map_or(0, |(place, _)| place);
    let kept = record.headers().enumerate().filter(|(at, it)| copied <= *at || !has_effect(it.0));
    kept.map(|(_, header)| header).collect()
}

fn has_effect(name: &str) -> bool {
    matches!(name, TTL_HEADER | DUE_HEADER | ERASED_HEADER | ERASED_PUT_HEADER | SNAPSHOT_HEADER)
}
