//! Client reads: checked, planned and driven to their answer; also the search for an earlier
//! attempt's event.
//!
//! Invariants:
//!
//! - Only home replicas of the key count, this node first if it is one. The others take turns, so
//!   that all N share the reads of a hot key. One that was late is asked last for a while.

pub mod answer;
pub mod gather;
pub mod key;
pub mod scan;

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};
use starling_storage::Provenance;
use starling_wire::{Cursor, Header, Level, PAGE_ROWS_MAX, Response, WireError};

use crate::disks::Stage;
use crate::error::Refusal;
use crate::kernel::{Asker, Kernel, check_key};
use crate::keyspaces::Keyspace;
use crate::keyspaces::settings;
use crate::quorum::{Count, Homes, Quorum};
use crate::reads::gather::{Candidates, ReadOutput};
use crate::reads::key::{Question, Read, ReadPlan};
use crate::reads::scan::{Scan, ScanPlan, range_homes};
use crate::replica::{Declined, ReplicaAnswer};
use crate::types::{Client, Instant};
use crate::work::{ReadWork, Reader, Sink, Work};
use crate::writes::continue_retry;

/// How long a replica that was late is asked last, in milliseconds.
const LATE_MS: u64 = 1000;

/// This many reads in a row ask the same replicas, so that their questions share packets.
const READS_PER_TURN: u64 = 16;

/// 2^64 divided by the golden ratio.
const TURN: u64 = 0x9E37_79B9_7F4A_7C15;

/// A client's scan, as received.
pub(super) struct ScanRequest {
    pub(super) keyspace: String,
    pub(super) prefix: Bytes,
    pub(super) cursor: Option<Cursor>,
    pub(super) limit: u32,
    pub(super) deletes: bool,
    pub(super) level: Option<Level>,
}

pub(super) fn handle_read(
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    keyspace: &str,
    key: Bytes,
    level: Option<Level>,
    question: Question,
) -> Result<(), Refusal> {
    check_key(&key)?;
    if let Question::Versions { from, to, limit, .. } = &question {
        check_limit(*limit)?;
        if from > to {
            return Err(Refusal::OutOfBounds("the range of stamps ends before it begins"));
        }
    }
    let keyspace = kernel.keyspace(keyspace)?;
    let n = keyspace.settings.replication;
    let partition = kernel.cluster.partitioning(&keyspace).ring_partition_of(&key);
    let quorum = read_quorum(&keyspace, level, kernel.cluster.homes(n, partition))?;
    let candidates = candidates(kernel, quorum.homes());
    let Count { nodes: reachable, needed } = quorum.count(|node| candidates.contains(&node));
    if reachable < needed {
        let replicas = quorum.homes().iter().count();
        return Err(Refusal::Unavailable { reachable, needed, replicas });
    }
    kernel.admit()?;
    let plan = ReadPlan::new(keyspace.id, key, question, quorum);
    let candidates = within_time(kernel, candidates, header);
    launch_read(kernel, client, Reader::Read(Read::new(kernel.now.mono, plan, candidates)));
    Ok(())
}

pub(super) fn handle_scan(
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
    let range = range_homes(first, partitioning, |partition| kernel.cluster.homes(n, partition));
    let quorums = range.into_iter().map(|homes| read_quorum(&keyspace, scan.level, homes));
    let quorums = quorums.collect::<Result<_, _>>()?;
    kernel.admit()?;
    let own = kernel.node();
    let members = kernel.cluster.epoch().members().iter().map(|member| member.node);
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
    launch_read(kernel, client, Reader::Scan(Scan::new(kernel.now.mono, plan, candidates)));
    Ok(())
}

fn within_time(kernel: &Kernel, nodes: Vec<NodeId>, header: &Header) -> Candidates {
    let deadline = kernel.now.mono.plus_ms(kernel.timeout_ms(header));
    Candidates { nodes, deadline, hedge_ms: kernel.limits.hedge_after_ms }
}

fn launch_read(kernel: &mut Kernel, client: Client, reader: Reader) {
    kernel.in_flight += 1;
    kernel.counters.reads += 1;
    kernel.launch(Work::Read(ReadWork { reader, sink: Sink::Client(client) }));
}

/// The reachable homes: this node first, the others in turn.
fn candidates(kernel: &Kernel, homes: &Homes) -> Vec<NodeId> {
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
    if !kernel.late.is_empty() {
        let now = kernel.now.mono;
        candidates.sort_by_key(|node| kernel.late.get(node).is_some_and(|until| now < *until));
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

pub(super) fn drive(asker: &mut Asker<'_>, work: &mut ReadWork) -> (bool, Option<Instant>) {
    while let Some(output) = work.reader.poll_output() {
        match output {
            ReadOutput::Ask { ask, to, .. }
                if to == asker.kernel.node() && !asker.kernel.answers_reads() =>
            {
                let answer = ReplicaAnswer::Declined(Declined::Incomplete);
                work.reader.handle_answer(ask.0, answer);
            }
            ReadOutput::Ask { ask, to, query } => asker.ask_read(to, ask.0, query, true),
            ReadOutput::Repair { ask, to, events } => {
                asker.kernel.counters.read_repairs += 1;
                asker.ask_copy(to, ask.0, events, Provenance::ReadRepair);
            }
            ReadOutput::Answer(result) => match std::mem::replace(&mut work.sink, Sink::Drained) {
                Sink::Client(client) => {
                    if let Reader::Read(read) = &work.reader {
                        let until = asker.kernel.now.mono.plus_ms(LATE_MS);
                        asker.kernel.late.extend(read.late().map(|node| (node, until)));
                    }
                    if let Reader::Scan(scan) = &work.reader {
                        let many = asker.kernel.limits.scan_deletes_many;
                        asker.kernel.littered.extend(scan.littered(many));
                    }
                    asker.kernel.in_flight -= usize::from(!mutation::is(Mutation::LeakReads));
                    let response = match result {
                        Ok(value) => Response::from(value),
                        Err(failure) => Response::Error(WireError::from(failure)),
                    };
                    asker.kernel.answer(client, response);
                }
                Sink::Retry(retry) => continue_retry(asker.kernel, *retry, result),
                Sink::Drained => unreachable!("a read answers once"),
            },
        }
    }
    (matches!(work.sink, Sink::Drained), work.reader.poll_timeout())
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
