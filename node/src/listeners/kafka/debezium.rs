//! `<keyspace>.debezium`: a keyspace's log in the envelopes of Debezium's connectors, for programs
//! that expect those. It can only be read.
//!
//! The envelopes are those of its JSON converter without schemas. A value that is a JSON object is
//! a row as it stands, any other has a row with the field `value`. The source is
//! <https://debezium.io/documentation/reference/stable/connectors/postgresql.html>, "Data change
//! events".
//!
//! Invariants:
//!
//! - A delete has a row in `before`, as sinks fail without one. If the key had no value, or history
//!   does not keep it, the row has only the key, as Debezium's own rows have by default.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use starling_clock::Stamp;
use starling_wire::codec::{Blob, Text};
use starling_wire::{Action, Level, LogEvent, Request, Response, Version};

use super::Kafka;
use super::encode::Encoded;
use super::messages::Code;
use crate::handle::header;
use crate::json;
use starling_event::tombstone_stamp;
use starling_wire::{Annotation, Role};

const TIMEOUT_MS: u32 = 10_000;
/// Keys that are read at the same time.
const READS_MAX: usize = 256;
/// Earlier versions are read until they have this many bytes. The last ones may have more.
const BEFORE_BYTES_MAX: usize = 4 << 20;
/// More keys are read at a time as long as this is what they bring, in bytes.
const READ_BYTES: usize = 1 << 20;

#[derive(Serialize)]
struct Key<'a> {
    key: &'a Value,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Row<'a> {
    Object(&'a RawValue),
    Other { value: Value },
    Unknown(Key<'a>),
}

#[derive(Serialize)]
struct Source<'a> {
    version: &'static str,
    connector: &'static str,
    name: &'a str,
    ts_ms: u64,
    snapshot: &'static str,
    db: &'a str,
    table: &'a str,
    partition: u32,
    offset: u64,
    stamp: String,
    /// The delete is an expiry.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

#[derive(Serialize)]
struct Envelope<'a> {
    before: Option<Row<'a>>,
    after: Option<Row<'a>>,
    source: Source<'a>,
    op: &'static str,
    ts_ms: u64,
    transaction: Option<()>,
}

/// The row of a version; `None` for a delete.
fn row(version: &Version) -> Option<Row<'_>> {
    (version.action == Action::Put).then(|| {
        let payload = &version.payload[..];
        let is_object = payload.trim_ascii_start().first() == Some(&b'{');
        match serde_json::from_slice(payload) {
            Ok(object) if is_object => Row::Object(object),
            _ => {
                let value =
                    serde_json::from_slice(payload).unwrap_or_else(|_| json::bytes(payload));
                Row::Other { value }
            }
        }
    })
}

/// The keys and envelopes of events in a partition of a keyspace: of the first ones if the versions
/// that they have replaced are large.
///
/// # Errors
/// Earlier versions of the keys cannot be read now.
pub(super) async fn encode(
    kafka: &Kafka,
    keyspace: &str,
    partition: u32,
    events: &[LogEvent],
) -> Result<Vec<Encoded>, Code> {
    let cluster = &kafka.handle.snapshot().cluster.clone();
    let before = before(kafka, keyspace, events).await?;
    let envelopes = events.iter().zip(&before).map(|(event, before)| {
        let LogEvent { offset, key, version, .. } = event;
        let key = &json::bytes(key);
        let is_delete = version.action != Action::Put;
        let before = before.as_ref().and_then(row);
        let before = before.or(is_delete.then_some(Row::Unknown(Key { key })));
        let op = match (version.action, &before) {
            (Action::Put, None) => "c",
            (Action::Put, Some(_)) => "u",
            _ => "d",
        };
        let ts_ms = version.stamp.0.time.physical_ms();
        let source = Source {
            version: env!("CARGO_PKG_VERSION"),
            connector: "starling",
            name: cluster,
            ts_ms,
            snapshot: "false",
            db: cluster,
            table: keyspace,
            partition,
            offset: *offset,
            stamp: version.stamp.0.to_string(),
            expired: Annotation::of(&version.attributes).role.is_expiry(),
        };
        let after = row(version);
        let envelope = Envelope { before, after, source, op, ts_ms, transaction: None };
        let json = |value: Result<Vec<u8>, _>| Bytes::from(value.expect("it can be encoded"));
        Encoded {
            key: Some(json(serde_json::to_vec(&Key { key }))),
            value: Some(json(serde_json::to_vec(&envelope))),
        }
    });
    Ok(envelopes.collect())
}

/// The version of its key that each of the first events has replaced, where history keeps it.
async fn before(
    kafka: &Kafka,
    keyspace: &str,
    events: &[LogEvent],
) -> Result<Vec<Option<Version>>, Code> {
    // An event that comes late may have replaced an older one than the last in the log.
    let mut seen = BTreeMap::<&Blob, &Version>::new();
    let mut found = Vec::with_capacity(events.len());
    let mut asked = Vec::new();
    for (place, LogEvent { key, version, .. }) in events.iter().enumerate() {
        let last = seen.insert(key, version).filter(|last| last.stamp.0 < end(version));
        found.push(last.cloned());
        if last.is_none() {
            let request = Request::History {
                keyspace: Text::from(keyspace),
                key: key.clone(),
                from: Stamp::ZERO.into(),
                to: end(version).into(),
                descending: true,
                // The event itself is the first.
                limit: 2,
                level: Some(Level::One),
            };
            asked.push((place, request));
        }
    }
    let mut asked = asked.into_iter().peekable();
    let (mut count, mut bytes) = (1, 0);
    while let Some((next, _)) = asked.peek() {
        if BEFORE_BYTES_MAX <= bytes {
            found.truncate(*next);
            break;
        }
        let (places, requests): (Vec<usize>, Vec<Request>) = asked.by_ref().take(count).unzip();
        let requests = requests.into_iter().map(|request| (header(TIMEOUT_MS), request));
        let before = bytes;
        for (place, answer) in places.into_iter().zip(kafka.session.send(requests)) {
            found[place] = replaced(answer.await.ok(), end(&events[place].version))?;
            bytes += found[place].as_ref().map_or(0, |version| version.payload.len());
        }
        let is_little = bytes - before < READ_BYTES;
        count = if is_little { READS_MAX.min(2 * count) } else { count.div_ceil(2) };
    }
    Ok(found)
}

/// The stamp of an event among the versions of its key: for an expiry, that of its tombstone.
fn end(event: &Version) -> Stamp {
    match Annotation::of(&event.attributes).role {
        Role::Expiry { of } => tombstone_stamp(of),
        _ => event.stamp.0,
    }
}

/// The newest version before `stamp` in the answer to a request for a history.
fn replaced(answer: Option<Response>, stamp: Stamp) -> Result<Option<Version>, Code> {
    match answer {
        Some(Response::History { versions, .. }) => {
            Ok(versions.0.into_iter().find(|version| version.stamp.0 < stamp))
        }
        Some(Response::NotKept { .. }) => Ok(None),
        _ => Err(Code::RequestTimedOut),
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};
    use starling_wire::RequestId;
    use starling_wire::codec::WireAttributes;

    use super::*;

    #[test]
    fn an_event_whose_history_is_gone_has_replaced_nothing() {
        let gone = Response::NotKept { oldest: Stamp::MAX.into() };
        assert_eq!(replaced(Some(gone), Stamp::ZERO), Ok(None));
        assert_eq!(replaced(None, Stamp::ZERO), Err(Code::RequestTimedOut));
    }

    #[test]
    fn objects_are_rows_and_other_values_are_in_one() {
        let json = |action, payload: &'static str| {
            let version = Version {
                stamp: Stamp::new(HybridTime::new(1, 0), NodeId(1)).into(),
                request: RequestId { client: 1, sequence: 1 },
                action,
                attributes: WireAttributes::default(),
                payload: Bytes::from_static(payload.as_bytes()).into(),
            };
            serde_json::to_string(&row(&version)).unwrap()
        };
        assert_eq!(
            json(Action::Put, r#" {"price": 1.10, "id": 7}"#),
            r#"{"price": 1.10, "id": 7}"#
        );
        assert_eq!(json(Action::Put, "paid"), r#"{"value":"paid"}"#);
        assert_eq!(json(Action::Put, "[1, 2]"), r#"{"value":[1,2]}"#);
        assert_eq!(json(Action::Put, "{broken"), r#"{"value":"{broken"}"#);
        assert_eq!(json(Action::Delete, ""), "null");
    }
}
