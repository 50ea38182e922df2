//! [`Trace`]: what a replica remembers of a change, in order to recognize its request. See
//! FORMAT.md, "Request ids".

use std::ops::RangeInclusive;

use starling_clock::Stamp;
use starling_event::array;

use crate::changes::producer_hash;
use crate::tree::Addresses;
use crate::{Change, Event, EventId, KeyspaceId, LogId, RequestId};

pub(super) const TRACE_SIZE: usize = 64;
const CRC_AT: usize = 60;

/// Field name, offset, size: the table of FORMAT.md, which a test compares.
#[cfg(test)]
pub(crate) const TRACE_LAYOUT: [(&str, usize, usize); 8] = [
    ("client", 0, 8),
    ("sequence", 8, 8),
    ("stamp", 16, 16),
    ("keyspace", 32, 8),
    ("change", 40, 8),
    ("target", 48, 8),
    ("span", 56, 4),
    ("crc", CRC_AT, 4),
];

/// The requests whose traces are looked for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    Request(RequestId),
    /// The batches of the producer with this client id.
    Producer(u64),
}

impl Wanted {
    /// The hash under which the change log's index lists them.
    pub(super) fn hash(self) -> u64 {
        match self {
            Self::Request(request) => request.hash(),
            Self::Producer(client) => producer_hash(client),
        }
    }

    pub(super) fn requests(self) -> RangeInclusive<RequestId> {
        match self {
            Self::Request(request) => request..=request,
            Self::Producer(client) => {
                RequestId { client, sequence: 0 }..=RequestId { client, sequence: u64::MAX }
            }
        }
    }

    /// A filter that has any of their traces has one of these hashes. See [`Trace::filter_hash`].
    pub(super) fn filter_hashes(self) -> [u64; 2] {
        [self.hash(), producer_hash(self.requests().start().client)]
    }
}

/// What a request has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Key { hash: u64 },
    Batch { partition: u32, span: u32 },
}

impl Target {
    pub(super) fn key(log: LogId, key: &[u8]) -> Self {
        Self::Key { hash: key_hash(log, key) }
    }
}

/// The hash by which a trace names a key.
pub(in crate::engine) fn key_hash(log: LogId, key: &[u8]) -> u64 {
    let id = EventId { keyspace: log.keyspace, key, stamp: Stamp::MAX };
    Addresses::default().only(log.partition, id).key_hash()
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trace {
    pub(super) request: RequestId,
    pub(super) stamp: Stamp,
    pub(super) keyspace: KeyspaceId,
    pub(super) change: u64,
    pub(super) target: Target,
}

impl Trace {
    pub(super) fn new(change: u64, event: &Event, key_hash: u64) -> Self {
        let target = if event.is_batch() {
            Target::Batch { partition: event.partition, span: event.span() }
        } else {
            Target::Key { hash: key_hash }
        };
        Self {
            request: event.request,
            stamp: event.stamp,
            keyspace: event.keyspace,
            change,
            target,
        }
    }

    pub(super) fn of(Change { sequence, event, .. }: &Change, addresses: &mut Addresses) -> Self {
        Self::new(*sequence, event, addresses.only(event.partition, event.id()).key_hash())
    }

    /// Its number of records, if it is a batch of this log.
    pub(super) fn span_in(&self, log: LogId) -> Option<u32> {
        let Target::Batch { partition, span } = self.target else { return None };
        (LogId { keyspace: self.keyspace, partition } == log).then_some(span)
    }

    /// Traces are sorted by this in a file.
    pub(super) fn order(&self) -> (RequestId, u64) {
        (self.request, self.change)
    }

    /// The hash under which a filter has it. A batch is also looked for by its producer alone.
    pub(super) fn filter_hash(&self) -> u64 {
        match self.target {
            Target::Key { .. } => self.request.hash(),
            Target::Batch { .. } => producer_hash(self.request.client),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (target, span) = match self.target {
            Target::Key { hash } => (hash, 0),
            Target::Batch { partition, span } => (partition.into(), span),
        };
        let start = out.len();
        out.extend(
            [self.request.client, self.request.sequence].map(u64::to_le_bytes).as_flattened(),
        );
        out.extend(self.stamp.to_bytes());
        out.extend([self.keyspace.0, self.change, target].map(u64::to_le_bytes).as_flattened());
        out.extend(span.to_le_bytes());
        out.extend(crc32c::crc32c(&out[start..]).to_le_bytes());
    }

    /// `None` if the bytes are damaged.
    pub(super) fn decode(entry: &[u8; TRACE_SIZE]) -> Option<Self> {
        let number = |at| u64::from_le_bytes(array(entry, at));
        let word = |at| u32::from_le_bytes(array(entry, at));
        (word(CRC_AT) == crc32c::crc32c(&entry[..CRC_AT])).then_some(Self {
            request: RequestId { client: number(0), sequence: number(8) },
            stamp: Stamp::from_bytes(array(entry, 16))?,
            keyspace: KeyspaceId(number(32)),
            change: number(40),
            target: match word(56) {
                0 => Target::Key { hash: number(48) },
                span => Target::Batch { partition: word(48), span },
            },
        })
    }
}
