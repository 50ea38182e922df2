//! What a recorded script does with topics and accounts. Each request waits for its answer.

use bytes::Bytes;
use starling_core::producers::Source;
use starling_storage::RequestId;
use starling_wire::{Condition, KeyspaceSettings, Layout, Request};

use super::Script;
use crate::history::{History, Posting, SentRecord, WriteKind};

/// All nodes know of a new keyspace after this long, in milliseconds.
const KNOWN_MS: u64 = 100;

impl Script {
    fn await_answer(&mut self, id: u64) {
        self.run_until(|script| !script.world.topics.awaits(id));
    }

    /// Creates a keyspace that has this many partitions.
    pub(crate) fn create(
        &mut self,
        name: &'static str,
        keyspace: (KeyspaceSettings, Layout),
        partitions: u32,
    ) {
        self.world.plan_keyspace(name, keyspace, partitions);
        let id = self.world.create(0, name).expect("it is new");
        self.await_answer(id);
        self.run_ms(KNOWN_MS);
    }

    /// What has been recorded so far.
    pub(crate) fn history(&self) -> &History {
        &self.world.history
    }

    /// The ids of the home replicas of a keyspace's own partition.
    pub(crate) fn homes_of(&self, keyspace: &str, partition: u32) -> Vec<u64> {
        self.world.homes_of(keyspace, partition).into_iter().map(|node| node as u64 + 1).collect()
    }

    /// Sends a batch with these keys, and returns its index. `first` names the first record of a
    /// numbered one.
    pub(crate) fn send_batch(
        &mut self,
        id: u64,
        place: (&'static str, u32),
        first: Option<RequestId>,
        keys: &[&str],
    ) -> usize {
        let record = |key: &&str| {
            let value = format!("v{:.<100}", self.world.next_number());
            SentRecord { key: Some((*key).to_owned().into()), value: Some(value.into()) }
        };
        let records = keys.iter().map(record).collect();
        let index = self.world.add_batch(place, first, records);
        self.repeat_batches(id, place.0, &[index]);
        index
    }

    pub(crate) fn repeat_batches(&mut self, id: u64, topic: &'static str, indexes: &[usize]) {
        let write = &self.world.history.topics[topic].writes[indexes[0]];
        let source = (write.kind == WriteKind::Numbered)
            .then_some(Source { id: write.request.client, epoch: 0 });
        let id = self.world.send_batches(self.index(id), topic, indexes, source);
        self.await_answer(id);
    }

    pub(crate) fn put_if(
        &mut self,
        id: u64,
        topic: &'static str,
        key: Bytes,
        condition: Condition,
    ) {
        let value = format!("v{}", self.world.next_number()).into();
        let id = self.world.write_key(self.index(id), topic, (key, Some(value)), Some(condition));
        self.await_answer(id);
    }

    pub(crate) fn delete_key(&mut self, id: u64, topic: &'static str, key: Bytes) {
        let id = self.world.write_key(self.index(id), topic, (key, None), None);
        self.await_answer(id);
    }

    pub(crate) fn read_keys(&mut self, id: u64, topic: &'static str, request: Request) {
        let id = self.world.read_keys(self.index(id), topic, request);
        self.await_answer(id);
    }

    /// Reads the keys of a topic that has this many partitions, and its logs in both ways.
    pub(crate) fn read_topic(&mut self, topic: &'static str, partitions: u32) {
        self.world.read_topic(topic, (true, partitions));
        self.world.end_streams();
    }

    /// Reads the logs of such a topic for a moment, as consumers who give up then.
    pub(crate) fn try_logs(&mut self, topic: &'static str, partitions: u32) {
        self.world.read_topic(topic, (false, partitions));
        self.run_ms(KNOWN_MS);
        self.world.abandon_streams();
    }

    pub(crate) fn transfer(&mut self, id: u64, postings: Vec<Posting>) {
        let index = self.world.add_transfer(postings);
        let id = self.world.send_transfer(self.index(id), index);
        self.await_answer(id);
    }

    pub(crate) fn read_accounts(&mut self, id: u64, request: Request) {
        let id = self.world.read_accounts(self.index(id), request);
        self.await_answer(id);
    }
}
