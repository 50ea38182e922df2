//! What the clients ask: puts, deletes, batches and erasures of a few keys, and reads of every kind.

use bytes::Bytes;
use rand::RngExt;
use starling_clock::Stamp;
use starling_core::producers::{Batch, Record};
use starling_core::types::Input;
use starling_storage::Action;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_wire::codec::Blob;
use starling_wire::{EraseRequest, Level, Request};

use super::requests::{Awaited, TIMEOUT_MS};
use super::{KEYS, PARTITIONS, TABLE, TOPIC, key_name};
use crate::clients::wire;
use crate::history::{Command, KeyRequest};
use crate::world::{WALL_MS, World, any_of};

/// Size of a value, in bytes.
const VALUE_SIZE: usize = 40;

impl World {
    /// Writes or erases a key.
    pub(super) fn change_any_key(&mut self) {
        let node = self.any_node();
        let keyspace = if self.random.random() { TABLE } else { TOPIC };
        let key = self.random.random_range(0..KEYS);
        // A write that came before the key's first batch might put it into a second partition.
        if keyspace == TOPIC
            && (!self.erasures.placed.contains(&key_name(key)) || self.random.random_ratio(1, 3))
        {
            return self.produce_erasable(node, key);
        }
        match self.random.random_range(0..8) {
            0..2 => self.erase_key(node, keyspace, key),
            2 => self.write_erasable(node, keyspace, key, Action::Delete),
            _ => self.write_erasable(node, keyspace, key, Action::Put),
        }
    }

    /// The record of a request that is sent now.
    fn unanswered(&self, keyspace: &'static str, key: u64) -> KeyRequest {
        let key = (keyspace, key_name(key));
        KeyRequest { key, from_us: self.now_us, to_us: u64::MAX, is_acked: false }
    }

    /// Records a put, and returns its value.
    fn record_erasable(&mut self, keyspace: &'static str, key: u64) -> Bytes {
        let put = self.unanswered(keyspace, key);
        self.history.erasing.puts.push(put);
        self.erasures.values.draw(&mut self.random, VALUE_SIZE)
    }

    fn write_erasable(&mut self, node: usize, keyspace: &'static str, key: u64, action: Action) {
        let first = self.history.erasing.puts.len();
        let payload =
            if action == Action::Put { self.record_erasable(keyspace, key) } else { Bytes::new() };
        let command = Command::Write {
            key: key_name(key).into(),
            action,
            payload,
            level: Some(Level::Quorum),
            durability: None,
            condition: None,
        };
        let puts = first..self.history.erasing.puts.len();
        self.ask_erasing(node, wire(keyspace, &command), Awaited::Puts(puts));
    }

    /// Sends a batch with this key, and perhaps with another one of its partition.
    fn produce_erasable(&mut self, node: usize, key: u64) {
        let partition = self.partition_of_erasable(TOPIC, key);
        let mut keys = vec![key];
        let other = self.random.random_range(0..KEYS);
        if other != key && self.partition_of_erasable(TOPIC, other) == partition {
            keys.push(other);
        }
        let first = self.history.erasing.puts.len();
        let time_ms = (WALL_MS + self.now_us / 1000).cast_signed();
        let mut writer = Writer::new(0, time_ms);
        for (offset, key) in (0..).zip(keys) {
            let name = key_name(key);
            let value = self.record_erasable(TOPIC, key);
            writer.push(NewRecord {
                offset,
                time_ms,
                key: Some(name.as_bytes()),
                value: Some(&value[..]),
                headers: &[],
            });
        }
        let bytes = if self.random.random() { writer.finish() } else { writer.finish_lz4() };
        let head = Head::of(&bytes).expect("it was just written");
        let client = self.new_request().client;
        let batch = Box::new(Batch {
            keyspace: self.history.keyspaces[TOPIC].id,
            partition: Some(partition),
            source: None,
            records: vec![Record::of_batch(client, &head, bytes)],
            timeout_ms: TIMEOUT_MS.into(),
        });
        let puts = first..self.history.erasing.puts.len();
        self.post_erasing(node, Awaited::Puts(puts), |id| Input::Produce { id, batch });
    }

    fn erase_key(&mut self, node: usize, keyspace: &'static str, key: u64) {
        let index = self.history.erasing.erasures.len();
        let erasure = self.unanswered(keyspace, key);
        self.history.erasing.erasures.push(erasure);
        let request = EraseRequest::CountedKeys(vec![Blob(key_name(key).into())].into());
        let request = Request::Erase { keyspace: keyspace.into(), request };
        self.ask_erasing(node, request, Awaited::Erasure(index));
    }

    /// Reads a value, a history, all values or a log.
    pub(super) fn look_for_values(&mut self) {
        let keyspace = if self.random.random() { TABLE } else { TOPIC };
        let key = Bytes::from(key_name(self.random.random_range(0..KEYS)));
        let is_quorum = self.random.random_ratio(2, 3);
        let level = Some(if is_quorum { Level::Quorum } else { Level::One });
        let command = match self.random.random_range(0..8) {
            0 => {
                let partition = self.random.random_range(0..PARTITIONS);
                let node = any_of(&self.homes_of(keyspace, partition), &mut self.random);
                let look = self.begin_look(node, "logs", true);
                return self.read_whole_log(node, keyspace, partition, look);
            }
            1 => Command::Scan { prefix: Bytes::new(), after: None, limit: 100, level },
            2..4 => Command::Get { key, at: None, level },
            _ => Command::Versions { key, from: Stamp::ZERO, limit: 1_000, level },
        };
        let node = self.any_node();
        let look = self.begin_look(node, "reads", !is_quorum);
        self.ask_erasing(node, wire(keyspace, &command), Awaited::Look(look));
    }
}
