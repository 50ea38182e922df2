//! [`Space`]: what the cluster has acknowledged of one keyspace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use starling_client::KeyspaceDefinition;

use super::Kind;
use super::erasing::Erasure;
use super::invoices::Extras;
use super::judge::Jobs;
use super::retention::Retention;

/// What a node may store for an event beside its key and its value, in bytes.
pub(super) const OVERHEAD: usize = 100;
/// Keys of a keyspace.
const KEYS: u32 = 64;

/// An acknowledged write. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// Its index in [`Space::records`]. A value begins with it, and a delete has it in a header.
    pub(super) serial: usize,
    pub(super) partition: u32,
    pub(super) key: Option<Bytes>,
    /// `None` for a delete.
    pub(super) value: Option<Bytes>,
    /// As the answer told it; for a put, as a consumer first got it.
    pub(super) offset: Option<u64>,
    /// The greatest offset that its first event can have had, if consumers got only a hidden repeat.
    pub(super) offset_max: Option<u64>,
    /// The order of its stamp; 0 for a producer's record, because producers are not told it.
    pub(super) stamp: u128,
    /// It is in a topic, and the library has written it instead of the producer.
    pub(super) is_own_write: bool,
    pub(super) sent_ms: u64,
    pub(super) acked_ms: u64,
    /// The offsets of its events that were read: several if it was repeated.
    pub(super) events: BTreeSet<u64>,
    /// The stamps of those events by offset, as far as a reader has told them. A repeated write may have
    /// been acknowledged with the stamp of any of its events.
    pub(super) event_stamps: BTreeMap<u64, u128>,
    /// The settings of its keyspace have at some time allowed the log to drop it.
    pub(super) may_go: bool,
    /// A node with a full disk has since warned that its keyspace gave way (G22). The others still store it.
    pub(super) may_give_way: bool,
    /// Only a marked delete may be left of it.
    pub(super) is_erased: bool,
    /// From when on no consumer may get it.
    pub(super) due_ms: Option<u64>,
}

/// The model of a keyspace.
#[derive(Clone, Debug)]
pub(super) struct Space {
    pub(super) kind: Kind,
    /// As it was created.
    pub(super) definition: KeyspaceDefinition,
    pub(super) retention: Retention,
    /// The writes of each key are in the order in which they were acknowledged.
    pub(super) records: Vec<Record>,
    /// In their order.
    pub(super) erasures: Vec<Erasure>,
    /// Those of the erasures whose deletes the logs lack, because a restore went back before them.
    pub(super) unannounced: Vec<Erasure>,
    /// Where the marked deletes of erasures were read, by partition and offset.
    pub(super) erased_offsets: BTreeSet<(u32, u64)>,
    /// The offsets that its group has committed, by partition.
    pub(super) commits: BTreeMap<u32, u64>,
    /// By partition, where its log ended when the keyspace last grew. Before that, it has holes for
    /// the events of other partitions.
    pub(super) grown_at: BTreeMap<u32, u64>,
    /// Whether a failover has made its logs skip offsets.
    pub(super) has_failed_over: bool,
    /// What its queue has handed out.
    pub(super) jobs: Jobs,
    /// The optional fields of its schema, if it has one.
    pub(super) extras: Extras,
    /// The number of keys that its writes are drawn from.
    pub(super) keys: u32,
    /// Draws its writes, so that they do not depend on the timing of other keyspaces.
    pub(super) random: ChaCha8Rng,
}

impl Record {
    /// The size of its key and its value.
    pub(super) fn bytes(&self) -> usize {
        self.key.iter().chain(&self.value).map(Bytes::len).sum()
    }

    /// Its offset, or else the greatest one that it can have had.
    pub(super) fn place(&self) -> Option<u64> {
        self.offset.or(self.offset_max)
    }

    /// The timestamp of this write's event at `offset`. If no consumer has reported that timestamp,
    /// returns the one with which the write was acknowledged.
    pub(super) fn stamp_at(&self, offset: Option<u64>) -> u128 {
        offset.and_then(|offset| self.event_stamps.get(&offset).copied()).unwrap_or(self.stamp)
    }

    /// Its value, unless that was erased.
    pub(super) fn live_value(&self) -> Option<&Bytes> {
        self.value.as_ref().filter(|_| !self.is_erased)
    }

    /// The most that its events take in a log of this kind, with its expiry.
    pub(super) fn stored_bytes(&self, kind: Kind) -> usize {
        self.own_bytes(kind) + self.repeats().map(|(_, bytes)| bytes).sum::<usize>()
    }

    /// The same without its repeats.
    pub(super) fn own_bytes(&self, kind: Kind) -> usize {
        self.bytes() + OVERHEAD + kind.ttl_ms().map_or(0, |_| OVERHEAD)
    }

    /// The offset of each further event of it, and the most that this takes.
    pub(super) fn repeats(&self) -> impl Iterator<Item = (u64, usize)> {
        let own = self.place().or(self.events.first().copied());
        let further = self.events.iter().filter(move |&&offset| Some(offset) != own);
        further.map(|&offset| (offset, self.bytes() + OVERHEAD))
    }
}

impl Space {
    pub(super) fn new(kind: Kind, seed: u64) -> Self {
        Self {
            kind,
            definition: kind.definition(),
            retention: kind.retention(),
            records: Vec::new(),
            erasures: Vec::new(),
            unannounced: Vec::new(),
            erased_offsets: BTreeSet::new(),
            commits: BTreeMap::new(),
            grown_at: BTreeMap::new(),
            has_failed_over: false,
            jobs: Jobs::default(),
            extras: Extras::default(),
            keys: KEYS,
            random: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    /// The name of the keyspace, and of its group.
    pub(super) fn name(&self) -> &str {
        &self.definition.settings().name
    }

    pub(super) fn log(&self, partition: u32) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(move |record| record.partition == partition)
    }

    /// One past the last known offset of a partition.
    pub(super) fn end(&self, partition: u32) -> u64 {
        self.log(partition).filter_map(|record| record.offset).max().map_or(0, |last| last + 1)
    }

    /// The writes of each key, oldest first.
    pub(super) fn histories(&self) -> BTreeMap<&Bytes, Vec<&Record>> {
        let mut histories = BTreeMap::<_, Vec<_>>::new();
        for record in &self.records {
            if let Some(key) = &record.key {
                histories.entry(key).or_default().push(record);
            }
        }
        histories
    }

    /// Those writes of a key that its history must have.
    pub(super) fn kept_versions<'a>(&self, writes: &[&'a Record]) -> Vec<&'a Record> {
        let value = writes.last().filter(|it| it.value.is_some()).map(|it| it.serial);
        let keeps_all = self.definition.settings().history_versions_max.is_none();
        let is_kept = |record: &&Record| {
            let is_history = if self.definition.is_topic() { !record.may_go } else { keeps_all };
            !record.is_erased && (is_history || Some(record.serial) == value)
        };
        // A tombstone stays only as long as an older version of its key does (G10).
        writes.iter().copied().filter(is_kept).skip_while(|it| it.value.is_none()).collect()
    }

    /// What one replica must store, in its logs and in its tree.
    pub(super) fn kept_bytes(&self) -> usize {
        let mut kept: Vec<&Record> = self.records.iter().filter(|it| !it.may_go).collect();
        if self.definition.has_key_index() {
            kept.extend(self.histories().values().flat_map(|writes| self.kept_versions(writes)));
        }
        kept.iter().map(|record| record.stored_bytes(self.kind)).sum()
    }
}
