//! Reads logs, values and histories as users do, into the form that the judge takes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rskafka::client::partition::OffsetAt;
use starling_client::{Action, Change, ChangesEvent, Keyspace, Queue, Start, Version};

use super::failure::Outcome;
use super::judge::{Entry, Event, Letters};
use super::write::SERIAL;
use crate::real::kafka;

/// Limits of one answer to a consumer of Kafka's protocol.
const ANSWER_BYTES: std::ops::Range<i32> = 1..1 << 20;
const ANSWER_MS: i32 = 200;
const LETTERS_PER_PAGE: u32 = 100;

/// All logs of a keyspace with their hidden events, by partition.
pub(super) async fn logs(keyspace: &Keyspace) -> Outcome<BTreeMap<u32, Vec<Entry>>> {
    let changes = keyspace.changes().from(Start::Earliest).with_hidden().follow(false);
    let mut stream = changes.subscribe().await?;
    let mut logs = BTreeMap::<_, Vec<_>>::new();
    while let Some(next) = stream.next().await? {
        match next {
            ChangesEvent::Change(change) => {
                logs.entry(change.partition).or_default().push(entry(change));
            }
            // It says that the log begins here by now, so everything before must be free to go.
            ChangesEvent::Gap { partition, .. } => _ = logs.remove(&partition),
            _ => {}
        }
    }
    Ok(logs)
}

pub(super) fn entry(change: Change) -> Entry {
    Entry {
        offset: change.offset,
        stamp: Some(change.version.stamp.to_bits()),
        is_hidden: change.hidden,
        is_again: change.again,
        event: of_version(change.key, &change.version),
    }
}

pub(super) async fn dead_letters(queue: &Queue) -> Outcome<Letters> {
    let mut letters = Letters::new();
    let mut after = None;
    loop {
        let page = queue.dead_letters(after, LETTERS_PER_PAGE).await?;
        for letter in page.letters {
            let event = letter.version.map(|version| of_version(letter.key, &version));
            letters.insert((letter.partition, letter.offset), event);
        }
        after = page.next;
        if after.is_none() {
            return Ok(letters);
        }
    }
}

/// The keys in the logs of a keyspace, generated ones too, by partition and offset.
pub(super) async fn keys(keyspace: &Keyspace) -> Outcome<BTreeMap<(u32, u64), Bytes>> {
    let mut stream = keyspace.changes().from(Start::Earliest).follow(false).subscribe().await?;
    let mut keys = BTreeMap::new();
    while let Some(next) = stream.next().await? {
        if let ChangesEvent::Change(change) = next {
            keys.insert((change.partition, change.offset), change.key);
        }
    }
    Ok(keys)
}

/// A log by Kafka's protocol, from its beginning to at least the offset `end`.
pub(super) async fn fetch(
    brokers: &[String],
    topic: &str,
    partition: u32,
    end: u64,
) -> Outcome<Vec<Entry>> {
    let client = kafka::connect(brokers, topic, partition.cast_signed()).await?;
    let mut next = client.get_offset(OffsetAt::Earliest).await?;
    let end = client.get_offset(OffsetAt::Latest).await?.min(end.cast_signed());
    let mut log = Vec::new();
    while next < end {
        for fetched in client.fetch_records(next, ANSWER_BYTES, ANSWER_MS).await?.0 {
            let rskafka::record::Record { key, value, headers, .. } = fetched.record;
            let header = headers.get(SERIAL).map(Vec::as_slice);
            log.push(Entry {
                offset: fetched.offset.cast_unsigned(),
                stamp: None,
                is_hidden: false,
                is_again: headers.contains_key("starling.again"),
                event: event(
                    key.map(Bytes::from),
                    value.map(Bytes::from),
                    header,
                    headers.contains_key("starling.erased"),
                ),
            });
            next = fetched.offset + 1;
        }
    }
    Ok(log)
}

pub(super) async fn values(keyspace: &Keyspace) -> Outcome<Vec<Event>> {
    let rows = keyspace.scan("").collect().await?;
    Ok(rows.into_iter().map(|row| of_version(row.key, &row.version)).collect())
}

pub(super) async fn history(keyspace: &Keyspace, key: &Bytes) -> Outcome<Vec<Event>> {
    let versions = keyspace.history(key.clone()).collect().await?;
    Ok(versions.iter().map(|version| of_version(key.clone(), version)).collect())
}

/// A put, or without a value a delete, of which a consumer has told nothing else.
pub(super) fn of_value(key: Bytes, value: Option<Bytes>) -> Event {
    event(written_key(key), value, None, false)
}

/// A record without a key is shown under a generated one.
fn written_key(key: Bytes) -> Option<Bytes> {
    (!key.starts_with(b"~")).then_some(key)
}

fn of_version(key: Bytes, version: &Version) -> Event {
    let value = (version.action == Action::Put).then(|| version.payload.clone());
    event(written_key(key), value, version.header(SERIAL).map(Bytes::as_ref), version.is_erased())
}

fn event(
    key: Option<Bytes>,
    value: Option<Bytes>,
    header: Option<&[u8]>,
    is_erased: bool,
) -> Event {
    let serial = value.as_deref().or(header).and_then(<[u8]>::first_chunk);
    let of_json = value.as_deref().and_then(|value| super::stock::number(value, "serial"));
    Event { serial: of_json.or(serial.copied().map(usize::from_be_bytes)), key, value, is_erased }
}
