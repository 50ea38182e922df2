//! [`Reader`]: a read of one key or of a page, and how its requests reach the replicas.

use starling_clock::NodeId;
use starling_storage::Provenance;

use super::answer::{ReadFailure, ReadValue};
use super::gather::ReadOutput;
use super::key::Read;
use super::range::Range;
use super::scan::Scan;
use super::spread::Spread;
use crate::base::pending::RequestNumber;
use crate::clock::instant::Instant;
use crate::local::replica::{Declined, ReplicaAnswer};
use crate::peer::WriteOutcome;
use crate::runtime::context::{OperationContext, drive_until_done};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};

/// A read in flight, and the receiver of its result.
#[derive(Debug)]
pub(crate) struct Reading<T> {
    pub(crate) reader: Reader,
    pub(crate) receiver: T,
}

impl<T> Reading<T> {
    /// Drives the reads that are ready until one ends. Returns its receiver and its result.
    pub(crate) fn next_ended(
        reads: &mut Operations<Self>,
        kernel: &mut Kernel,
    ) -> Option<(T, Result<ReadValue, ReadFailure>)> {
        let mut found = None;
        let ended = drive_until_done!(reads, kernel, |context, work| {
            found = work.reader.drive(context);
            Next::new(found.is_some(), work.reader.poll_timeout())
        })?;
        Some((ended.work.receiver, found?))
    }
}

/// Who waits for a read, and knows what it is about.
pub(crate) trait Receiver {
    /// The read as it would begin now; `None` if it cannot.
    fn read_again(&mut self, kernel: &Kernel) -> Option<Reader>;

    /// Whether the read should rather fail than wait for a degraded replica that it needs.
    fn is_optional(&self) -> bool {
        false
    }
}

impl<T: Receiver> Work for Reading<T> {
    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        match self.receiver.read_again(kernel) {
            Some(reader) => self.reader = reader,
            None => self.reader.handle_timeout(Instant(u64::MAX)),
        }
        true
    }

    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        match (replied.purpose, replied.reply) {
            (RequestPurpose::Read(number), Reply::Read(answer)) => {
                self.reader.handle_answer(RequestNumber(number), answer);
            }
            (RequestPurpose::Write(number), Reply::Outcomes(outcomes)) => {
                self.reader.handle_repaired(RequestNumber(number), &outcomes);
            }
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        self.reader.handle_timeout(kernel.now.mono);
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        match event {
            // Other replicas were asked meanwhile.
            PeerEvent::Reachable => return false,
            PeerEvent::Unreachable => self.reader.handle_unreachable(node),
            PeerEvent::Replaced => self.reader.handle_replaced(node),
        }
        true
    }

    fn handle_degraded(&mut self, _: &Kernel, node: NodeId) -> bool {
        if self.receiver.is_optional() {
            self.reader.handle_unreachable(node);
        } else {
            self.reader.handle_degraded(node);
        }
        true
    }
}

/// A read of one key or of a page.
#[derive(Debug)]
pub(crate) enum Reader {
    Read(Read),
    Scan(Scan),
    Range(Box<Range>),
    Spread(Box<Spread>),
}

impl Reader {
    /// Asks the replicas what is to be asked. Returns the result, once there is one.
    pub(crate) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
    ) -> Option<Result<ReadValue, ReadFailure>> {
        match self {
            Self::Spread(spread) => spread.drive(context),
            Self::Read(read) => {
                let partition = read.plan().partition;
                self.drive_part(context, 0, partition.as_slice())
            }
            Self::Scan(_) | Self::Range(_) => self.drive_part(context, 0, &[]),
        }
    }

    /// The same for a part of a [`Spread`], whose requests are numbered from `first` on and are
    /// about these `partitions` of the ring.
    pub(super) fn drive_part(
        &mut self,
        context: &mut OperationContext<'_>,
        first: u32,
        partitions: &[u32],
    ) -> Option<Result<ReadValue, ReadFailure>> {
        let mut answer = None;
        while let Some(output) = self.poll_output() {
            match output {
                ReadOutput::Ask { number, to, query }
                    if to == context.kernel.node()
                        && !context
                            .kernel
                            .answers_reads_of(query.keyspace().unwrap_or_default()) =>
                {
                    self.handle_answer(number, ReplicaAnswer::Declined(Declined::Incomplete));
                }
                ReadOutput::Ask { number, to, query } => {
                    context.ask_read(to, first | number.0, query.within(partitions), true);
                }
                ReadOutput::Repair { number, to, events } => {
                    context.kernel.counters.read_repairs += 1;
                    context.ask_copy(to, first | number.0, events, Provenance::ReadRepair);
                }
                ReadOutput::Answer(result) => {
                    assert!(answer.replace(result).is_none(), "a read answers once");
                }
            }
        }
        answer
    }

    fn handle_answer(&mut self, number: RequestNumber, answer: ReplicaAnswer) {
        match self {
            Self::Read(read) => read.handle_answer(number, answer),
            Self::Scan(scan) => scan.handle_answer(number, answer),
            Self::Range(range) => range.handle_answer(number, answer),
            Self::Spread(spread) => {
                if let Some((reader, number)) = spread.reader_of(number) {
                    reader.handle_answer(number, answer);
                }
            }
        }
    }

    fn handle_repaired(&mut self, number: RequestNumber, outcomes: &[WriteOutcome]) {
        match self {
            Self::Read(read) => read.handle_repaired(number, outcomes),
            Self::Scan(scan) => scan.handle_repaired(number, outcomes),
            Self::Range(range) => range.handle_repaired(number, outcomes),
            Self::Spread(spread) => {
                if let Some((reader, number)) = spread.reader_of(number) {
                    reader.handle_repaired(number, outcomes);
                }
            }
        }
    }

    fn handle_unreachable(&mut self, node: NodeId) {
        match self {
            Self::Read(read) => read.handle_unreachable(node),
            Self::Scan(scan) => scan.handle_unreachable(node),
            Self::Range(range) => range.handle_unreachable(node),
            Self::Spread(spread) => {
                spread.readers().for_each(|reader| reader.handle_unreachable(node));
            }
        }
    }

    fn handle_degraded(&mut self, node: NodeId) {
        match self {
            Self::Read(read) => read.handle_degraded(node),
            Self::Scan(scan) => scan.handle_degraded(node),
            Self::Range(range) => range.handle_degraded(node),
            Self::Spread(spread) => {
                spread.readers().for_each(|reader| reader.handle_degraded(node));
            }
        }
    }

    fn handle_replaced(&mut self, node: NodeId) {
        match self {
            Self::Read(read) => read.handle_replaced(node),
            Self::Scan(scan) => scan.handle_replaced(node),
            Self::Range(range) => range.handle_replaced(node),
            Self::Spread(spread) => {
                spread.readers().for_each(|reader| reader.handle_replaced(node));
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Read(read) => read.handle_timeout(now),
            Self::Scan(scan) => scan.handle_timeout(now),
            Self::Range(range) => range.handle_timeout(now),
            Self::Spread(spread) => spread.readers().for_each(|reader| reader.handle_timeout(now)),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Read(read) => read.poll_timeout(),
            Self::Scan(scan) => scan.poll_timeout(),
            Self::Range(range) => range.poll_timeout(),
            Self::Spread(spread) => spread.poll_timeout(),
        }
    }

    fn poll_output(&mut self) -> Option<ReadOutput> {
        match self {
            Self::Read(read) => read.poll_output(),
            Self::Scan(scan) => scan.poll_output(),
            Self::Range(range) => range.poll_output(),
            Self::Spread(_) => None,
        }
    }
}
