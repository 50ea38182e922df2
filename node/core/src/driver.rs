//! The driver: routes inputs to the flights that wait for them, and drives every machine that has
//! something to do.
//!
//! Invariants:
//!
//! - A flight is taken out while it is driven, then kept or ended; nothing else changes it
//!   meanwhile.
//!
//! This is the only place that knows every kind of work and its owner. A new kind needs an arm in
//! [`Core::deliver`] and in [`Core::drive`].

use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};
use starling_storage::{Event, Expected, Mode, Outcome};
use starling_wire::codec::List;

use crate::admission;
use crate::agreement;
use crate::agreement::proposal::Vote;
use crate::anti_entropy::AntiEntropy;
use crate::anti_entropy::comparing;
use crate::disks::DisksOutput;
use crate::flights::{Flight, Purpose};
use crate::format::{FormatOutput, NodeFormats};
use crate::kernel::{Asker, HINT, Kernel};
use crate::membership::gossip_now;
use crate::peer::{PeerMessage, ReadAnswer, WriteOutcome};
use crate::replica::{Declined, ReplicaAnswer};
use crate::serving::WriteOptions;
use crate::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::types::{Output, Ticket};
use crate::work::{Reply, Resident, Work};
use crate::writes::{conditional, import};
use crate::{Core, changes, cuts, reads, serving, stamps, status};

impl Core {
    pub(super) fn handle_storage(&mut self, ticket: Ticket, answer: StorageAnswer) {
        let has_failed = matches!(answer, StorageAnswer::Failed(_));
        if matches!(answer, StorageAnswer::Failed(StorageFailure::Poisoned)) {
            self.kernel.poisoned = true;
        }
        if matches!(answer, StorageAnswer::Failed(StorageFailure::OutOfFiles)) {
            self.kernel.note_out_of_files();
        }
        if let StorageAnswer::Applied(outcomes) = &answer {
            self.cuts.note_outcomes(&mut self.kernel, outcomes);
        }
        if ticket == HINT {
            self.kernel.counters.hints_lost += u64::from(has_failed);
            return;
        }
        self.receive(ticket.0, self.kernel.node(), |purpose| match purpose {
            Purpose::Write(_) => Reply::Outcomes(match answer {
                StorageAnswer::Applied(outcomes) => outcomes.into_iter().map(outcome).collect(),
                StorageAnswer::Failed(failure) => vec![failed_outcome(failure)],
                _ => vec![WriteOutcome::Invalid],
            }),
            Purpose::Read(_) => Reply::Read(answer.into()),
            Purpose::Vote(_)
            | Purpose::Keyspaces
            | Purpose::Logs
            | Purpose::Hint(_)
            | Purpose::Local => Reply::Storage(answer),
        });
    }

    pub(super) fn handle_peer(&mut self, from: NodeId, message: PeerMessage) {
        let is_member = self.kernel.cluster.is_member(from);
        let kernel = &mut self.kernel;
        match message {
            PeerMessage::Write { op, epoch, disks, direct, again, provenance, sync, events } => {
                let mode = match (direct, again) {
                    (false, _) => Mode::Copy,
                    (true, false) => Mode::Direct,
                    (true, true) => Mode::Again,
                };
                let options = WriteOptions { mode, disks, provenance, sync };
                serving::serve_write(kernel, from, op, epoch, options, &events);
            }
            PeerMessage::Read { op, epoch, disks, query } => {
                serving::serve_read(kernel, from, op, epoch, disks, &query);
            }
            PeerMessage::Propose { op, ballot, known, disks, value } if is_member => {
                if kernel.knows_disks(from, Some(disks)) {
                    self.agreement.handle_propose(kernel, from, op, (ballot.0, known.0), value);
                }
            }
            PeerMessage::Keyspaces { op, stamp, disks, value } if is_member => {
                if kernel.knows_disks(from, Some(disks)) {
                    agreement::handle_keyspaces(kernel, from, op, stamp.0, &value);
                }
            }
            PeerMessage::Logs { op, epoch, disks, awaited, copies, requests } => {
                let sender = cuts::Sender { node: from, op, epoch, disks };
                self.cuts.serve(kernel, &sender, awaited, &copies, requests);
                cuts::renew_bound(kernel, &mut self.stamps);
            }
            PeerMessage::LogsDone { op, awaited, answers } => {
                self.cuts.note_peer(kernel.now.mono, awaited);
                self.handle_answer(from, op, Reply::Logs(answers.0));
            }
            PeerMessage::Judge { op, epoch, event, expected, seen, until, timeout_ms }
                if is_member =>
            {
                let (asked, limits) = ((from, op, epoch), (seen, until, timeout_ms));
                let expected = expected.map_or(Expected::Absent, |it| Expected::Version(it.0));
                conditional::serve(&mut self.writes, kernel, asked, &[event], expected, limits);
            }
            PeerMessage::Append { op, epoch, events, if_newest, seen, until, timeout_ms }
                if is_member =>
            {
                let (asked, limits) = ((from, op, epoch), (seen, until, timeout_ms));
                let expected = if if_newest { Expected::Older } else { Expected::Anything };
                conditional::serve(&mut self.writes, kernel, asked, &events, expected, limits);
            }
            PeerMessage::Judged { op, answer } => {
                self.handle_answer(from, op, Reply::Condition(answer));
            }
            PeerMessage::Time { wall_ms, time_ms, age_ms } if is_member => {
                let told = starling_clock::Told { wall_ms, time_ms, age_ms };
                self.stamps.handle_told(kernel, from, told);
            }
            PeerMessage::Formats(formats) => kernel.formats.handle_told(from, formats),
            PeerMessage::Propose { .. }
            | PeerMessage::Keyspaces { .. }
            | PeerMessage::Judge { .. }
            | PeerMessage::Append { .. }
            | PeerMessage::Time { .. } => {}
            PeerMessage::Written { op, outcomes } => {
                self.handle_answer(from, op, Reply::Outcomes(outcomes.0));
            }
            PeerMessage::ReadDone { op, answer } => {
                let answer = ReplicaAnswer::from_wire(answer, |id, key| kernel.place(id, key));
                self.handle_answer(from, op, Reply::Read(answer));
            }
            PeerMessage::Voted { op, promised, accepted, value } => {
                let (promised, accepted) = (promised.0, accepted.0);
                let value = value.map(|value| value.0);
                self.handle_answer(from, op, Reply::Vote(Vote { promised, accepted, value }));
            }
            PeerMessage::KeyspacesKept { op } => {
                self.handle_answer(from, op, Reply::KeyspacesKept);
            }
            PeerMessage::Disks { disks, all, answer } => {
                self.admission.handle_disks(kernel, from, &disks, all, answer);
            }
            PeerMessage::DisksKept { admitted, time, keyspaces, disks } => {
                let from = (from, admitted);
                admission::handle_disks_kept(kernel, from, time, keyspaces.0, &disks);
            }
        }
    }

    /// A peer answered the question `op`.
    fn handle_answer(&mut self, from: NodeId, op: u64, reply: Reply) {
        if from != self.kernel.node() {
            self.receive(op, from, |_| reply);
        }
    }

    /// A message was not sent. A question fails at once, as if the peer were overloaded: the peer
    /// has not seen it. An answer that is too large for the peer's queue is replaced by a refusal,
    /// so that the peer asks elsewhere.
    pub(super) fn handle_unsent(&mut self, to: NodeId, message: &PeerMessage) {
        self.kernel.counters.unsent += 1;
        if mutation::is(Mutation::SilentQueues) {
            return;
        }
        if let PeerMessage::ReadDone { op, answer } = message
            && *answer != ReadAnswer::Overloaded
        {
            self.kernel.send(to, PeerMessage::ReadDone { op: *op, answer: ReadAnswer::Overloaded });
        }
        if let PeerMessage::LogsDone { op, awaited, answers } = message
            && !answers.is_empty()
        {
            let answers = List::default();
            self.kernel.send(to, PeerMessage::LogsDone { op: *op, awaited: *awaited, answers });
        }
        let Some(op) = message.question() else { return };
        self.receive(op, to, |purpose| match purpose {
            Purpose::Write(_) => Reply::Outcomes(vec![WriteOutcome::Overloaded]),
            Purpose::Read(_) => Reply::Read(ReplicaAnswer::Declined(Declined::Overloaded)),
            Purpose::Vote(_)
            | Purpose::Keyspaces
            | Purpose::Logs
            | Purpose::Hint(_)
            | Purpose::Local => Reply::Unsent,
        });
    }

    /// Passes a reply to the flight that asked `from` the question `op`, if that is still open.
    fn receive(&mut self, op: u64, from: NodeId, reply: impl FnOnce(Purpose) -> Reply) {
        if let Some((id, flight, purpose)) = self.kernel.flights.take_asker(op, from) {
            self.deliver(id, flight, from, purpose, reply(purpose));
        } else if let Some((id, mut flight, purpose)) = self.residents.take_asker(op, from) {
            let Resident::AntiEntropy(machine) = &mut flight.work;
            comparing::handle_reply(&mut self.kernel, machine, purpose, reply(purpose));
            self.drive_resident(id, flight);
        }
    }

    fn deliver(
        &mut self,
        id: u64,
        mut flight: Box<Flight<Work>>,
        from: NodeId,
        purpose: Purpose,
        reply: Reply,
    ) {
        let kernel = &mut self.kernel;
        let now = kernel.now.mono;
        match (&mut flight.work, purpose, reply) {
            (Work::Put(work), Purpose::Write(attempt), Reply::Outcomes(outcomes)) => {
                let outcome = outcomes.first().copied().unwrap_or(WriteOutcome::Invalid);
                work.put.handle_outcome(from, attempt, outcome);
            }
            (Work::Put(work), Purpose::Hint(target), Reply::Storage(answer)) => {
                work.put.handle_hinted(target, answer.is_done());
            }
            (Work::Import(batch), Purpose::Write(_), Reply::Outcomes(outcomes)) => {
                batch.handle_outcomes(from, &outcomes);
            }
            (Work::Produce(work), Purpose::Read(_), Reply::Read(answer)) => {
                let reached = if let ReplicaAnswer::Reached(it) = answer { Some(it) } else { None };
                work.handle_reached(from, reached);
            }
            (Work::Read(work), Purpose::Read(ask), Reply::Read(answer)) => {
                work.reader.handle_answer(ask, answer);
            }
            (Work::Read(work), Purpose::Write(ask), Reply::Outcomes(outcomes)) => {
                work.reader.handle_repaired(ask, &outcomes);
            }
            (Work::Replay(replay), Purpose::Write(batch), Reply::Outcomes(outcomes)) => {
                let is_dropped = |event: &Event| kernel.keyspaces.get_id(event.keyspace).is_none();
                replay.handle_outcomes(now, batch, &outcomes, is_dropped);
            }
            (Work::Replay(replay), Purpose::Local, Reply::Storage(answer)) => match answer {
                StorageAnswer::Hints { hints, up_to, held } => {
                    replay.handle_batch(now, hints, up_to, held);
                }
                _ => replay.handle_unreadable(now),
            },
            (Work::Proposal(work), Purpose::Vote(ask), Reply::Vote(vote)) => {
                work.proposal.handle_vote(now, from, ask, vote);
            }
            (Work::Proposal(work), Purpose::Vote(ask), Reply::Storage(answer)) => {
                work.handle_own_vote(now, from, ask, answer.is_done());
            }
            (Work::Proposal(work), Purpose::Keyspaces, Reply::KeyspacesKept) => {
                work.proposal.handle_told(from);
            }
            (Work::Proposal(work), _, Reply::Unsent) => {
                work.proposal.handle_unreachable(now, from);
            }
            (Work::ServedVote(served), Purpose::Local, Reply::Storage(answer)) => {
                served.durable = Some(answer.is_done());
            }
            (Work::Keep(keep), Purpose::Local, Reply::Storage(answer)) => {
                keep.handle_kept(now, kernel.limits.retry_ms.1, &answer);
            }
            (Work::ServedWrite(served), Purpose::Write(_), Reply::Outcomes(outcomes)) => {
                served.handle_outcomes(&outcomes);
            }
            (Work::ServedRead(served), Purpose::Read(_), Reply::Read(answer)) => {
                served.answer = Some(answer.into_wire());
            }
            (Work::KeepDisks(keep), Purpose::Local, Reply::Storage(answer)) => {
                keep.durable = Some(answer.is_done());
            }
            (Work::Subscription(work), Purpose::Local, Reply::Storage(answer)) => {
                changes::handle_storage(kernel, &mut work.machine, answer);
            }
            (Work::Tail, Purpose::Local, Reply::Storage(answer)) => {
                self.subscriptions.handle_tail(kernel, &answer);
            }
            (Work::LogSubscription(work), Purpose::Local, Reply::Storage(answer)) => {
                work.machine.handle_storage(now, answer);
            }
            (Work::Bound(bound), Purpose::Local, Reply::Storage(answer)) => {
                self.stamps.handle_bound(kernel, *bound, &answer);
                kernel.flights.end(id);
                return;
            }
            (Work::Status(client), Purpose::Local, Reply::Storage(answer)) => {
                let client = *client;
                kernel.flights.end(id);
                let progress = status::Progress {
                    subscriptions: self.subscriptions.len(),
                    copied: self.copied(),
                    has_votes: self.cuts.has_votes(&self.kernel),
                    log_delay_ms: self.cuts.delay_ms(&self.kernel),
                };
                status::answer(&mut self.kernel, &self.profile, progress, client, answer);
                return;
            }
            (Work::AskedLogs(_) | Work::ServedLogs(_), Purpose::Write(_), _) => {
                // What was not applied is still lacking.
            }
            (Work::AskedLogs(asked), Purpose::Local, Reply::Storage(answer)) => {
                asked.handle_storage(answer);
            }
            (Work::AskedLogs(asked), Purpose::Logs, Reply::Logs(replies)) => {
                cuts::handle_replies(kernel, asked, replies);
            }
            (Work::AskedLogs(asked), Purpose::Logs, Reply::Unsent) => asked.fail(),
            (Work::Conditional(work), Purpose::Logs, Reply::Condition(answer)) => {
                work.handle_answer(now, Some(answer));
            }
            (Work::Conditional(work), Purpose::Logs, Reply::Unsent) => {
                work.handle_unsent();
            }
            (Work::ServedLogs(served), Purpose::Local, Reply::Storage(answer)) => {
                served.handle_storage(answer);
            }
            // A peer answered a read with a write, or the like.
            _ => kernel.counters.malformed += 1,
        }
        self.drive(id, flight);
    }

    /// Wakes the flights whose timers have expired.
    pub(super) fn wake(&mut self) {
        // A woken machine sets its next timer to later than now, or to none, so this ends.
        let now = self.kernel.now.mono;
        while let Some(id) = self.kernel.flights.next_due(now) {
            let Some(mut flight) = self.kernel.flights.take(id) else { continue };
            match &mut flight.work {
                Work::Put(work) => work.put.handle_timeout(now),
                Work::Read(work) => work.reader.handle_timeout(now),
                Work::PendingChange(wish) => {
                    self.kernel.flights.end(id);
                    self.agreement.refuse_wish(&mut self.kernel, id, wish);
                    continue;
                }
                Work::Proposal(work) => work.proposal.handle_timeout(now),
                Work::Keep(_)
                | Work::Conditional(_)
                | Work::Import(_)
                | Work::Produce(_)
                | Work::Tail => {}
                Work::Replay(replay) => replay.handle_timeout(now),
                Work::LogSubscription(work) => work.machine.handle_timeout(now),
                Work::AskedLogs(asked) => asked.fail(),
                Work::ServedWrite(_)
                | Work::ServedRead(_)
                | Work::ServedLogs(_)
                | Work::ServedVote(_)
                | Work::KeepDisks(_)
                | Work::Bound(_)
                | Work::Subscription(_)
                | Work::Status(_) => {
                    unreachable!("they wait for storage alone, which always answers")
                }
            }
            self.drive(id, flight);
        }
        while let Some(id) = self.residents.next_due(now) {
            let Some(mut flight) = self.residents.take(id) else { continue };
            let Resident::AntiEntropy(machine) = &mut flight.work;
            comparing::handle_timeout(&self.kernel, machine);
            self.drive_resident(id, flight);
        }
    }

    /// Drives ready flights until there are none.
    pub(super) fn run(&mut self) {
        loop {
            if let Some((id, flight)) = self.kernel.flights.next_ready() {
                self.drive(id, flight);
            } else if let Some((id, flight)) = self.residents.next_ready() {
                self.drive_resident(id, flight);
            } else {
                return;
            }
        }
    }

    /// Carries out a machine's outputs, then keeps its flight or ends it.
    fn drive(&mut self, id: u64, mut flight: Box<Flight<Work>>) {
        let Self { kernel, stamps, writes, handoff, agreement, admission, cuts, .. } = self;
        let Flight { work, questions } = &mut *flight;
        let asker = &mut Asker { kernel, id, questions };
        // Whether it is done, and when to wake it.
        let (done, timer) = match work {
            Work::Put(work) => writes.drive(asker, work, stamps, handoff),
            Work::Read(work) => reads::drive(asker, work),
            Work::PendingChange(wish) => (false, Some(wish.deadline)),
            Work::Proposal(work) => agreement.drive_proposal(asker, work, stamps),
            Work::ServedVote(served) => (agreement::drive_served_vote(asker, served), None),
            Work::Keep(keep) => agreement.drive_keep(asker, keep),
            Work::Replay(replay) => handoff.drive(asker, replay),
            Work::ServedWrite(served) => (serving::drive_write(asker, served), None),
            Work::ServedRead(served) => (serving::drive_read(asker, served), None),
            Work::KeepDisks(keep) => (admission.drive(asker, keep), None),
            Work::Bound(bound) => (stamps::drive_bound(asker, *bound), None),
            Work::Subscription(work) => (self.subscriptions.drive(asker, work), None),
            Work::Tail => self.subscriptions.drive_tail(asker),
            Work::LogSubscription(work) => self.subscriptions.drive_logs(asker, work),
            Work::Status(_) => (status::drive(asker), None),
            Work::AskedLogs(asked) => cuts.drive(asker, asked),
            Work::ServedLogs(served) => (cuts.drive_served(asker, served), None),
            Work::Conditional(work) => conditional::drive(writes, cuts, asker, work, stamps),
            Work::Import(batch) => import::drive(writes, asker, batch),
            Work::Produce(work) => self.producers.drive(writes, asker, work),
        };
        if done {
            self.kernel.flights.end(id);
        } else {
            self.kernel.flights.keep(id, flight, timer);
        }
    }

    fn drive_resident(&mut self, id: u64, mut flight: Box<Flight<Resident>>) {
        let Flight { work, questions } = &mut *flight;
        let asker = &mut Asker { kernel: &mut self.kernel, id, questions };
        let Resident::AntiEntropy(machine) = work;
        let timer = comparing::drive(asker, machine);
        self.residents.keep(id, flight, timer);
    }

    /// How much a new disk has copied from the current peer, in thousandths.
    fn copied(&self) -> u32 {
        let partitions = self.kernel.cluster.epoch().partitions().count();
        let machine = self.residents.get(self.anti_entropy);
        machine.map_or(0, |Resident::AntiEntropy(machine)| machine.progress(partitions))
    }

    fn tell_anti_entropy(&mut self, tell: impl FnOnce(&mut Kernel, &mut AntiEntropy)) {
        if let Some(Resident::AntiEntropy(machine)) = self.residents.tell(self.anti_entropy) {
            tell(&mut self.kernel, machine);
        }
    }

    pub(super) fn handle_peer_connected(&mut self, peer: NodeId, formats: NodeFormats) {
        let kernel = &mut self.kernel;
        kernel.formats.handle_told(peer, formats);
        kernel.membership.handle_connected(kernel.now.mono, peer);
        kernel.with_disks(|disks, now, homes| disks.handle_connected(now, peer, homes));
        if kernel.cluster.is_member(peer) {
            stamps::tell_time(kernel, peer);
            if kernel.membership.is_reachable(peer) {
                kernel.flights.tell_all(|flight| flight.work.handle_reachable(peer));
                self.cuts.handle_reachable();
            }
            self.tell_anti_entropy(|kernel, machine| comparing::handle_peer(kernel, machine, peer));
        }
    }

    pub(super) fn handle_peer_disconnected(&mut self, peer: NodeId) {
        self.kernel.membership.handle_disconnected(self.kernel.now.mono, peer);
        self.kernel.disks.handle_disconnected(peer);
        self.kernel.formats.handle_disconnected(peer);
        self.lose(peer);
        self.tell_anti_entropy(|kernel, machine| comparing::handle_peer(kernel, machine, peer));
    }

    /// `node` does not answer.
    fn lose(&mut self, node: NodeId) {
        let now = self.kernel.now.mono;
        self.kernel.flights.tell_all(|flight| flight.work.handle_unreachable(now, node));
        self.cuts.handle_unreachable(&mut self.kernel, node);
    }

    /// `node` has another disk.
    fn forget_disk(&mut self, node: NodeId) {
        // What was written to this node's own disk is still there.
        if node != self.kernel.node() && !mutation::is(Mutation::NoGeneration) {
            let now = self.kernel.now.mono;
            self.kernel.flights.tell_all(|flight| flight.handle_replaced(now, node));
            self.tell_anti_entropy(|_, machine| machine.handle_replaced(node));
            self.cuts.handle_replaced();
        }
    }

    /// Carries out the outputs of gossip. Returns whether there were any.
    pub(super) fn drain_gossip(&mut self) -> bool {
        let mut drained = false;
        while let Some(output) = self.kernel.membership.gossip.poll_output() {
            drained = true;
            match output {
                starling_gossip::Output::Datagram { to, bytes } => {
                    self.kernel.outputs.push_back(Output::Gossip { to, bytes: bytes.into() });
                }
                starling_gossip::Output::PushPull { to, bytes } => {
                    self.kernel.outputs.push_back(Output::PushPull { to, bytes: bytes.into() });
                }
                starling_gossip::Output::MemberChanged { node, to, .. } => {
                    if to.is_up() {
                        self.cuts.handle_reachable();
                    } else {
                        self.lose(node);
                    }
                    self.tell_anti_entropy(|kernel, machine| {
                        comparing::handle_peer(kernel, machine, node);
                    });
                }
                starling_gossip::Output::StateChanged { .. } => {}
                starling_gossip::Output::RegisterChanged { name } => {
                    agreement::adopt_register(&mut self.kernel, &name);
                }
            }
        }
        drained
    }

    /// Tells subscriptions which logs grew, and sends what is to be asked about logs. Returns
    /// whether there was anything.
    pub(super) fn drain_cuts(&mut self) -> bool {
        if self.subscriptions.are_logs_followed() {
            self.cuts.note_awaited(self.kernel.now.mono);
        }
        let watched = self.subscriptions.take_watched_logs(self.kernel.now.mono);
        if !watched.is_empty() {
            cuts::renew_bound(&mut self.kernel, &mut self.stamps);
            self.cuts.ask_watermarks(&mut self.kernel, &watched);
        }
        // Subscriptions that were told have to run now, not at the next input.
        let mut has_grown = false;
        while let Some((log, position)) = self.cuts.poll_grown() {
            has_grown = true;
            self.subscriptions.handle_log_grew(&mut self.kernel, log, position);
        }
        while let Some((to, event)) = self.cuts.poll_missed() {
            self.kernel.counters.hints += 1;
            self.handoff.note_hint(to);
            let request = StorageRequest::Hint { targets: vec![to], event, sync: false };
            self.kernel.outputs.push_back(Output::Storage { ticket: HINT, request });
        }
        if self.cuts.poll_gap() {
            // It looks for what is missing whenever it is driven.
            self.tell_anti_entropy(|_, _| {});
        }
        if let Some((source, floors)) = self.cuts.poll_source() {
            self.tell_anti_entropy(|kernel, machine| match floors {
                Some(floors) => comparing::copy_from(kernel, machine, source, floors),
                None => comparing::give_up(kernel, source),
            });
        }
        self.cuts.flush(&mut self.kernel) || has_grown
    }

    /// Carries out the outputs of the machine of formats.
    pub(super) fn drain_formats(&mut self) {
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
    pub(super) fn drain_disks(&mut self) -> bool {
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
                    self.profile.disk_since = kernel.time.clock.last();
                    self.cuts.note_new_disk(kernel.time.clock.last());
                }
                DisksOutput::Replaced { node } => self.forget_disk(node),
                DisksOutput::Save => self.admission.keep(kernel, None),
                DisksOutput::Compare { with } => self.cuts.ask_floors(with),
                DisksOutput::SetBack => kernel.outputs.push_back(Output::SetBack),
                DisksOutput::Stop { other } => {
                    kernel.outputs.push_back(Output::Abandoned { other });
                }
            }
        }
        drained
    }

    pub(super) fn handle_gossip(&mut self, from: NodeId, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        let now = gossip_now(kernel.now.mono);
        if kernel.membership.gossip.handle_datagram(now, from, bytes).is_err() {
            kernel.counters.malformed += 1;
        }
    }

    pub(super) fn handle_push_pull(&mut self, from: NodeId, exchange: u64, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        let now = gossip_now(kernel.now.mono);
        match kernel.membership.gossip.handle_push_pull(now, from, bytes) {
            Ok(answer) => {
                let bytes = answer.into();
                kernel.outputs.push_back(Output::PushPullAnswer { exchange, bytes });
            }
            // The exchange ends without an answer; io's stream times out.
            Err(_) => kernel.counters.malformed += 1,
        }
    }

    pub(super) fn handle_push_pull_answer(&mut self, from: NodeId, bytes: &[u8]) {
        let kernel = &mut self.kernel;
        let now = gossip_now(kernel.now.mono);
        if kernel.membership.gossip.handle_push_pull_answer(now, from, bytes).is_err() {
            kernel.counters.malformed += 1;
        }
    }
}

/// Storage's outcome for one event, as peers are told.
fn outcome(outcome: Outcome) -> WriteOutcome {
    match outcome {
        Outcome::Applied { newest: true, .. } => WriteOutcome::Applied,
        Outcome::Applied { newest: false, .. } => WriteOutcome::Older,
        Outcome::Duplicate => WriteOutcome::Duplicate,
        Outcome::BelowFloor { .. } => WriteOutcome::BelowFloor,
        Outcome::Replaced => WriteOutcome::Replaced,
        Outcome::Superseded { newest } => WriteOutcome::Superseded(newest.into()),
        Outcome::Late => WriteOutcome::Late,
        Outcome::Closed { closed } => WriteOutcome::Closed(closed.into()),
        // Not the outcome of an event.
        Outcome::Hinted { .. } | Outcome::Done => WriteOutcome::Invalid,
    }
}

/// Why storage took none of the events, as peers are told.
fn failed_outcome(failure: StorageFailure) -> WriteOutcome {
    match failure {
        StorageFailure::Full => WriteOutcome::Full,
        StorageFailure::Poisoned => WriteOutcome::Poisoned,
        StorageFailure::Invalid => WriteOutcome::Invalid,
        // Storage could not read whether the event exists: nothing was written, and a retry may
        // work.
        StorageFailure::Damaged | StorageFailure::Busy | StorageFailure::OutOfFiles => {
            WriteOutcome::Overloaded
        }
    }
}
