//! What a group stores in the keyspace [`GROUPS`].
//!
//! | key | value | written |
//! |---|---|---|
//! | `term/` + group | the term (8 bytes), the group, or nothing after it was deleted | conditionally: each coordinator raises it |
//! | `offset/` + hash of the group (16 digits) + `/` + hash of partition and keyspace (16 digits) + `/` + term (16 digits) | term (8), partition (4), offset (8), id of the keyspace (8), then group, keyspace and note | plainly, by the coordinator of that term |
//! | `members/` + group + `/` + term (16 digits) | the last generation, in the encoding of messages | plainly, by the coordinator of that term |
//! | `start/` + hash of the group (16 digits) + `/` + id of the keyspace (16 digits) | for each partition, the time of its oldest event when the group started (8) | plainly, after the first commit |
//!
//! Numbers are little-endian in values, and hexadecimal in keys. Texts follow their length (4
//! bytes).
//!
//! Invariants:
//!
//! - Coordinators never write the same key, except those of the term and the start. Of several offsets, the one of
//!   the greatest term holds.

use bytes::Bytes;
use starling_event::{Attributes, Reader};
use starling_wire::codec::{self, Text};
use starling_wire::{Condition, GroupOffset, Request, Row, Version};
use xxhash_rust::xxh3::xxh3_64;

use super::members::Generation;
use crate::base::fields::Writer;
use crate::consumers::state_table;

pub use crate::consumers::state_table::keyspace;
pub use crate::keyspaces::GROUPS;

/// The offset of a partition whose commit was taken back, as Kafka's clients do with -1.
pub const NO_OFFSET: u64 = u64::MAX;

/// The header of stored members that says when their group was last used.
const USED_HEADER: &str = "used";

/// The key of a group's term.
pub fn term_key(group: &str) -> Bytes {
    format!("term/{group}").into()
}

/// What each [`topic_key`] begins with.
pub const TOPIC_PREFIX: &str = "topic/";

/// The key of the settings that a keyspace has only as a topic of Kafka's protocol.
pub fn topic_key(keyspace: u64) -> Bytes {
    format!("{TOPIC_PREFIX}{keyspace:016x}").into()
}

/// The key of the record of where a keyspace's logs began when the group started.
pub(super) fn start_key(group: &str, keyspace: u64) -> Bytes {
    format!("start/{:016x}/{keyspace:016x}", xxh3_64(group.as_bytes())).into()
}

/// The value of that record: the time of each partition's oldest event.
pub(super) fn encode_start(oldest_ms: &[u64]) -> Bytes {
    oldest_ms.iter().flat_map(|ms| ms.to_le_bytes()).collect()
}

/// Reverses [`encode_start`].
pub(super) fn decode_start(value: &[u8]) -> Vec<u64> {
    value.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect()
}

/// The value of a term.
pub(super) fn encode_term(group: &str, term: u64) -> Bytes {
    let mut out = Writer::default();
    out.u64(term).bytes(group.as_bytes());
    out.0.into()
}

/// A term and its group, whose name is empty if it was deleted.
pub fn decode_term(value: &[u8]) -> Option<(u64, String)> {
    let mut from = Reader(value);
    Some((from.u64().ok()?, from.text().ok()?))
}

/// The key of the members that a coordinator has left.
pub(super) fn members_key(group: &str, term: u64) -> Bytes {
    format!("members/{group}/{term:016x}").into()
}

/// The value of members.
pub(super) fn encode_members(generation: &Generation) -> Bytes {
    let mut out = Vec::new();
    codec::encode(generation, &mut out);
    out.into()
}

/// The members; `None` if another version of the program has written them.
pub(super) fn decode_members(value: &[u8]) -> Option<Generation> {
    codec::decode(value).ok()
}

/// The attributes of members, for a group that was last used at this time.
pub(super) fn attributes_of_members(used_ms: u64) -> Bytes {
    let used = used_ms.to_string();
    let mut out = Vec::new();
    Attributes::put(None, [(USED_HEADER, Some(used.as_bytes()))].into_iter(), &mut out);
    out.into()
}

/// When the group of these stored members was last used. Release 0.4 does not record that, so the
/// time of the write stands in.
pub(super) fn used_ms(members: &Version) -> u64 {
    let headers = Attributes::decode(&members.attributes).unwrap_or_default().headers;
    let used = headers.into_iter().find(|(name, _)| name == USED_HEADER).and_then(|it| it.1);
    let used = used.and_then(|digits| str::from_utf8(&digits).ok()?.parse().ok());
    used.unwrap_or(members.stamp.0.time.physical_ms())
}

/// The names of the groups among these terms. Deleted groups have none.
pub(super) fn group_names(terms: &[Row]) -> impl Iterator<Item = String> {
    let decoded = terms.iter().filter_map(|row| decode_term(&row.version.payload));
    decoded.map(|(_, group)| group).filter(|group| !group.is_empty())
}

/// The request that stores a record, or deletes it if there is no value.
pub(super) fn write(key: Bytes, value: Option<Bytes>) -> Request {
    state_table::write(key, value, Bytes::new(), None)
}

/// The request that replaces the record of a group's term.
pub(super) fn write_term(group: &str, value: Bytes, condition: Option<Condition>) -> Request {
    state_table::write(term_key(group), Some(value), Bytes::new(), condition)
}

/// What the keys of a group's offsets begin with.
pub(super) fn offsets_prefix(group: &str) -> String {
    format!("offset/{:016x}/", xxh3_64(group.as_bytes()))
}

/// The key of an offset.
pub(super) fn offset_key(group: &str, term: u64, offset: &GroupOffset) -> Bytes {
    let place = [&offset.partition.to_le_bytes(), offset.keyspace.as_bytes()].concat();
    format!("{}{:016x}/{term:016x}", offsets_prefix(group), xxh3_64(&place)).into()
}

/// The value of an offset.
pub(super) fn encode_offset(group: &str, term: u64, offset: &GroupOffset) -> Bytes {
    let mut out = Writer::default();
    out.u64(term).u32(offset.partition).u64(offset.offset).u64(offset.id);
    for text in [group, &offset.keyspace, &offset.note] {
        out.bytes(text.as_bytes());
    }
    out.0.into()
}

/// An offset with its group and term.
pub fn decode_offset(value: &[u8]) -> Option<(String, u64, GroupOffset)> {
    let mut from = Reader(value);
    let term = from.u64().ok()?;
    let partition = from.u32().ok()?;
    let offset = from.u64().ok()?;
    let id = from.u64().ok()?;
    let group = from.text().ok()?;
    let keyspace = Text(from.text().ok()?);
    let note = Text(from.text().ok()?);
    Some((group, term, GroupOffset { keyspace, id, partition, offset, note }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::page;

    #[test]
    fn records_are_read_as_they_were_written() {
        let offset = GroupOffset {
            keyspace: "orders".into(),
            id: 9,
            partition: 7,
            offset: u64::MAX,
            note: "é".into(),
        };
        let value = encode_offset("a/b", 3, &offset);
        assert_eq!(decode_offset(&value), Some(("a/b".to_owned(), 3, offset.clone())));
        assert!((0..value.len()).all(|size| decode_offset(&value[..size]).is_none()));
        let term = encode_term("a/b", 3);
        assert_eq!(decode_term(&term), Some((3, "a/b".to_owned())));
        assert!((0..term.len()).all(|size| decode_term(&term[..size]).is_none()));
        let key = offset_key("a/b", 3, &offset);
        assert!(key.starts_with(offsets_prefix("a/b").as_bytes()));
        assert!(key.len() < starling_wire::KEY_SIZE_MAX);
    }

    #[test]
    fn the_page_has_every_key_and_value() {
        let (keyspace, note) = ("orders".into(), "hi".into());
        let offset = GroupOffset { keyspace, id: 258, partition: 3, offset: 300, note };
        page::check(&["Term"], &encode_term("mail", 2));
        page::check(&["Offset"], &encode_offset("mail", 2, &offset));
        let keys = [
            term_key("mail"),
            offset_key("mail", 2, &offset),
            members_key("mail", 2),
            topic_key(258),
            start_key("mail", 258),
        ];
        assert_eq!(page::names("`_groups`", 1), keys);
        let source = page::source("consumers/groups/records.rs");
        let makers = source.lines().filter(|line| line.contains("fn ") && line.contains("_key("));
        assert_eq!(makers.count(), keys.len(), "the page lacks a kind of key");
    }
}
