//! [`Search`]: finds the partitions of a topic that have a key, before the key is written.
//!
//! Producers choose the partitions of their records. If a client's delete went to another partition
//! than the records of its key, a consumer's copy would depend on the order in which it reads the two.
//!
//! Invariant: a topic never drops a key's newest event in a partition. So a partition that one search
//! at QUORUM has found is found by every later one.

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, KeyspaceId, LogId};
use starling_wire::Level;

use super::put::PutPlan;
use super::put_work::WriteJob;
use super::{Writes, across, lookup};
use crate::requests::reads::answer::{ReadFailure, ReadValue};
use crate::requests::reads::key::Payloads;
use crate::requests::reads::newest_at;
use crate::requests::reads::reader::{Reader, Reading, Receiver};
use crate::requests::reads::route::ReadParams;
use crate::requests::reads::spread::Spread;
use crate::runtime::kernel::Kernel;

/// Who waits for a search.
#[derive(Debug)]
pub(crate) enum Seeker {
    Put(Box<(WriteJob, PutPlan)>),
    Ordered(Box<across::Waiting>),
    /// The operation of an erasure. It also searches keyspaces that are not topics, to count its
    /// keys.
    Erasure(u64),
}

/// Where a key is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Places {
    /// The key's newest event in any partition.
    pub(crate) newest: Option<Event>,
    /// The ring partitions that have the key, that of `newest` first. The others are searched only for
    /// erasures and for repeated writes.
    pub(crate) partitions: Vec<u32>,
}

impl Places {
    /// The partition to which a write goes, and the other partitions to which an earlier attempt of
    /// the write may have gone. `own` is the partition of a key that has no records.
    pub(super) fn route(&self, own: u32, is_repeated: bool) -> (u32, Vec<u32>) {
        let found = self.partitions.split_first();
        let Some((&target, others)) = found.filter(|_| !mutation::is(Mutation::WriteHomeOnly))
        else {
            return (own, Vec::new());
        };
        let own = Some(own).filter(|own| is_repeated && !self.partitions.contains(own));
        (target, others.iter().copied().chain(own).collect())
    }
}

/// The end of an erasure's search: its operation, the key, and where that is.
pub(crate) type Searched = (u64, Bytes, Result<Places, ReadFailure>);

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Search {
    params: ReadParams,
    key: Bytes,
    seeker: Seeker,
    found: Places,
}

impl Receiver for Search {
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader> {
        let Self { params, key, found, .. } = self;
        let keyspace = kernel.keyspaces.get_id(params.keyspace)?;
        Some(if let Some(partition) = kernel.only_place(keyspace.id, key) {
            let log = LogId { keyspace: keyspace.id, partition };
            params.key(kernel, log, key.clone(), newest_at(None), Payloads::Short)
        } else {
            let spread = Spread::of_key(kernel, keyspace, *params, key, newest_at(None));
            spread.without(&found.partitions).into()
        })
    }

    /// A put below a majority has chosen availability.
    fn is_optional(&self) -> bool {
        matches!(&self.seeker, Seeker::Put(put) if !lookup::needs_majority(&put.0, &put.1))
    }
}

impl Search {
    pub(super) fn keyspace(&self) -> KeyspaceId {
        self.params.keyspace
    }

    pub(crate) fn begin(
        writes: &mut Writes,
        kernel: &mut Kernel,
        params: ReadParams,
        key: Bytes,
        seeker: Seeker,
    ) {
        Self { params, key, seeker, found: Places::default() }.read(writes, kernel);
    }

    fn read(mut self, writes: &mut Writes, kernel: &mut Kernel) {
        match self.read_again(kernel) {
            Some(reader) => _ = writes.searches.launch(Reading { reader, receiver: self }),
            // The keyspace is gone, which the write itself will report.
            None => self.end(writes, kernel, None),
        }
    }

    /// Whether all partitions with the key are wanted, not only that of its newest event.
    fn wants_all(&self, kernel: &Kernel) -> bool {
        match &self.seeker {
            Seeker::Put(put) => put.1.event.repeated,
            Seeker::Ordered(waiting) => waiting.is_repeated(kernel),
            Seeker::Erasure(_) => kernel.only_place(self.params.keyspace, &self.key).is_none(),
        }
    }

    fn end(self, writes: &mut Writes, kernel: &mut Kernel, failure: Option<ReadFailure>) {
        let found = failure.map_or(Ok(self.found), Err);
        match self.seeker {
            Seeker::Put(put) => lookup::place(writes, kernel, put.0, put.1, found.ok()),
            Seeker::Ordered(waiting) => waiting.resume(writes, kernel, found),
            Seeker::Erasure(operation) => writes.searched.push_back((operation, self.key, found)),
        }
    }
}

/// Drives the searches that are ready.
pub(super) fn drive(writes: &mut Writes, kernel: &mut Kernel) {
    while let Some((mut search, result)) = Reading::next_ended(&mut writes.searches, kernel) {
        match result {
            Ok(ReadValue::Newest(Some(event))) if kernel.homes_of(event.log()).is_some() => {
                search.found.partitions.push(event.partition);
                search.found.newest.get_or_insert(event);
                if search.wants_all(kernel) {
                    search.read(writes, kernel);
                } else {
                    search.end(writes, kernel, None);
                }
            }
            Ok(_) => search.end(writes, kernel, None),
            Err(_) if search.is_optional() && search.params.level == Level::Quorum => {
                search.params.level = Level::One;
                search.read(writes, kernel);
            }
            Err(failure) => search.end(writes, kernel, Some(failure)),
        }
    }
}
