//! The driver: passes each input to its owner, then lets all owners work until none has anything
//! left to do.
//!
//! Invariants:
//!
//! - An answer finds its flight by the number of its question, which names the owner.
//! - An owner calls only those in lower layers. What others must learn is an output, which is
//!   carried to them here before the input ends.
//!
//! This is the only place that knows every owner. A new one needs a line in `tables.rs` for each of
//! its tables of flights, and one in [`Core::work`].

mod epochs;
mod peers;
mod requests;
mod tables;

use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};

use crate::cuts::CutsOutput;
use crate::disks::{Disks, DisksOutput};
use crate::flights::Owner;
use crate::format::FormatOutput;
use crate::instant::earlier;
use crate::kernel::{HINT, Kernel, Phase};
use crate::log_link::Requester;
use crate::membership::gossip_now;
use crate::moves::Others;
use crate::peer::PeerMessage;
use crate::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::types::{Client, Input, Instant, Now, Output, Ticket};
use crate::work::Reply;
use crate::{Core, admission, bootstrap, status};

impl Core {
    /// Handles one input that came at `now`, whose monotonic part never goes back.
    pub fn handle(&mut self, now: Now, input: Input) {
        let kernel = &mut self.kernel;
        kernel.now = Now { mono: now.mono.max(kernel.now.mono), wall_ms: now.wall_ms };
        match input {
            Input::Request { connection, id, header, request } => {
                self.handle_request(Client::new(connection, id), header, request);
            }
            Input::Produce { id, batch } => self.producers.handle(&self.writes, kernel, id, *batch),
            // Requests in flight run to their end; io drops their answers.
            Input::ConnectionClosed { .. } => {}
            Input::Peer { from, message } => self.handle_peer(from, message),
            Input::Unsent { to, message } => self.handle_unsent(to, &message),
            Input::PeerConnected { peer, formats, .. } => self.handle_peer_connected(peer, formats),
            Input::FormatsKept(formats) => kernel.formats.handle_kept(formats),
            Input::PeerDisconnected { peer } => self.handle_peer_disconnected(peer),
            Input::DialFailed { address } => {
                kernel.membership.handle_dial_failed(kernel.now.mono, &address);
            }
            Input::StorageDone { ticket, answer } => self.handle_storage(ticket, answer),
            Input::Certificate(status) => self.status.profile.certificate = status,
            Input::ChangesGrew { end } => {
                kernel.with_disks(|disks, now, voters| disks.handle_grew(now, end, voters));
                self.subscriptions.handle_grew(end);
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
                self.subscriptions.handle_ready(kernel, subscription);
            }
            Input::Unsubscribe { subscription } => {
                self.subscriptions.handle_unsubscribe(subscription);
            }
            Input::Timeout => self.handle_timeout(),
            Input::Stop => self.handle_stop(),
        }
        self.settle();
        self.invariants();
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
        // This runs after every input: a loop over a list of options costs several times as much.
        let first = earlier(self.next_timer(), self.agreement.poll_timeout());
        let first = earlier(earlier(earlier(first, gossip), dial), stop);
        let first = earlier(first, Some(self.stamps.poll_timeout()));
        let first = earlier(first, self.cuts.poll_timeout());
        let first = earlier(first, Some(self.expiries.poll_timeout()));
        let first = earlier(first, self.tombstones.poll_timeout());
        let first = earlier(first, bootstrap::poll_timeout(&self.bootstrap, &self.kernel));
        let first = earlier(first, self.subscriptions.poll_timeout());
        let first = earlier(first, self.groups.poll_timeout());
        let first = earlier(first, self.moves.poll_timeout());
        let first = earlier(first, self.kernel.formats.poll_timeout());
        earlier(first, disks.poll_timeout())
    }

    fn handle_storage(&mut self, ticket: Ticket, answer: StorageAnswer) {
        let has_failed = matches!(answer, StorageAnswer::Failed(_));
        if matches!(answer, StorageAnswer::Failed(StorageFailure::Poisoned)) {
            self.kernel.poisoned = true;
        }
        if matches!(answer, StorageAnswer::Failed(StorageFailure::OutOfFiles)) {
            self.kernel.note_out_of_files();
        }
        // Other owners may only have filled a queue of hints.
        if matches!(answer, StorageAnswer::Failed(StorageFailure::Full))
            && Owner::of_question(ticket.0) == Some(Owner::LogLink)
        {
            self.kernel.note_no_room();
        }
        if let StorageAnswer::Applied(outcomes) = &answer {
            self.cuts.pace.note_outcomes(&self.kernel, outcomes);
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

    /// Passes a reply to the flight that asked `from` the question `op`, if that is still open.
    fn deliver(&mut self, op: u64, from: NodeId, reply: Reply) {
        let Some(owner) = Owner::of_question(op) else { return };
        let is_from_peer = !matches!(reply, Reply::Storage(_) | Reply::Unsent);
        let (table, kernel) = self.table_mut(owner);
        if table.deliver(kernel, op, from, reply).is_err() {
            debug_assert!(is_from_peer, "{owner:?} does not handle a reply that it may get");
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
        self.stamps.handle_timeout(kernel);
        self.cuts.handle_timeout(kernel, &mut self.stamps);
        self.tombstones
            .handle_timeout(kernel, &mut self.stamps, || self.writes.oldest_stamp(&self.cuts));
        self.expiries.handle_timeout(kernel);
        self.agreement.handle_timeout(kernel);
        self.groups.handle_timeout(kernel);
        let others =
            Others { comparisons: &self.comparisons, handoff: &self.handoff, writes: &self.writes };
        self.moves.handle_timeout(kernel, &mut self.link, &mut self.agreement, others);
        self.fence.expire(now);
        kernel.formats.handle_timeout(now);
        if kernel.disks.poll_timeout().is_some_and(|at| at <= now) {
            kernel.with_disks(Disks::handle_timeout);
        }
        if self.next_timer().is_some_and(|at| at <= now) {
            for owner in Owner::ALL {
                let (table, kernel) = self.table_mut(owner);
                table.wake(kernel);
            }
        }
    }

    fn handle_stop(&mut self) {
        let kernel = &mut self.kernel;
        if kernel.phase == Phase::Serving {
            let now = kernel.now.mono;
            kernel.phase = Phase::Stopping { until: now.plus_ms(kernel.limits.stop_timeout_ms) };
            kernel.membership.gossip.leave(gossip_now(now));
            self.stamps.renew_bound(kernel);
            self.groups.stop(kernel);
        }
    }

    /// Carries out everything that follows from an input, starts dials, and completes a stop.
    pub(crate) fn settle(&mut self) {
        if self.kernel.phase == Phase::Stopped {
            return;
        }

        // Requests about logs wait until all else is done, so that they share messages.
        while self.work() || self.link.flush() || self.begin_epoch() {}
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

    /// Gives each owner a turn. Returns whether any may need another.
    fn work(&mut self) -> bool {
        self.moves.review(&mut self.kernel);
        let mut has_worked = self.stamps.drive(&mut self.kernel);
        while let Some((flight, refusal)) = self.stamps.poll_woken() {
            let owner = Owner::of_flight(flight).expect("only flights wait for stamps");
            self.table_mut(owner).0.handle_stamps(flight, refusal);
        }
        has_worked |= self.work_on_logs();
        let Self { kernel, stamps, handoff, cuts, writes, link, comparisons, .. } = self;
        // Most inputs concern only these three. They leave work to owners that have had their turn
        // only by asking for a bound of the clock or for a cut, so one pass is usually enough.
        self.serving.drive(kernel);
        self.reads.drive(kernel);
        self.backups.drive(kernel);
        writes.drive(kernel, stamps, handoff, cuts);
        cuts.make_offers(kernel, stamps, comparisons);
        has_worked |= stamps.flights.has_ready()
            | cuts.has_outputs()
            | self.producers.drive(kernel, writes)
            | self.expiries.drive(kernel, writes)
            | self.agreement.drive(kernel, stamps)
            | self.admission.drive(kernel, self.agreement.voter.state())
            | comparisons.drive(kernel)
            | bootstrap::drive(&mut self.bootstrap, kernel, link, comparisons, cuts, |kernel| {
                self.moves.holdings.handle_filled(kernel);
            })
            | self.moves.drive(kernel, comparisons)
            | (!mutation::is(Mutation::NoConvergence) && handoff.start(kernel))
            | handoff.drive(kernel);
        while let Some(partition) = self.reads.poll_tombstone_heavy() {
            self.tombstones.note_heavy(partition);
        }
        has_worked |= self.drain_gossip() | self.drain_disks() | self.drain_groups();
        self.work_on_status();
        has_worked |= self.work_for_operators();
        self.work_on_subscriptions() || has_worked
    }

    /// Exchanges requests about logs with replicas, and hands out the answers.
    fn work_on_logs(&mut self) -> bool {
        let has_worked = self.link.flights.has_ready();
        if has_worked {
            let local = self.cuts.pace.local(&self.kernel);
            self.link.drive(&mut self.kernel, &mut self.handoff, local);
        }
        while let Some(answered) = self.link.poll_answer() {
            let Self { kernel, cuts, comparisons, .. } = self;
            match answered.requester {
                Requester::Survey
                | Requester::Proposer
                | Requester::Watermark
                | Requester::CatchUp
                | Requester::Rejoin
                | Requester::Reminder => cuts.handle_answer(kernel, comparisons, answered),
                Requester::Tombstones => {
                    self.tombstones.handle_answer(
                        kernel,
                        cuts,
                        comparisons.has_all(kernel),
                        answered,
                    );
                }
                Requester::Bootstrap => {
                    bootstrap::handle_answer(&mut self.bootstrap, kernel, answered);
                }
                Requester::Sweep(number) => {
                    self.moves.handle_answer(kernel, cuts, number, answered);
                }
                Requester::Backfill => {
                    self.backfill.handle_answer(kernel, &mut self.link, answered);
                }
                Requester::Nobody => {}
            }
            // Storage must get requests in the order in which they were made, and the next one must
            // be made with a gap noted.
            self.drain_logs();
        }
        self.serving_logs.drive(&mut self.kernel, &mut self.cuts) | self.drain_logs() | has_worked
    }

    /// Carries out the outputs of cuts and tombstones. Returns whether there were any.
    fn drain_logs(&mut self) -> bool {
        let (kernel, mut drained) = (&mut self.kernel, false);
        while let Some((requester, ask)) = self.tombstones.poll_ask() {
            drained = true;
            self.link.ask(requester, ask);
        }
        while let Some(output) = self.cuts.poll_output() {
            drained = true;
            match output {
                CutsOutput::Ask(requester, ask) => self.link.ask(requester, ask),
                CutsOutput::Grew(log, position) => {
                    self.subscriptions.handle_log_grew(kernel, log, position);
                }
                CutsOutput::Missed(to, event) => self.handoff.store(kernel, to, event),
                CutsOutput::Gap => self.comparisons.handle_gap(kernel),
                CutsOutput::MayVote(log) => self.bootstrap.handle_vote(log),
            }
        }
        drained
    }

    /// Drives subscriptions, and tells the logs what those wait for.
    fn work_on_subscriptions(&mut self) -> bool {
        let Self { kernel, subscriptions, cuts, .. } = self;
        while let Some(keyspace) = self.agreement.poll_dropped() {
            subscriptions.handle_dropped(kernel, &keyspace);
        }
        let has_worked = subscriptions.drive(kernel);
        if subscriptions.are_logs_followed() {
            cuts.pace.note_awaited(kernel.now.mono);
        }
        if subscriptions.poll_timeout().is_none_or(|at| kernel.now.mono < at) {
            return has_worked;
        }
        let watched = subscriptions.take_watched_logs(kernel.now.mono, cuts.pace.lag_ms());
        self.stamps.renew_bound_if_due(kernel);
        cuts.ask_watermarks(kernel, &watched);
        true
    }

    fn work_for_operators(&mut self) -> bool {
        let Self { kernel, operator, agreement, moves, comparisons, handoff, writes, .. } = self;
        let has_ready = operator.flights.has_ready();
        if has_ready {
            operator.drive(kernel, agreement, moves, Others { comparisons, handoff, writes });
        }
        has_ready
    }

    fn work_on_status(&mut self) {
        if self.status.flights.has_ready() {
            let owners = status::Owners {
                subscriptions: self.subscriptions.len(),
                bootstrap: bootstrap::progress(&self.bootstrap, &self.kernel, &self.comparisons),
                log_delay_ms: self.cuts.delay_ms(&self.kernel),
            };
            self.status.drive(&mut self.kernel, &owners);
        }
    }

    /// Carries out the requests of groups. Returns whether there were any, or answers to some.
    fn drain_groups(&mut self) -> bool {
        let mut drained = false;
        while let Some((id, response)) = self.kernel.own_answers.pop_front() {
            drained = true;
            self.groups.handle_answer(&mut self.kernel, id, response);
        }
        while let Some((client, header, request)) = self.groups.poll_request() {
            drained = true;
            self.handle_request(client, header, request);
        }
        drained
    }

    /// Carries out the outputs of the machine of formats.
    fn drain_formats(&mut self) {
        while let Some(output) = self.kernel.formats.poll_output() {
            match output {
                FormatOutput::Keep(next) => {
                    self.kernel.outputs.push_back(Output::KeepFormats(next));
                }
                FormatOutput::Tell(to, own) => self.kernel.send(to, PeerMessage::Formats(own)),
            }
        }
    }

    /// Carries out the outputs of the machine of disks. Returns whether there were any.
    fn drain_disks(&mut self) -> bool {
        let mut drained = false;
        while let Some(output) = self.kernel.disks.poll_output() {
            drained = true;
            let kernel = &mut self.kernel;
            match output {
                DisksOutput::Tell { to, answer } => admission::tell_own(kernel, to, answer),
                DisksOutput::StartClock { above } => {
                    self.stamps.start_above(kernel, above);
                    // The lost disk may have closed as much.
                    let close = Stamp::new(kernel.time.clock.last(), NodeId(u64::MAX));
                    kernel.store(StorageRequest::Logs { close, requests: Vec::new() });
                    kernel.disk_since = kernel.time.clock.last();
                }
                DisksOutput::Replaced { node } => self.forget_disk(node),
                DisksOutput::Save => self.admission.keep(kernel, None),
                DisksOutput::Fill => bootstrap::fill(&mut self.bootstrap, kernel),
                DisksOutput::SetBack => kernel.outputs.push_back(Output::SetBack),
                DisksOutput::Stop { other } => {
                    kernel.outputs.push_back(Output::Abandoned { other });
                }
            }
        }
        drained
    }

    fn invariants(&self) {
        let kernel = &self.kernel;
        kernel.invariants();
        self.writes.invariants();
        self.cuts.invariants();
        self.backups.invariants(kernel);
        let stamped =
            self.writes.puts.len() + self.writes.conditionals.len() + self.agreement.flights.len();
        assert!(self.stamps.waiting() <= stamped, "each has a flight");
        assert!(self.agreement.waiting() <= kernel.in_flight(), "each has a client");
        let delivers = !mutation::is(Mutation::NoConvergence);
        assert!(
            !delivers || self.handoff.next(kernel).is_none(),
            "hints wait for a peer that is there"
        );
    }
}
