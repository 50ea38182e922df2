//! Draws writes and commits, sends them, and enters what was acknowledged into the model.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::{Rng, RngExt};
use rskafka::chrono::DateTime;
use rskafka::client::partition::Compression;
use starling_client::{Keyspace, LogCursor};

use super::cluster::Access;
use super::failure::{Outcome, Problem};
use super::model::{Record, Space};
use super::retention::Retention;
use super::wait::insist;
use super::{Kind, invoices, stock};
use crate::processes::HARNESS_TIMEOUT;
use crate::real::kafka;

/// The header in which a delete has its serial number.
pub(super) const SERIAL: &str = "n";
/// The sizes of values outside floods.
const SMALL: Range<usize> = 8..200;
/// Draws of a key for one wave, and the size at which that ends early.
const WAVE_DRAWS: usize = 48;
const WAVE_BYTES: usize = 192 << 10;
/// Events of an append.
const APPENDED: usize = 3;

fn key_of(number: u32) -> Bytes {
    format!("k{number}").into()
}

impl Space {
    /// Writes a few small records to every partition that one of its keys belongs to.
    pub(super) async fn touch(&mut self, access: &Access) -> Outcome {
        let used: BTreeSet<u32> = (0..self.keys).map(|it| self.partition_of(&key_of(it))).collect();
        let (mut keys, mut reached) = (BTreeSet::new(), BTreeSet::new());
        while reached.len() < used.len() {
            let key = self.draw_key();
            reached.insert(self.partition_of(&key));
            keys.insert(key);
        }
        let mut wave = Vec::new();
        for key in &keys {
            self.draw_write(key, &SMALL, &mut wave);
        }
        self.send(access, wave).await
    }

    /// Writes at least this many bytes.
    pub(super) async fn pour(
        &mut self,
        access: &Access,
        mut bytes: usize,
        sizes: Range<usize>,
    ) -> Outcome {
        let size = |wave: &[Record]| wave.iter().map(Record::bytes).sum::<usize>();
        while bytes > 0 {
            let (mut keys, mut wave) = (BTreeSet::new(), Vec::new());
            for _ in 0..WAVE_DRAWS {
                let key = self.draw_key();
                if size(&wave) < bytes.min(WAVE_BYTES) && keys.insert(key.clone()) {
                    self.draw_write(&key, &sizes, &mut wave);
                }
            }
            bytes = bytes.saturating_sub(size(&wave));
            self.send(access, wave).await?;
        }
        Ok(())
    }

    /// Moves its group to the known end of one partition.
    pub(super) async fn commit(&mut self, access: &Access) -> Outcome {
        let partition = self.random.random_range(0..self.definition.partitions());
        let (name, offset) = (self.name(), self.end(partition));
        insist(&format!("a commit in keyspace {name}, partition {partition}"), async || {
            let found = access.client.keyspace_definition(name).await?;
            let (keyspace, _) =
                found.ok_or_else(|| Problem::Broken("it is not listed".to_owned()))?;
            let cursor =
                LogCursor { keyspace, offsets: [(partition, offset)].into(), snapshot: None };
            Ok(access.client.group(name).reset(name, &cursor).await?)
        })
        .await?;
        self.commits.insert(partition, offset);
        Ok(())
    }

    /// The partition of a key's records. The producer of a topic does not place keys as the nodes would.
    pub(super) fn partition_of(&self, key: &[u8]) -> u32 {
        let shift = u32::from(self.definition.is_topic());
        (self.definition.partition_of(key) + shift) % self.definition.partitions()
    }

    pub(super) fn draw_key(&mut self) -> Bytes {
        key_of(self.random.random_range(0..self.keys))
    }

    /// Whether this is a topic that the library writes too, and in which it must find the key's
    /// partition. It would place a new key elsewhere than the producer does.
    fn is_placed(&self, key: &Bytes) -> bool {
        if !matches!(self.kind, Kind::Payments | Kind::Profiles | Kind::Brief) {
            return false;
        }
        let last = self.records.iter().rfind(|it| it.key.as_ref() == Some(key));
        let keeps_deletes = self.retention == Retention::Default;
        last.is_some_and(|it| it.live_value().is_some() || keeps_deletes && !it.may_go)
    }

    /// Adds a put, a delete or an append to a wave. Values do not compress.
    fn draw_write(&mut self, key: &Bytes, sizes: &Range<usize>, wave: &mut Vec<Record>) {
        let is_append = self.kind == Kind::Streams;
        let has_key = self.kind != Kind::Scratch || self.random.random();
        let is_put = is_append || !has_key || self.random.random_ratio(9, 10);
        let is_own_write = self.is_placed(key) && self.random.random_ratio(1, 4);
        for _ in 0..if is_append { APPENDED } else { 1 } {
            let serial = self.records.len() + wave.len();
            let mut value = serial.to_be_bytes().to_vec();
            value.resize(self.random.random_range(sizes.clone()), 0);
            self.random.fill_bytes(&mut value[size_of::<usize>()..]);
            if self.kind == Kind::Stock {
                value = self.next_stock(key, serial, &value);
            } else if self.kind == Kind::Invoices {
                value = self.next_invoice(serial, &value);
            }
            wave.push(Record {
                serial,
                partition: self.partition_of(key),
                key: has_key.then(|| key.clone()),
                value: is_put.then(|| value.into()),
                is_own_write,
                ..Record::default()
            });
        }
    }

    /// Sends the requests of a wave at once. No two of them have the same key.
    async fn send(&mut self, access: &Access, mut wave: Vec<Record>) -> Outcome {
        let (keyspace, is_topic) =
            (access.client.keyspace(self.name()), self.definition.is_topic());
        wave.sort_by_key(|record| (record.partition, record.is_own_write));
        let is_produced = |record: &Record| is_topic && !record.is_own_write;
        let requests = wave.chunk_by_mut(|a, b| {
            a.partition == b.partition
                && if is_produced(a) { is_produced(b) } else { a.key == b.key }
        });
        try_join_all(requests.map(async |records| {
            let place = format!(
                "keyspace {}, partition {} takes no write",
                keyspace.name(),
                records[0].partition
            );
            let sent_ms = access.clock.now_ms();
            let is_batch = is_topic && !records[0].is_own_write;
            let sent = match records {
                _ if is_batch => produce(access, keyspace.name(), records).await,
                [record] if self.kind == Kind::Stock && record.value.is_some() => {
                    stock::update(&keyspace, record).await
                }
                [record]
                    if self.kind == Kind::Invoices
                        && record.value.is_some()
                        && record.serial.is_multiple_of(2) =>
                {
                    invoices::update(&keyspace, record, self.extras).await
                }
                [record] => put(&keyspace, record).await,
                _ => append(&keyspace, records).await,
            };
            for record in records {
                (record.sent_ms, record.acked_ms) = (sent_ms, access.clock.now_ms());
            }
            sent.map_err(|problem| problem.at(&place))
        }))
        .await?;
        wave.sort_by_key(|record| record.serial);
        self.records.extend(wave);
        Ok(())
    }
}

async fn put(keyspace: &Keyspace, record: &mut Record) -> Outcome {
    let key = record.key.clone().unwrap_or_default();
    let write = match record.value.clone() {
        Some(value) => keyspace.put(key, value),
        None => keyspace.delete(key).header(SERIAL, record.serial.to_be_bytes().to_vec()),
    };
    record.stamp = write.timeout(HARNESS_TIMEOUT).await?.stamp.to_bits();
    Ok(())
}

async fn append(keyspace: &Keyspace, records: &mut [Record]) -> Outcome {
    let append = keyspace.append(records[0].key.clone().unwrap_or_default());
    let values = records.iter().filter_map(|record| record.value.clone());
    let appended = append.events(values).timeout(HARNESS_TIMEOUT).await?;
    let mut offsets = appended.offsets.unwrap_or_default();
    for (record, stamp) in records.iter_mut().zip(appended.stamps) {
        (record.stamp, record.offset) = (stamp.to_bits(), offsets.next());
    }
    Ok(())
}

async fn produce(access: &Access, topic: &str, records: &mut [Record]) -> Outcome {
    let now = DateTime::from_timestamp_millis(access.clock.now_ms().cast_signed());
    let encode = |record: &Record| {
        let serial = (SERIAL.to_owned(), record.serial.to_be_bytes().to_vec());
        rskafka::record::Record {
            key: record.key.as_deref().map(<[u8]>::to_vec),
            value: record.value.as_deref().map(<[u8]>::to_vec),
            headers: record.value.is_none().then_some(serial).into_iter().collect(),
            timestamp: now.unwrap_or_default(),
        }
    };
    let offsets = insist("an acknowledgement", async || {
        let client =
            kafka::connect(&access.brokers, topic, records[0].partition.cast_signed()).await?;
        Ok(client.produce(records.iter().map(encode).collect(), Compression::NoCompression).await?)
    })
    .await?;
    for (record, offset) in records.iter_mut().zip(offsets) {
        record.offset = offset.try_into().ok();
    }
    Ok(())
}
