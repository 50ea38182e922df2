//! [`StorageQueue`]: the core's requests to storage, until they are answered.
//!
//! Invariants:
//!
//! - Every request counts from when it is made until its answer.
//! - The queue refuses nothing. While it has no room, nothing more is read from clients and peers.

use std::collections::BTreeMap;

use starling_core::storage::{Lane, StorageRequest};
use starling_core::types::Ticket;
use starling_storage::LogRequest;

use super::storage::{StorageThreads, Ticketed};

/// Most unanswered requests while there is room.
const REQUESTS_MAX: usize = 32 << 10;

/// Unsent requests, and the weights of all unanswered ones.
#[derive(Debug, Default)]
pub(super) struct StorageQueue {
    writes: Vec<Ticketed>,
    points: Vec<Ticketed>,
    ranges: Vec<Ticketed>,
    /// The weight of each unanswered request, by its ticket and its serial number. Requests whose answers
    /// nobody waits for share a ticket: their answers come in the order of the requests.
    weights: BTreeMap<(Ticket, u64), usize>,
    last_serial: u64,
    bytes: usize,
    /// Most bytes in unanswered requests while there is room.
    bytes_max: usize,
}

impl StorageQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Adds a request.
    pub(super) fn push(&mut self, ticket: Ticket, request: StorageRequest) {
        let bytes = weight(&request);
        self.bytes += bytes;
        self.last_serial += 1;
        self.weights.insert((ticket, self.last_serial), bytes);
        let lane = match request.lane() {
            Lane::Write => &mut self.writes,
            Lane::Point => &mut self.points,
            Lane::Range => &mut self.ranges,
        };
        lane.push((ticket, request));
    }

    /// Passes all unsent requests to the threads.
    pub(super) fn send(&mut self, threads: &StorageThreads) {
        threads.writes.send(&mut self.writes);
        threads.points.send(&mut self.points);
        threads.ranges.send(&mut self.ranges);
    }

    /// Releases the memory that was counted for an answered request.
    pub(super) fn handle_answer(&mut self, ticket: Ticket) {
        let oldest = self.weights.extract_if((ticket, 0)..=(ticket, u64::MAX), |_, _| true).next();
        let (_, bytes) = oldest.expect("storage answers what it was asked");
        self.bytes -= bytes;
    }

    /// Whether more requests may be made.
    pub(super) fn has_room(&self) -> bool {
        self.weights.len() < REQUESTS_MAX && self.bytes < self.bytes_max
    }
}

/// Approximate memory of a request and its answer. Reads may return more, but rarely all at once.
pub(super) fn weight(request: &StorageRequest) -> usize {
    const BASE: usize = 256;
    const KEYSPACE: usize = 64;
    const VALUE: usize = 4 << 10;
    const PAGE: usize = 64 << 10;
    match request {
        StorageRequest::Apply { events, .. } => {
            events.iter().map(|event| BASE + event.encoded_len()).sum()
        }
        StorageRequest::Hint { event, .. } => BASE + event.encoded_len(),
        StorageRequest::Logs { requests, .. } => {
            let voted =
                requests.iter().filter_map(LogRequest::cut).flat_map(|cut| &cut.conditional);
            PAGE + voted.map(|event| BASE + event.encoded_len()).sum::<usize>()
        }
        StorageRequest::Meta { value, .. } => BASE + value.len(),
        StorageRequest::Get { .. }
        | StorageRequest::GetAcross(..)
        | StorageRequest::Attempt { .. }
        | StorageRequest::Reached { .. } => VALUE,
        StorageRequest::Versions { .. }
        | StorageRequest::Due { .. }
        | StorageRequest::Scan { .. }
        | StorageRequest::Range(_)
        | StorageRequest::RangeAcross(_)
        | StorageRequest::Records { .. }
        | StorageRequest::Jobs { .. }
        | StorageRequest::Replaced(..)
        | StorageRequest::DueValues { .. }
        | StorageRequest::Changes { .. }
        | StorageRequest::Hints { .. }
        | StorageRequest::Log { .. }
        | StorageRequest::Count { .. }
        | StorageRequest::Hold { .. }
        | StorageRequest::Erasures(_)
        | StorageRequest::LogSizes
        | StorageRequest::Usage
        | StorageRequest::Digests { .. }
        | StorageRequest::KeyspaceDigests { .. }
        | StorageRequest::AppliedDigests { .. }
        | StorageRequest::PartitionEvents { .. } => PAGE,
        StorageRequest::Keyspaces(keyspaces) => BASE + KEYSPACE * keyspaces.len(),
        StorageRequest::Erase { erasures, .. } | StorageRequest::Hide(erasures) => {
            BASE + size_of_val(&erasures[..])
        }
        StorageRequest::HintsDelivered { .. }
        | StorageRequest::AgeTime { .. }
        | StorageRequest::AlignDigest { .. }
        | StorageRequest::ChangesAt { .. }
        | StorageRequest::LogAt { .. }
        | StorageRequest::Status => BASE,
    }
}
