//! The driver: passes each input to its subsystem, then lets all subsystems work until none has
//! anything left to do.
//!
//! Invariants:
//!
//! - An answer finds its operation by the number of its request, which names its table.
//! - A subsystem calls only those in lower layers. What others must learn is an output, which is
//!   carried to them here before the next input that is not batchable (`batches.rs`).

mod batches;
mod degradation;
mod epochs;
mod peers;
mod registry;
mod requests;
mod snapshot;
mod subsystems;
mod turns;

use starling_clock::NodeId;

use crate::base::types::{Client, Input, Instant, Output, Ticket};
use crate::clock::instant::earlier;
use crate::clock::stamps::tell_storage;
use crate::local::storage::StorageAnswer;
use crate::logs::cuts::Cuts;
use crate::logs::tombstones::FutureHints;
use crate::repair::handoff::Handoff;
use crate::requests::writes::Writes;
use crate::runtime::kernel::{HINT, Kernel, Phase};
use crate::runtime::operations::operation_of;
use crate::runtime::work::Reply;
use crate::topology::disks::Disks;
use crate::topology::membership::gossip_now;
pub use snapshot::{Member, MemberState, Snapshot};
pub use subsystems::Core;

impl Core {
    /// Passes an input to its subsystem.
    fn route(&mut self, input: Input) {
        let kernel = &mut self.kernel;
        match input {
            Input::Request { connection, id, header, request } => {
                self.handle_request(Client::new(connection, id), header, request);
            }
            Input::Produce { id, batch } => self.producers.handle(&self.writes, kernel, id, *batch),
            // Other requests in flight run to their end; io drops their answers.
            Input::ConnectionClosed { connection } => self.queues.end_waits(Some(connection)),
            Input::Peer { from, message } => self.handle_peer(from, message),
            Input::Unsent { to, message } => self.handle_unsent(to, &message),
            Input::PeerConnected { peer, formats, .. } => self.handle_peer_connected(peer, formats),
            Input::FormatsKept(formats) => {
                kernel.formats.handle_kept(formats);
                tell_storage(kernel);
            }
            Input::PeerDisconnected { peer } => self.handle_peer_disconnected(peer),
            Input::DialFailed { address } => {
                kernel.membership.handle_dial_failed(kernel.now.mono, &address);
            }
            Input::StorageDone { ticket, answer } => self.handle_storage(ticket, answer),
            Input::Certificate(status) => self.status.profile.certificate = status,
            Input::ChangesGrew { end } => {
                kernel.with_disks(|disks, now, voters| disks.handle_grew(now, end, voters));
                self.subscriptions.tail.handle_grew(end);
            }
            Input::Gossip { from, bytes } => self.handle_gossip(from, &bytes),
            Input::PushPull { from, exchange, bytes } => {
                self.handle_push_pull(from, exchange, &bytes);
            }
            Input::PushPullAnswer { from, bytes } => self.handle_push_pull_answer(from, &bytes),
            Input::Subscribe { subscription, request } => {
                self.subscriptions.handle_subscribe(kernel, subscription, request);
            }
            Input::SubscribeLogs { subscription, request } => {
                self.subscriptions.handle_subscribe_logs(kernel, subscription, request, false);
            }
            Input::FetchLogs { subscription, request } => {
                self.subscriptions.handle_subscribe_logs(kernel, subscription, request, true);
            }
            Input::SubscriptionReady { subscription } => {
                let is_strained = self.writes.latency.is_strained(kernel.now.mono);
                self.subscriptions.handle_ready(kernel, subscription, is_strained);
            }
            Input::Unsubscribe { subscription } => {
                self.subscriptions.handle_unsubscribe(subscription);
            }
            Input::Timeout => self.handle_timeout(),
            Input::Stop => self.handle_stop(),
        }
    }

    /// When [`Input::Timeout`] is next due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let Kernel { phase, membership, disks, .. } = &self.kernel;
        // A stopping node no longer dials.
        let (dial, stop) = match *phase {
            Phase::Stopping { until } => (None, Some(until)),
            Phase::Serving => (membership.poll_dial_timeout(), None),
            Phase::Stopped => return None,
        };
        let gossip = membership.gossip.poll_timeout().map(|at| Instant(at.0));
        // This runs after every batch of inputs: a loop over a list of options costs several times as much.
        let first = earlier(earlier(earlier(self.next_timer(), gossip), dial), stop);
        let first = earlier(first, self.kernel.formats.poll_timeout());
        earlier(first, disks.poll_timeout())
    }

    fn handle_storage(&mut self, ticket: Ticket, answer: StorageAnswer) {
        self.kernel.storage_health.note_answer(ticket.0);
        let has_failed = matches!(answer, StorageAnswer::Failed(_));
        if let StorageAnswer::Failed(failure) = answer {
            let is_of_log = self.link.operations.owns(operation_of(ticket.0));
            self.kernel.storage_health.note_failure(self.kernel.now.mono, failure, is_of_log);
        }
        match &answer {
            StorageAnswer::Applied(outcomes) => {
                self.cuts.pace.note_outcomes(&self.kernel, outcomes);
            }
            StorageAnswer::PartlyApplied(results) => {
                self.cuts.pace.note_outcomes(&self.kernel, results.iter().flatten());
            }
            _ => {}
        }
        if matches!(answer, StorageAnswer::Erasures(..))
            || self.erasing.calls.owns(operation_of(ticket.0))
        {
            self.queues.handle_erased();
        }
        if let StorageAnswer::Erasures(_, report) = &answer {
            self.queues.handle_erasure_count(report.count);
        }
        if let StorageAnswer::Lacks(lacks) = answer {
            return self.backfill.handle_lacks(&self.kernel, &mut self.link, lacks);
        }
        if ticket == HINT {
            self.kernel.counters.hints_lost += u64::from(has_failed);
            return;
        }
        self.deliver(ticket.0, self.kernel.node(), Reply::Storage(answer));
    }

    /// Passes a reply to the operation that sent the request `op` to `from`, if that is still open.
    fn deliver(&mut self, op: u64, from: NodeId, reply: Reply) {
        let Some((table, kernel)) = self.table_of(operation_of(op)) else { return };
        let is_from_peer = !matches!(reply, Reply::Storage(_) | Reply::Unsent);
        if table.deliver(kernel, op, from, reply).is_err() {
            debug_assert!(
                is_from_peer,
                "the operation of {op:#x} does not handle a reply that it may get"
            );
            self.kernel.counters.malformed += 1;
        }
    }

    fn handle_timeout(&mut self) {
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Stopped {
            return;
        }
        let now = kernel.now.mono;
        kernel.membership.gossip.handle_timeout(gossip_now(now));
        self.check_health();
        self.time_out_subsystems();
        let kernel = &mut self.kernel;
        kernel.formats.handle_timeout(now);
        if kernel.disks.poll_timeout().is_some_and(|at| at <= now) {
            kernel.with_disks(Disks::handle_timeout);
        }
        self.for_each_table(|table, kernel| table.wake(kernel));
    }

    fn handle_stop(&mut self) {
        // A stopping node would refuse these writes.
        self.transactions.send_finished_statuses();
        self.drive_transactions();
        self.queues.begin_handover(self.kernel.now.mono);
        self.stop_if_handed_over();
    }

    /// Begins to stop once the queues have stored their leases. Returns whether that was now.
    fn stop_if_handed_over(&mut self) -> bool {
        let is_due = self.queues.poll_handed_over(self.kernel.now.mono);
        if is_due {
            self.begin_stop();
        }
        is_due
    }

    fn begin_stop(&mut self) {
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Serving {
            let now = kernel.now.mono;
            kernel.phase = Phase::Stopping { until: now.plus_ms(kernel.limits.stop_timeout_ms) };
            kernel.membership.gossip.leave(gossip_now(now));
            self.stamps.renew_bound(kernel);
            self.link.queue_all_deferred();
            self.groups.stop(kernel);
            self.queues.end_waits(None);
        }
    }

    /// Carries out everything that follows from an input, starts dials, and completes a stop.
    pub(crate) fn settle(&mut self) {
        if self.kernel.phase == Phase::Stopped {
            return;
        }

        // Requests about logs wait until all else is done, so that they share messages.
        while self.work() || self.link.flush() || self.begin_epoch() || self.stop_if_handed_over() {
        }
        self.drain_formats();
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Serving {
            for (peer, address) in kernel.membership.poll_dials(kernel.now.mono) {
                kernel.outputs.push_back(Output::Dial { peer: Some(peer), address });
            }
        }
        if let Phase::Stopping { until } = kernel.phase {
            // Answered writes continue until their replicas have answered or have hints.
            let is_idle = kernel.in_flight() == 0
                && !self.writes.are_lingering()
                && !kernel.is_serving_peers();
            let is_told = kernel.membership.gossip.is_leave_told();
            if until <= kernel.now.mono || (is_idle && is_told) {
                kernel.phase = Phase::Stopped;
                kernel.outputs.push_back(Output::Stopped);
            }
        }
    }

    /// One pass over the subsystems. Returns whether any had work, and may have left some to
    /// another.
    fn work(&mut self) -> bool {
        self.moves.review(&mut self.kernel);
        let has_worked = self.give_turns();
        self.update_demand();
        has_worked
    }
}

fn future_hints(handoff: &Handoff, writes: &Writes, cuts: &Cuts) -> FutureHints {
    FutureHints {
        is_readdressing: handoff.is_readdressing(),
        oldest_write: writes.oldest_stamp(cuts),
    }
}
