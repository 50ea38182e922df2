//! Client reads: checked, planned and driven to their answer.
//!
//! Invariants:
//!
//! - Only home replicas of the key count, this node first if it is one. The others take turns, so
//!   that all N share the reads of a hot key. One that was late is asked last for a while.

pub mod answer;
pub mod gather;
pub mod key;
pub(crate) mod reader;
pub mod scan;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};
use starling_wire::{Cursor, Header, Level, PAGE_ROWS_MAX, Response, WireError};

use crate::asker::Asker;
use crate::disks::Stage;
use crate::error::Refusal;
use crate::flights::{Flights, Next, Owner};
use crate::kernel::{Kernel, check_key};
use crate::keyspaces::Keyspace;
use crate::keyspaces::settings;
use crate::quorum::{Count, Homes, Quorum};
use crate::reads::gather::Candidates;
use crate::reads::key::{Question, Read, ReadPlan};
use crate::reads::reader::{Reader, Reading};
use crate::reads::scan::{Scan, ScanPlan, range_homes};
use crate::types::{Client, Instant};

/// How long a replica that was late is asked last, in milliseconds.
const LATE_MS: u64 = 1000;

/// This many reads in a row ask the same replicas, so that their questions share packets.
const READS_PER_TURN: u64 = 16;

/// 2^64 divided by the golden ratio.
const TURN: u64 = 0x9E37_79B9_7F4A_7C15;

/// A client's read of one key, as received.
pub(super) struct ReadRequest {
    pub(super) keyspace: String,
    pub(super) key: Bytes,
    pub(super) level: Option<Level>,
    pub(super) question: Question,
}

/// A client's scan, as received.
pub(super) struct ScanRequest {
    pub(super) keyspace: String,
    pub(super) prefix: Bytes,
    pub(super) cursor: Option<Cursor>,
    pub(super) limit: u32,
    pub(super) deletes: bool,
    pub(super) level: Option<Level>,
}

/// The reads that this node coordinates for clients.
#[derive(Debug)]
pub(super) struct Reads {
    pub(super) flights: Flights<Reading<Client>>,
    /// Replicas that did not answer a read in time. Until then, others are asked first.
    late: BTreeMap<NodeId, Instant>,
    /// Ring partitions in which scans pass many deletes.
    tombstone_heavy: BTreeSet<u32>,
}

impl Reads {
    pub(super) fn new(seed: u64) -> Self {
        let flights = Flights::new(Owner::Reads, seed);
        Self { flights, late: BTreeMap::new(), tombstone_heavy: BTreeSet::new() }
    }

    pub(super) fn handle_read(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        read: ReadRequest,
    ) -> Result<(), Refusal> {
        let ReadRequest { keyspace, key, level, question } = read;
        check_key(&key)?;
        if let Question::Versions { from, to, limit, .. } = &question {
            check_limit(*limit)?;
            if from > to {
                return Err(Refusal::OutOfBounds("the range of stamps ends before it begins"));
            }
        }
        let keyspace = kernel.keyspace(&keyspace)?;
        let n = keyspace.settings.replication;
        let partition = kernel.cluster.partitioning(&keyspace).ring_partition_of(&key);
        let quorum = read_quorum(&keyspace, level, kernel.cluster.homes(n, partition))?;
        let candidates = candidates(kernel, &self.late, quorum.homes());
        let Count { nodes: reachable, needed } = quorum.count(|node| candidates.contains(&node));
        if reachable < needed {
            let replicas = quorum.homes().iter().count();
            return Err(Refusal::Unavailable { reachable, needed, replicas });
        }
        let client = kernel.admit(client)?;
        let plan = ReadPlan::new(keyspace.id, key, question, quorum);
        let candidates = within_time(kernel, candidates, header);
        self.launch(kernel, client, Reader::Read(Read::new(kernel.now.mono, plan, candidates)));
        Ok(())
    }

    pub(super) fn handle_scan(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        scan: ScanRequest,
    ) -> Result<(), Refusal> {
        check_limit(scan.limit)?;
        if !scan.prefix.is_empty() {
            check_key(&scan.prefix)?;
        }
        let keyspace = kernel.keyspace(&scan.keyspace)?;
        let n = keyspace.settings.replication;
        let partitioning = kernel.cluster.partitioning(&keyspace);
        let Cursor { partition: first, after } =
            scan.cursor.unwrap_or(Cursor { partition: 0, after: None });
        if first >= partitioning.count() {
            return Err(Refusal::OutOfBounds("the cursor is beyond the last partition"));
        }
        if let Some(after) = &after {
            check_key(after)?;
        }
        let range =
            range_homes(first, partitioning, |partition| kernel.cluster.homes(n, partition));
        let quorums = range.into_iter().map(|homes| read_quorum(&keyspace, scan.level, homes));
        let quorums = quorums.collect::<Result<_, _>>()?;
        let client = kernel.admit(client)?;
        let own = kernel.node();
        let members = kernel.cluster.members();
        let mut candidates: Vec<_> =
            members.filter(|&node| kernel.membership.is_reachable(node)).collect();
        candidates.sort_by_key(|&node| node != own);
        put_complete_first(kernel, &mut candidates);
        let plan = ScanPlan {
            keyspace: keyspace.id,
            prefix: scan.prefix,
            first,
            after: after.map(|after| after.0),
            limit: scan.limit,
            deletes: scan.deletes,
            quorums,
            partitioning,
        };
        let candidates = within_time(kernel, candidates, header);
        self.launch(kernel, client, Reader::Scan(Scan::new(kernel.now.mono, plan, candidates)));
        Ok(())
    }

    fn launch(&mut self, kernel: &mut Kernel, client: Client, reader: Reader) {
        kernel.counters.reads += 1;
        self.flights.launch(Reading { reader, receiver: client });
    }

    /// Drives the flights that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        while let Some(mut flight) = self.flights.next_ready() {
            let (mut asker, work) = Asker::of(&mut flight, kernel);
            let next = self.drive_read(&mut asker, work);
            self.flights.put_back(flight, next);
        }
    }

    fn drive_read(&mut self, asker: &mut Asker<'_>, work: &mut Reading<Client>) -> Next {
        let Some(result) = work.reader.drive(asker) else {
            return Next::Wait(work.reader.poll_timeout());
        };
        let kernel = &mut *asker.kernel;
        match &work.reader {
            Reader::Read(read) => {
                let until = kernel.now.mono.plus_ms(LATE_MS);
                self.late.extend(read.late().map(|node| (node, until)));
            }
            Reader::Scan(scan) => {
                self.tombstone_heavy.extend(scan.tombstone_heavy(kernel.limits.scan_deletes_many));
            }
        }
        let response = match result {
            Ok(value) => Response::from(value),
            Err(failure) => Response::Error(WireError::from(failure)),
        };
        work.receiver.is_admitted &= !mutation::is(Mutation::LeakReads);
        kernel.answer(work.receiver, response);
        Next::Done
    }

    /// A ring partition in which scans have passed many deletes: its floor should rise soon.
    pub(super) fn poll_tombstone_heavy(&mut self) -> Option<u32> {
        self.tombstone_heavy.pop_first()
    }
}

fn within_time(kernel: &Kernel, nodes: Vec<NodeId>, header: &Header) -> Candidates {
    let deadline = kernel.now.mono.plus_ms(kernel.timeout_ms(header));
    Candidates { nodes, deadline, hedge_ms: kernel.limits.hedge_after_ms }
}

/// The reachable homes: this node first, the others in turn.
fn candidates(kernel: &Kernel, late: &BTreeMap<NodeId, Instant>, homes: &Homes) -> Vec<NodeId> {
    let own = kernel.node();
    let mut candidates: Vec<_> =
        homes.iter().filter(|&node| kernel.membership.is_reachable(node)).collect();
    candidates.sort_by_key(|&node| node != own);
    let first = usize::from(candidates.first() == Some(&own));
    let others = &mut candidates[first..];
    if !others.is_empty() {
        // Fibonacci hashing (Knuth): every key gets even turns, even if clients read their keys in
        // a pattern.
        let fraction = (kernel.counters.reads / READS_PER_TURN).wrapping_mul(TURN) >> 32;
        let turn = (fraction * others.len() as u64) >> 32;
        others.rotate_left(usize::try_from(turn).expect("below the number of replicas"));
    }
    if !late.is_empty() {
        let now = kernel.now.mono;
        candidates.sort_by_key(|node| late.get(node).is_some_and(|until| now < *until));
    }
    put_complete_first(kernel, &mut candidates);
    candidates
}

/// Moves replicas that are not known to be complete to the end: they would most likely decline.
fn put_complete_first(kernel: &Kernel, candidates: &mut [NodeId]) {
    let own = kernel.node();
    let answers = |node: NodeId| {
        if node == own {
            kernel.answers_reads()
        } else {
            kernel.disks.table().stage(node) == Some(Stage::Complete)
        }
    };
    candidates.sort_by_key(|&node| !answers(node));
}

/// The quorum that a read needs.
fn read_quorum(keyspace: &Keyspace, level: Option<Level>, homes: Homes) -> Result<Quorum, Refusal> {
    let level = level.unwrap_or(keyspace.settings.read_level);
    if level == Level::Any {
        return Err(Refusal::LevelNotForReads);
    }
    let needed = settings::needed(level, keyspace.settings.replication);
    let quorum = Quorum::new(homes, needed.into());
    if needed == 0 || !quorum.can_be_met(|_| false) {
        assert!(!mutation::is(Mutation::PanicOnLevel), "a level of {needed}");
        let replicas = quorum.homes().iter().count();
        return Err(Refusal::LevelTooLarge { needed, replicas });
    }
    Ok(quorum)
}

fn check_limit(limit: u32) -> Result<(), Refusal> {
    if (1..=PAGE_ROWS_MAX).contains(&limit) {
        Ok(())
    } else {
        Err(Refusal::OutOfBounds("limit is from 1 to 10000"))
    }
}

/// The question for a client's optional stamp.
pub(super) fn newest_at(at: Option<Stamp>) -> Question {
    Question::Newest { at: at.unwrap_or(Stamp::MAX) }
}
