//! [`Keys`]: the keys of an erasure, where they are, and how many of them exist.
//!
//! A key gets a delete in each partition that has its records, and in no other. A delete elsewhere in
//! a topic would make consumers lose the key's next value, if they read that partition last.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Action, Attributes, Event, RequestId};

use crate::keyspaces::Keyspace;
use crate::requests::reads::answer::ReadFailure;
use crate::requests::writes::search::Places;
use crate::runtime::kernel::Kernel;

/// How many keys are searched at the same time.
const SEARCHES_MAX: usize = 128;

/// One key of an erasure.
#[derive(Debug, Default)]
pub(super) struct Key {
    /// The ring partitions in which the key gets a delete.
    pub(super) partitions: Vec<u32>,
    /// In a topic, the place of the key among all keys of the request. Otherwise its place among
    /// those of its partition. Every attempt of the request must give a key's delete the same id.
    number: u64,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Keys {
    request: RequestId,
    pub(super) all: BTreeMap<Bytes, Key>,
    /// The keys that are yet to be searched, and the number of searches in flight.
    unsearched: Vec<Bytes>,
    searching: usize,
    /// The searches decide the keys' partitions. Otherwise they only count.
    are_placed_by_search: bool,
    /// How many of the keys had a value or a history; `None` if that is unknown.
    pub(super) existed: Option<u32>,
}

impl Keys {
    /// `all_partitions` is for a topic without a key index, which may have a key anywhere.
    pub(super) fn new(
        kernel: &Kernel,
        keyspace: &Keyspace,
        request: RequestId,
        keys: BTreeSet<Bytes>,
        all_partitions: &[u32],
        is_counted: bool,
    ) -> Self {
        let has_index = keyspace.settings.kind.has_key_index();
        let are_placed_by_search = keyspace.is_topic() && has_index;
        let is_searched = are_placed_by_search || (is_counted && has_index);
        let unsearched = if is_searched { keys.iter().cloned().collect() } else { Vec::new() };
        let mut counts = BTreeMap::<_, u64>::new();
        let describe = |key: Bytes| {
            let only = kernel.only_place(keyspace.id, &key);
            let partitions = if has_index { only.as_slice() } else { all_partitions }.to_vec();
            let count = counts.entry(only).or_default();
            *count += 1;
            (key, Key { partitions, number: *count - 1 })
        };
        let all = keys.into_iter().map(describe).collect();
        let existed = is_searched.then_some(0);
        Self { request, all, unsearched, searching: 0, are_placed_by_search, existed }
    }

    /// The request id of a key's delete in a partition. Each partition needs its own ids: replicas
    /// treat events with the same request and key as tries of one write, even in different partitions.
    pub(super) fn id_of_delete(&self, key: &Key, partition: u32) -> RequestId {
        let client = RequestId { client: self.request.hash(), sequence: partition.into() }.hash();
        RequestId { client: client.max(1), sequence: key.number }
    }

    /// The next key to search, if there is room for another search.
    pub(super) fn poll_search(&mut self) -> Option<Bytes> {
        let key = (self.searching < SEARCHES_MAX).then(|| self.unsearched.pop())??;
        self.searching += 1;
        Some(key)
    }

    pub(super) fn are_searched(&self) -> bool {
        self.unsearched.is_empty() && self.searching == 0
    }

    /// A search has ended.
    ///
    /// # Errors
    /// The search has failed, and the erasure cannot do without it.
    pub(super) fn handle_searched(
        &mut self,
        key: &Bytes,
        found: Result<Places, ReadFailure>,
    ) -> Result<(), ReadFailure> {
        self.searching -= 1;
        let exists = match found {
            Ok(Places { newest, mut partitions }) => {
                if self.are_placed_by_search {
                    partitions.retain(|_| !mutation::is(Mutation::ErasureWithoutDelete));
                    self.all.get_mut(key).expect("it was searched").partitions = partitions;
                }
                newest.map_or(Some(false), |newest| self.has_existed(&newest))
            }
            Err(failure) if self.are_placed_by_search => return Err(failure),
            Err(ReadFailure::NotShort) => Some(true),
            Err(_) => None,
        };
        self.existed = self.existed.zip(exists).map(|(count, exists)| count + u32::from(exists));
        Ok(())
    }

    /// Whether a key with this newest event had anything to erase. That is unknown once an earlier
    /// attempt of this request has erased the key.
    fn has_existed(&self, newest: &Event) -> Option<bool> {
        let is_erased = newest.action == Action::Delete
            && Attributes::decode(&newest.attributes).is_ok_and(|it| it.is_erased());
        let own = self.id_of_delete(&self.all[&newest.key], newest.partition);
        (newest.request != own).then_some(!is_erased)
    }

    /// Keeps only the keys that were found in no partition, and searches them again. Returns whether
    /// there are any. A first write of such a key may have reached consumers between the search and
    /// the erasure, and then needs a delete too.
    pub(super) fn search_absent_again(&mut self) -> bool {
        self.all.retain(|_, key| key.partitions.is_empty());
        self.unsearched = self.all.keys().cloned().collect();
        !self.all.is_empty()
    }
}
