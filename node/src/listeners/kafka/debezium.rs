//! `<keyspace>.debezium`: a keyspace's log in the envelopes of Debezium's connectors, for programs
//! that expect those. It can only be read.
//!
//! The envelopes are those of its JSON converter without schemas. A value that is a JSON object is
//! a row as it stands, any other has a row with the field `value`. The source is
//! <https://debezium.io/documentation/reference/stable/connectors/postgresql.html>, "Data change
//! events". `<keyspace>.typed` has the same envelopes, but with the keys and rows of a [`Table`].
//!
//! Invariants:
//!
//! - The envelopes are a changelog: `c` where the key had no row, `u` and `d` only where it had one.
//! - A value that was published again is `r`, as a row of a snapshot is.
//! - An erased put stays a change of its row, with only the key in it. A fetch cannot know whether
//!   its consumer has read the put before the erasure, and this way the erasure's `d` suits both.
//! - `u` and `d` have a row in `before`, as sinks fail without one. If history does not keep that
//!   row, it has only the key, as Debezium's own rows have by default.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use starling_clock::Stamp;
use starling_core::Keyspace;
use starling_core::executor::{Predecessor, Successor};
use starling_event::{Attributes, LogId, SNAPSHOT_HEADER, tombstone_stamp};
use starling_wire::{Action, Annotation, LogEvent, Role, Version};

use super::Kafka;
use super::encode::Encoded;
use super::messages::Code;
use super::typed::Table;
use crate::io::time::wall_ms;
use crate::json;

/// About the fewest bytes that an envelope adds to its event. A fetch reckons with them, so that it does
/// not look up the earlier versions of many more events than it can send.
pub(super) const ENVELOPE_BYTES: usize = 250;

/// Earlier versions are read until they have this many bytes. The last one may have more.
const BEFORE_BYTES_MAX: usize = 4 << 20;

/// For this many milliseconds after an event, the other replicas are taken to still have the earlier
/// events of its key if this one has. A consumer may have read those at another replica.
const UNCOMPACTED_MS: u64 = 20_000;

/// What a version of a key means for the key's row.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RowState {
    /// The key has never had a row.
    Unwritten,
    Deleted,
    Value(Bytes),
    /// The key has a row, whose value was erased or is no longer kept.
    ValueGone,
    /// Retention has dropped all knowledge of it.
    Unknown,
}

impl RowState {
    fn of(action: Action, attributes: &Bytes, payload: &Bytes) -> Self {
        if action == Action::Put {
            Self::Value(payload.clone())
        } else if Attributes::decode(attributes).is_ok_and(|it| it.is_erased_put()) {
            Self::ValueGone
        } else {
            Self::Deleted
        }
    }

    fn of_version(version: &Version) -> Self {
        Self::of(version.action, &version.attributes.0, &version.payload.0)
    }

    fn of_predecessor(predecessor: Predecessor, keyspace: &Keyspace) -> Self {
        // A replica that has copied a short history does not know what was dropped before.
        let settings = &keyspace.settings;
        let is_short = settings.history_versions_max.is_some()
            || (settings.history_age_ms_max.is_some() && !keyspace.is_topic());
        match predecessor {
            Predecessor::InLog(event) | Predecessor::Version(event) => {
                Self::of(event.action, &event.attributes, &event.payload)
            }
            Predecessor::Nothing if !is_short => Self::Unwritten,
            Predecessor::Dropped => Self::ValueGone,
            Predecessor::Nothing | Predecessor::Unknown => Self::Unknown,
        }
    }

    fn content(&self) -> Option<Content<'_>> {
        match self {
            Self::Value(payload) => Some(Content::Value(payload)),
            Self::ValueGone => Some(Content::OnlyKey),
            Self::Unwritten | Self::Deleted | Self::Unknown => None,
        }
    }
}

/// What a row is made from.
#[derive(Clone, Copy)]
enum Content<'a> {
    Value(&'a [u8]),
    OnlyKey,
}

#[derive(Serialize)]
struct Key<'a> {
    key: &'a Value,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Row<'a> {
    Object(&'a RawValue),
    Other { value: Value },
    OnlyKey(Key<'a>),
    Typed(Map<String, Value>),
}

impl<'a> Row<'a> {
    fn of(payload: &'a [u8]) -> Self {
        let is_object = payload.trim_ascii_start().first() == Some(&b'{');
        match serde_json::from_slice(payload) {
            Ok(object) if is_object => Self::Object(object),
            _ => {
                let value =
                    serde_json::from_slice(payload).unwrap_or_else(|_| json::bytes(payload));
                Self::Other { value }
            }
        }
    }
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
    /// The event is an erasure, or was erased.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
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

/// Events in a partition of a keyspace, with what their keys had before.
pub(super) struct Changes<'a> {
    cluster: String,
    keyspace: &'a Keyspace,
    partition: u32,
    events: &'a [LogEvent],
    /// Only for the first events if the versions that they have replaced are large.
    before: Vec<RowState>,
}

impl<'a> Changes<'a> {
    /// Looks up what the events have replaced.
    ///
    /// # Errors
    /// Earlier versions of the keys cannot be read now.
    pub(super) async fn read(
        kafka: &Kafka,
        keyspace: &'a Keyspace,
        partition: u32,
        events: &'a [LogEvent],
    ) -> Result<Self, Code> {
        let (cluster, ring) = {
            let snapshot = kafka.handle.snapshot();
            (snapshot.cluster.clone(), snapshot.partitions)
        };
        let ring_partition = keyspace.partitioning(ring).ring_partition(partition);
        let before = states_before(kafka, keyspace, ring_partition, events).await?;
        Ok(Self { cluster, keyspace, partition, events, before })
    }

    /// The records for the first events, with schemas if there is a `table`; `None` for an event that
    /// changes no row. Each is made only when it is asked for.
    pub(super) fn records(
        &self,
        table: Option<&Table<'_>>,
    ) -> impl Iterator<Item = Option<Encoded>> {
        self.events.iter().zip(&self.before).map(move |(event, before)| {
            let after = RowState::of_version(&event.version);
            record(&event.key, before, &after, self.source(event, before), table)
        })
    }

    fn source(&self, event: &LogEvent, before: &RowState) -> Source<'_> {
        let LogEvent { offset, version, .. } = event;
        Source {
            version: env!("CARGO_PKG_VERSION"),
            connector: "starling",
            name: &self.cluster,
            ts_ms: version.stamp.0.time.physical_ms(),
            snapshot: if is_republished(version, before) { "true" } else { "false" },
            db: &self.cluster,
            table: &self.keyspace.settings.name,
            partition: self.partition,
            offset: *offset,
            stamp: version.stamp.0.to_string(),
            expired: Annotation::of(&version.attributes).role.is_expiry(),
            erased: version.action != Action::Put
                && Attributes::decode(&version.attributes).is_ok_and(|it| it.is_erased()),
        }
    }
}

/// Whether an event only publishes its key's value again. The header alone does not prove that,
/// because a program may have copied it to a new value.
fn is_republished(version: &Version, before: &RowState) -> bool {
    let is_same = match before {
        RowState::Value(payload) => *payload == version.payload.0,
        RowState::ValueGone | RowState::Unknown => true,
        RowState::Unwritten | RowState::Deleted => false,
    };
    let is_marked = |attributes: Attributes| attributes.header(SNAPSHOT_HEADER).is_some();
    is_same
        && version.action == Action::Put
        && Attributes::decode(&version.attributes).is_ok_and(is_marked)
}

/// The record for the change of a key's row, if a consumer has to know of it.
fn record(
    key: &[u8],
    before: &RowState,
    after: &RowState,
    source: Source<'_>,
    table: Option<&Table<'_>>,
) -> Option<Encoded> {
    let json_key = json::bytes(key);
    let encoded_key = match table {
        Some(table) => Some(table.key(key)),
        None => Some(to_json(&Key { key: &json_key })),
    };
    let (op, before, after) = match (before.content(), after.content()) {
        (_, Some(after)) if source.snapshot == "true" => ("r", None, Some(after)),
        (None, Some(after)) => ("c", None, Some(after)),
        (Some(before), Some(after)) => ("u", Some(before), Some(after)),
        (Some(before), None) => ("d", Some(before), None),
        // In doubt, no sink may be left with a row that was deleted.
        (None, None) if *before == RowState::Unknown => ("d", Some(Content::OnlyKey), None),
        // A consumer may have kept a copy of the deleted row. A tombstone tells it of the erasure,
        // and is no change to those who count rows.
        (None, None) if *before == RowState::Deleted && source.erased => {
            return Some(Encoded { key: encoded_key, value: None });
        }
        (None, None) => return None,
    };
    let [before, after] = [before, after].map(|content| {
        Some(match (content?, table) {
            (Content::Value(payload), None) => Row::of(payload),
            (Content::OnlyKey, None) => Row::OnlyKey(Key { key: &json_key }),
            (Content::Value(payload), Some(table)) => Row::Typed(table.row(key, Some(payload))),
            (Content::OnlyKey, Some(table)) => Row::Typed(table.row(key, None)),
        })
    });
    let envelope = Envelope { before, after, op, ts_ms: source.ts_ms, source, transaction: None };
    let value = table.map_or_else(|| to_json(&envelope), |table| table.value(&envelope));
    Some(Encoded { key: encoded_key, value: Some(value) })
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it can be encoded").into()
}

/// The state of its key before each of the first events.
async fn states_before(
    kafka: &Kafka,
    keyspace: &Keyspace,
    partition: u32,
    events: &[LogEvent],
) -> Result<Vec<RowState>, Code> {
    let mut last_of_key = BTreeMap::new();
    let earlier: Vec<Option<&Version>> =
        events.iter().map(|event| last_of_key.insert(&event.key, &event.version)).collect();
    let firsts = events.iter().zip(&earlier).filter(|(_, earlier)| earlier.is_none());
    let firsts = firsts.map(|(event, _)| Successor {
        key: event.key.0.clone(),
        stamp: stamp_in_history(&event.version),
        offset: event.offset,
        created: keyspace.created,
    });
    let log = LogId { keyspace: keyspace.id, partition };
    let stored = kafka.handle.predecessors(log, firsts.collect(), BEFORE_BYTES_MAX).await;
    let mut stored = stored.ok_or(Code::StorageError)?.into_iter();
    let (lag_ms, _) = keyspace.compaction_lags(kafka.handle.limits().changes_age_ms_max);
    let now_ms = wall_ms();
    let compacted_until_ms = lag_ms.map(|ms| now_ms.saturating_sub(ms));
    let states = earlier.into_iter().zip(events).map_while(|(earlier, event)| {
        if let Some(version) = earlier {
            return Some(RowState::of_version(version));
        }
        let written_ms = event.version.stamp.0.time.physical_ms();
        let predecessor = stored.next()?;
        let is_in_all_logs = matches!(predecessor, Predecessor::InLog(_))
            && now_ms < written_ms.saturating_add(UNCOMPACTED_MS);
        let may_be_compacted = Some(written_ms) <= compacted_until_ms && !is_in_all_logs;
        Some(match RowState::of_predecessor(predecessor, keyspace) {
            // Compaction may have removed that delete before the consumer got it.
            RowState::Deleted if may_be_compacted => RowState::Unknown,
            state => state,
        })
    });
    Ok(states.collect())
}

/// The stamp of an event among the versions of its key: for an expiry, that of its tombstone.
fn stamp_in_history(event: &Version) -> Stamp {
    match Annotation::of(&event.attributes).role {
        Role::Expiry { of } => tombstone_stamp(of),
        _ => event.stamp.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_rows_and_other_values_are_in_one() {
        let json = |payload: &str| serde_json::to_string(&Row::of(payload.as_bytes())).unwrap();
        assert_eq!(json(r#" {"price": 1.10, "id": 7}"#), r#"{"price": 1.10, "id": 7}"#);
        assert_eq!(json("paid"), r#"{"value":"paid"}"#);
        assert_eq!(json("[1, 2]"), r#"{"value":[1,2]}"#);
        assert_eq!(json("{broken"), r#"{"value":"{broken"}"#);
    }

    #[test]
    fn a_fetch_reckons_with_about_the_size_of_the_smallest_envelope() {
        let source = Source {
            version: "1.0.0",
            connector: "starling",
            name: "shop",
            ts_ms: 1_800_000_000_000,
            snapshot: "false",
            db: "shop",
            table: "orders",
            partition: 0,
            offset: 0,
            stamp: "1800000000000.0@1".to_owned(),
            expired: false,
            erased: false,
        };
        let after = RowState::Value(Bytes::from_static(b"{}"));
        let size = record(b"k", &RowState::Unwritten, &after, source, None).unwrap().size();
        assert!((ENVELOPE_BYTES..ENVELOPE_BYTES * 5 / 4).contains(&size), "{size}");
    }

    #[test]
    fn a_delete_is_sent_unless_the_key_is_known_to_have_no_row() {
        let op = |before, after| {
            let source = Source {
                version: "",
                connector: "",
                name: "",
                ts_ms: 0,
                snapshot: "",
                db: "",
                table: "",
                partition: 0,
                offset: 0,
                stamp: String::new(),
                expired: false,
                erased: false,
            };
            let envelope = record(b"k", &before, &after, source, None)?.value?;
            Some(serde_json::from_slice::<Value>(&envelope).unwrap()["op"].take())
        };
        assert_eq!(op(RowState::Unknown, RowState::Deleted), Some("d".into()));
        assert_eq!(op(RowState::ValueGone, RowState::Deleted), Some("d".into()));
        assert_eq!(op(RowState::Unwritten, RowState::Deleted), None);
        assert_eq!(op(RowState::Deleted, RowState::Deleted), None);
        assert_eq!(op(RowState::Unknown, RowState::Value(Bytes::new())), Some("c".into()));
    }
}
