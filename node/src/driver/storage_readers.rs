//! [`Readers`]: a queue of reads, and the threads that take from it.
//!
//! While the page cache answers, one thread takes all waiting reads, because waking another costs
//! more than a read. While reads wait for the disk, each thread takes one, so that their waits overlap.
//!
//! Invariants:
//!
//! - Every read that is sent before [`Readers::close`] is answered, in any order.
//! - While memory is short, large values are paced, and those that come too early are refused. A value's
//!   size is known only after the read, so the pacing of the listeners is not enough.

use std::collections::VecDeque;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use starling_core::executor::{Lookup, Reader};
use starling_core::limits::PAGE_MS;
use starling_core::storage::{StorageAnswer, StorageFailure};
use starling_core::types::Instant;
use starling_storage::{Deadline, Storage};

use super::storage::{StorageEvent, Ticketed};
use crate::io::time::Clock;
use crate::memory::MemoryGauge;

/// Values up to this many bytes are never refused for lack of memory.
const SMALL_VALUE_MAX: usize = 64 << 10;

/// What a reading thread does.
#[derive(Debug)]
enum Read {
    Request(Ticketed),
    /// Brings a key's blocks into the cache. The writer waits until all senders are dropped.
    Prefetch(Lookup, #[expect(dead_code, reason = "it is only dropped")] SyncSender<()>),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Readers {
    queue: Mutex<Queue>,
    wake: Condvar,
    is_disk_slow: fn() -> bool,
    memory: Arc<MemoryGauge>,
}

#[derive(Debug, Default)]
struct Queue {
    reads: VecDeque<Read>,
    is_closed: bool,
}

impl Readers {
    pub(super) fn new(is_disk_slow: fn() -> bool, memory: Arc<MemoryGauge>) -> Self {
        Self { queue: Mutex::default(), wake: Condvar::new(), is_disk_slow, memory }
    }

    /// Sends all of `requests`, and leaves the vector empty.
    pub(super) fn send(&self, requests: &mut Vec<Ticketed>) {
        if !requests.is_empty() {
            self.queue().reads.extend(requests.drain(..).map(Read::Request));
            self.wake.notify_one();
        }
    }

    /// If the disk is slow, reads what the writer will look up for these requests, and waits for
    /// that. The writer would otherwise wait for one key after the other.
    pub(super) fn prefetch(&self, requests: &[Ticketed], storage: &Storage) {
        if !(self.is_disk_slow)() {
            return;
        }
        let lookups: Vec<Lookup> =
            requests.iter().flat_map(|(_, request)| Lookup::all_of(request, storage)).collect();
        let mut queue = self.queue();
        if lookups.len() < 2 || queue.is_closed {
            return;
        }
        let (sender, all_done) = mpsc::sync_channel(0);
        for lookup in lookups {
            // Ahead of other reads, because all writes wait for these.
            queue.reads.push_front(Read::Prefetch(lookup, sender.clone()));
        }
        drop((queue, sender));
        self.wake.notify_one();
        _ = all_done.recv();
    }

    /// Ends the threads, once they have carried out all reads.
    pub(super) fn close(&self) {
        self.queue().is_closed = true;
        self.wake.notify_all();
    }

    /// The loop of one thread. `answer` takes the events out of its argument.
    pub(super) fn run(&self, reader: &Reader, answer: impl Fn(&mut Vec<StorageEvent>)) {
        let (mut reads, mut events) = (Vec::new(), Vec::new());
        while self.take(&mut reads) {
            for read in reads.drain(..) {
                match read {
                    Read::Prefetch(lookup, _) => reader.prefetch(&lookup),
                    Read::Request((ticket, request)) => {
                        let deadline = PageDeadline(Clock::start());
                        let mut result = reader.execute_by(request, Some(&deadline));
                        let large_bytes = bytes_of_large_values(&result);
                        if large_bytes > 0 && !self.memory.try_admit(large_bytes) {
                            result = StorageAnswer::Failed(StorageFailure::Busy);
                        }
                        events.push(StorageEvent::Done(ticket, result));
                        if large_bytes > 0 {
                            // It must not stay in memory until the rest of the batch is read.
                            answer(&mut events);
                        }
                    }
                }
            }
            answer(&mut events);
        }
    }

    /// Waits for reads, and moves this thread's share to `reads`. Returns `false` after the last.
    fn take(&self, reads: &mut Vec<Read>) -> bool {
        let is_idle = |queue: &mut Queue| queue.reads.is_empty() && !queue.is_closed;
        let waited = self.wake.wait_while(self.queue(), is_idle);
        let mut queue = waited.expect("nobody panics with this lock");
        let count =
            if (self.is_disk_slow)() { queue.reads.len().min(1) } else { queue.reads.len() };
        reads.extend(queue.reads.drain(..count));
        if !queue.reads.is_empty() {
            self.wake.notify_one();
        }
        count > 0
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nobody panics with this lock")
    }
}

/// The total size of the large values in an answer about keys. Reads of logs have a bound of their own.
fn bytes_of_large_values(answer: &StorageAnswer) -> usize {
    let events = match answer {
        StorageAnswer::Event { event, .. } => event.as_slice(),
        StorageAnswer::Events { events, .. }
        | StorageAnswer::Scanned { events, .. }
        | StorageAnswer::Ranged { events, .. } => events,
        _ => &[],
    };
    events.iter().map(|event| event.payload.len()).filter(|&size| size > SMALL_VALUE_MAX).sum()
}

/// Expires [`PAGE_MS`] after its clock was started.
#[derive(Debug)]
struct PageDeadline(Clock);

impl Deadline for PageDeadline {
    fn has_passed(&self) -> bool {
        Instant(0).plus_ms(PAGE_MS) <= self.0.mono()
    }
}

#[cfg(test)]
mod tests {
    use starling_core::storage::StorageRequest;
    use starling_core::types::Ticket;

    use super::*;
    use crate::config::Config;
    use crate::memory::MemoryPlan;

    /// How many of three waiting reads a thread takes, each time that it looks.
    fn shares(is_disk_slow: fn() -> bool) -> Vec<usize> {
        let memory = MemoryGauge::new(&MemoryPlan::on_machine(&Config::default(), None));
        let readers = Readers::new(is_disk_slow, Arc::new(memory));
        readers.send(&mut (0..3).map(|number| (Ticket(number), StorageRequest::Status)).collect());
        readers.close();
        let take = || {
            let mut reads = Vec::new();
            readers.take(&mut reads).then_some(reads.len())
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn reads_are_spread_over_threads_only_while_the_disk_is_slow() {
        assert_eq!(shares(|| false), [3]);
        assert_eq!(shares(|| true), [1, 1, 1]);
    }
}
