//! Events as JSON, the same in the output of commands and over HTTP.

pub(crate) mod bounded;
pub mod due;
pub mod fields;
pub mod ring;
pub mod selections;
pub mod transactions;
pub(crate) mod updates;

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};
use starling_client::{
    Appended, Attributes, Bytes, Change, ErasureStatus, EventInfo, KeyspaceDefinition,
    KeyspaceSettings, LogRetention, PreviousValue, RequestId, Row, Stamp, Version, Written,
};
use starling_wire::{DueTime, ERASED_PUT_HEADER, TTL_HEADER, Ttl};

use crate::io::time::utc;
use crate::units::{self, UnitError};

/// Short texts may grow by at least this many bytes, so that a key with one control character stays
/// readable.
pub const ESCAPES_MAX: usize = 64;

/// The bytes as text, if they are UTF-8 and JSON takes at most [`ESCAPES_MAX`] more than twice as
/// many.
pub fn text(bytes: &[u8]) -> Option<&str> {
    let escapes = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        0..0x20 => 5,
        _ => 0,
    };
    let text = std::str::from_utf8(bytes).ok()?;
    let escapes: usize = bytes.iter().map(escapes).sum();
    (escapes <= bytes.len() + ESCAPES_MAX).then_some(text)
}

/// A [`text`] if there is one, otherwise an object: `{"base64": ".."}`.
pub fn bytes(bytes: &[u8]) -> Value {
    match text(bytes) {
        Some(text) => text.into(),
        None => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// Bytes in the form of [`bytes()`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JsonBytes(pub Bytes);

// An untagged enum would first copy any JSON into a tree of up to 70 times its size.
impl<'de> Deserialize<'de> for JsonBytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(BytesVisitor).map(Self)
    }
}

struct BytesVisitor;

impl<'de> Visitor<'de> for BytesVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or {\"base64\": \"..\"}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Bytes, A::Error> {
        let other = || de::Error::invalid_type(de::Unexpected::Other("another object"), &self);
        if map.next_key::<String>()?.as_deref() != Some("base64") {
            return Err(other());
        }
        let base64: String = map.next_value()?;
        if map.next_key::<de::IgnoredAny>()?.is_some() {
            return Err(other());
        }
        BASE64_STANDARD.decode(base64).map(Bytes::from).map_err(de::Error::custom)
    }
}

/// A stamp as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct JsonStamp(pub Stamp);

impl TryFrom<String> for JsonStamp {
    type Error = <Stamp as FromStr>::Err;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// A list of names and values, as names may be repeated. A value may be missing.
pub fn headers(attributes: &Attributes) -> Value {
    let header = |(name, value): &(String, Option<Bytes>)| {
        json!([name, value.as_ref().map(|value| bytes(value))])
    };
    // Programs know an erased event by its single header.
    let shown = attributes.headers.iter().filter(|(name, _)| name != ERASED_PUT_HEADER);
    shown.map(header).collect()
}

/// The fields of an event without its key.
pub fn version(version: &Version) -> Map<String, Value> {
    let mut all = fields([
        ("stamp", version.stamp.to_string().into()),
        ("action", version.action.name().into()),
        ("headers", headers(&version.attributes)),
        ("produced", version.attributes.produced_ms.map(utc).into()),
        ("payload", bytes(&version.payload)),
        ("request", request(version.request).into()),
    ]);
    all.extend(some_fields([
        ("erased", version.is_erased().then_some(true.into())),
        ("due", version.due_at().map(|due| time(due).into())),
        ("was_due", version.was_due_at().map(|due| time(due).into())),
    ]));
    all
}

/// What a key had before an event: a [`version`], `null` if it had no value, or `{"not_kept": true}`.
pub fn previous(previous: &PreviousValue) -> Value {
    match previous {
        PreviousValue::Nothing => Value::Null,
        PreviousValue::Value(value) => version(value).into(),
        PreviousValue::NotKept => json!({ "not_kept": true }),
    }
}

/// A time as fields have it.
pub fn time(time: SystemTime) -> String {
    utc(milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()))
}

/// The id of a request: the client in hexadecimal, and its count.
pub fn request(request: RequestId) -> String {
    request.to_text()
}

/// The reverse of [`request`]; `None` if the text is something else.
pub fn parse_request(text: &str) -> Option<RequestId> {
    RequestId::from_text(text)
}

/// The result of a write.
pub fn written(written: &Written) -> Map<String, Value> {
    fields([
        ("stamp", written.stamp.to_string().into()),
        ("superseded", written.superseded.into()),
        ("acks", written.acks.into()),
        ("late", written.late.into()),
        ("request", request(written.request).into()),
    ])
}

/// The result of an erasure.
pub fn erased(erased: starling_client::Erased) -> Value {
    json!({ "keys": erased.keys, "existed": erased.existed })
}

/// How far erased values have left the disks.
pub fn erasures(status: &ErasureStatus) -> Value {
    let nodes = status.nodes.iter().map(|(node, told)| match told {
        Some(it) => json!({ "node": node.0, "stage": it.stage.name(), "erasures": it.erasures, "purged": it.purged }),
        None => json!({ "node": node.0, "stage": "unknown" }),
    });
    json!({ "done": status.is_done(), "nodes": nodes.collect::<Value>() })
}

/// The result of an append. `stamp` and `revision` are those of its last event.
pub fn appended(appended: &Appended) -> Map<String, Value> {
    fields([
        ("stamp", appended.version.to_string().into()),
        ("revision", appended.revision.into()),
        ("partition", appended.partition.into()),
        ("offsets", appended.offsets.clone().map(Vec::from_iter).into()),
        ("stamps", appended.stamps.iter().map(ToString::to_string).collect()),
        ("request", request(appended.request).into()),
    ])
}

/// The fields that only some events have: `revision`, `continued` if its append goes on, and those of
/// [`expiry`].
pub fn info(info: EventInfo) -> impl Iterator<Item = (String, Value)> {
    some_fields([
        ("revision", info.revision.map(Value::from)),
        ("continued", (!info.ends_append).then_some(true.into())),
    ])
    .chain(expiry(info))
}

/// The fields of a value that expires, and of its expiry.
pub fn expiry(info: EventInfo) -> impl Iterator<Item = (String, Value)> {
    some_fields([
        ("expired", info.is_expiry.then_some(true.into())),
        ("expires", expires_ms(info).map(|ms| utc(ms).into())),
        ("time_left_ms", info.time_left.map(|left| milliseconds(left).into())),
    ])
}

/// When a value expires or has expired, in milliseconds since the Unix epoch.
pub fn expires_ms(info: EventInfo) -> Option<u64> {
    info.expires_at?.duration_since(SystemTime::UNIX_EPOCH).ok().map(milliseconds)
}

/// A duration as fields have it.
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A time to live as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct JsonTtl(pub Ttl);

impl TryFrom<String> for JsonTtl {
    type Error = UnitError;

    fn try_from(text: String) -> Result<Self, UnitError> {
        units::ttl(&text).map(Self)
    }
}

/// A due time as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct JsonDue(pub DueTime);

impl FromStr for JsonDue {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        due::parse(text).map(Self)
    }
}

impl TryFrom<String> for JsonDue {
    type Error = UnitError;

    fn try_from(text: String) -> Result<Self, UnitError> {
        text.parse()
    }
}

/// Gives a put this time to live, instead of any that its headers name.
pub fn set_ttl(attributes: &mut Attributes, ttl: Ttl) {
    attributes.headers.retain(|(name, _)| name != TTL_HEADER);
    attributes.headers.push((TTL_HEADER.to_owned(), Some(ttl.to_string().into())));
}

/// The settings of a keyspace.
pub fn settings(settings: &KeyspaceSettings) -> Map<String, Value> {
    fields([
        ("name", settings.name.as_str().into()),
        ("replication", settings.replication.into()),
        ("partitions", settings.partitions.into()),
        ("write_level", settings.write_level.to_string().into()),
        ("read_level", settings.read_level.to_string().into()),
        ("durability", settings.durability.to_string().into()),
        ("history_versions_max", settings.history_versions_max.into()),
        ("history_age_ms_max", settings.history_age_ms_max.into()),
        ("conditional_only", settings.conditional_only.into()),
        ("log_age_ms", log_age(settings.log_retention)),
        ("log_bytes", settings.log_bytes.into()),
    ])
}

/// The [`settings`] of a keyspace, and the fields that only some keyspaces have.
pub fn keyspace(keyspace: &KeyspaceDefinition) -> Map<String, Value> {
    let mut json = settings(keyspace.settings());
    if let Some(separator) = keyspace.key_separator() {
        json.extend(fields([("key_separator", char::from(separator).to_string().into())]));
    }
    json.extend(some_fields([("ttl_ms", keyspace.ttl().map(|ttl| milliseconds(ttl).into()))]));
    json.extend(some_fields([("compacted", keyspace.has_compacted_log().then(|| true.into()))]));
    // `conditional_only` implies it, and such keyspaces are shown as they always were.
    let is_ordered = keyspace.is_ordered() && !keyspace.settings().conditional_only;
    json.extend(some_fields([
        ("ordered", is_ordered.then(|| true.into())),
        ("read_only", keyspace.is_read_only().then(|| true.into())),
    ]));
    if let Some(topic) = keyspace.layout().topic {
        json.extend(fields([
            ("partitions", topic.partitions.into()),
            ("topic", true.into()),
            ("key_index", topic.has_key_index.into()),
            ("compacted", topic.compaction_lag_ms.is_some().into()),
        ]));
    }
    json
}

/// The reverse of the field `key_separator`.
///
/// # Errors
/// What is expected.
pub fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] if byte.is_ascii_punctuation() => Ok(*byte),
        _ => Err("expected one character of ASCII punctuation, such as # or /"),
    }
}

/// How long logs are kept: null if as long as nodes keep their changes, "forever", or milliseconds.
fn log_age(retention: LogRetention) -> Value {
    match retention {
        LogRetention::Node => Value::Null,
        LogRetention::AgeMs(ms) => ms.into(),
        LogRetention::Forever => "forever".into(),
    }
}

/// The reverse of the field `log_age_ms`; `None` if it is none.
pub fn parse_log_age(value: &Value) -> Option<LogRetention> {
    match value {
        Value::Null => Some(LogRetention::Node),
        Value::String(text) if text == "forever" => Some(LogRetention::Forever),
        value => value.as_u64().map(LogRetention::AgeMs),
    }
}

/// The fields of a key and its version.
pub fn row(row: &Row) -> Map<String, Value> {
    let mut json = fields([("key", bytes(&row.key))]);
    json.extend(version(&row.version));
    json
}

/// The same, with those of [`expiry`].
pub fn read_row((found, info): &(Row, EventInfo)) -> Map<String, Value> {
    let mut json = row(found);
    json.extend(expiry(*info));
    json
}

/// The fields of an event in the log of its partition.
pub fn change(change: &Change) -> Map<String, Value> {
    let mut json = fields([
        ("partition", change.partition.into()),
        ("offset", change.offset.into()),
        ("key", bytes(&change.key)),
    ]);
    json.extend(version(&change.version));
    json.extend(fields([
        ("late", change.late.into()),
        ("hidden", change.hidden.into()),
        ("again", change.again.into()),
    ]));
    json
}

fn some_fields<const N: usize>(
    fields: [(&'static str, Option<Value>); N],
) -> impl Iterator<Item = (String, Value)> {
    fields.into_iter().filter_map(|(name, value)| value.map(|value| (name.to_owned(), value)))
}

fn fields<const N: usize>(fields: [(&str, Value); N]) -> Map<String, Value> {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_say_whether_they_are_text() {
        assert_eq!(bytes("café".as_bytes()), json!("café"));
        assert_eq!(bytes(b"\xff\x00"), json!({ "base64": "/wA=" }));
    }
}
