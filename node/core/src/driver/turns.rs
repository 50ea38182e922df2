//! The turns that carry the outputs of one subsystem to others.

use starling_clock::{NodeId, Stamp};

use crate::Core;
use crate::admin::status;
use crate::base::types::{OWN_QUEUES, OWN_TRANSACTIONS, Output};
use crate::local::storage::StorageRequest;
use crate::logs::cuts::CutsOutput;
use crate::logs::log_link::Requester;
use crate::peer::PeerMessage;
use crate::repair::bootstrap;
use crate::runtime::kernel::Phase;
use crate::seals;
use crate::topology::admission;
use crate::topology::disks::DisksOutput;
use crate::topology::format::FormatOutput;

impl Core {
    pub(super) fn drive_stamps(&mut self) {
        self.stamps.drive(&mut self.kernel);
        while let Some((operation, refusal)) = self.stamps.poll_woken() {
            let (table, _) = self.table_of(operation).expect("only operations wait for stamps");
            table.handle_stamps(operation, refusal);
        }
    }

    pub(super) fn drive_reads(&mut self) {
        self.reads.drive(&mut self.kernel);
        while let Some(partition) = self.reads.poll_tombstone_heavy() {
            self.tombstones.note_heavy(partition);
        }
    }

    pub(super) fn drive_bootstrap(&mut self) {
        let Self { bootstrap, kernel, link, comparisons, cuts, moves, .. } = self;
        bootstrap::drive(bootstrap, kernel, link, comparisons, cuts, |kernel| {
            moves.holdings.handle_filled(kernel);
        });
    }

    /// Exchanges requests about logs with replicas, and hands out the answers.
    pub(super) fn drive_link(&mut self) {
        let local = self.cuts.pace.local(&self.kernel);
        self.link.drive(&mut self.kernel, &mut self.handoff, local);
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
                Requester::Seal(_) => self.seals.handle_answer(kernel, cuts, answered),
                Requester::Backfill => {
                    self.backfill.handle_answer(kernel, &mut self.link, answered);
                }
                Requester::GroupStart => self.groups.handle_start(kernel, answered),
                Requester::Nobody => {}
            }
            // Storage must get requests in the order in which they were made, and the next one must
            // be made with a gap noted.
            self.drain_logs();
        }
    }

    /// Carries out the outputs of cuts and tombstones.
    pub(super) fn drain_logs(&mut self) {
        let kernel = &mut self.kernel;
        while let Some((requester, request)) = self.tombstones.poll_request() {
            self.link.ask(requester, request);
        }
        while let Some(output) = self.cuts.poll_output() {
            match output {
                CutsOutput::Ask(requester, request) => self.link.ask(requester, request),
                CutsOutput::Defer(decision) if kernel.phase == Phase::Serving => {
                    self.link.defer(kernel.now.mono, decision);
                }
                // A stopping node may send no further message.
                CutsOutput::Defer(decision) => self.link.ask(Requester::Nobody, decision),
                CutsOutput::Grew(log, position) => {
                    self.subscriptions.handle_log_grew(kernel, log, position);
                    self.queues.handle_log_grew(kernel, log, position.next);
                }
                CutsOutput::Missed(to, event) => self.handoff.store(kernel, to, event),
                CutsOutput::Gap => self.comparisons.handle_gap(kernel),
                CutsOutput::MayVote(log) => self.bootstrap.handle_vote(log),
            }
        }
    }

    /// Drives subscriptions, and tells the logs what those wait for.
    pub(super) fn drive_subscriptions(&mut self) {
        while let Some(keyspace) = self.agreement.poll_dropped() {
            self.subscriptions.handle_dropped(&self.kernel, &keyspace);
        }
        self.subscriptions.drive(&mut self.kernel);
        if self.are_watermarks_due() {
            let Self { kernel, subscriptions, cuts, .. } = self;
            let watched = subscriptions.take_watched_logs(kernel.now.mono, cuts.pace.lag_ms());
            self.stamps.renew_bound_if_due(kernel);
            cuts.ask_watermarks(kernel, &watched);
        }
    }

    /// Tells the logs, on all nodes, which keyspaces this node's consumers and workers wait for.
    pub(super) fn update_demand(&mut self) {
        let Self { kernel, subscriptions, queues, cuts, .. } = self;
        let demand = &mut cuts.pace.demand;
        while let Some(keyspace) =
            subscriptions.poll_newly_followed().or_else(|| queues.poll_newly_watched())
        {
            demand.note_local(kernel, keyspace);
        }
        if demand.is_round_due(kernel.now.mono) {
            let followed = subscriptions.followed_logs().into_iter().map(|log| log.keyspace);
            for keyspace in followed.chain(queues.watched_keyspaces()) {
                demand.note_local(kernel, keyspace);
            }
            demand.begin_round(kernel);
        } else {
            demand.announce_new(kernel);
        }
    }

    pub(super) fn are_watermarks_due(&self) -> bool {
        self.subscriptions.poll_timeout().is_some_and(|at| at <= self.kernel.now.mono)
    }

    pub(super) fn drive_seals(&mut self) {
        let Self { kernel, seals, agreement, link, handoff, writes, .. } = self;
        let (producers, erasing, comparisons) = (&self.producers, &self.erasing, &self.comparisons);
        let mut others =
            seals::Others { agreement, link, handoff, writes, producers, erasing, comparisons };
        seals.drive(kernel, &mut others);
    }

    pub(super) fn drive_status(&mut self) {
        let subsystems = status::Subsystems {
            subscriptions: self.subscriptions.len(),
            bootstrap: bootstrap::progress(&self.bootstrap, &self.kernel, &self.comparisons),
            log_delay_ms: self.cuts.delay_ms(&self.kernel),
        };
        self.status.drive(&mut self.kernel, &subsystems);
    }

    /// Drives the queues, and carries out their requests for stored state.
    pub(super) fn drive_queues(&mut self) {
        while let Some(keyspace) = self.agreement.poll_purged() {
            self.queues.handle_purged(&self.kernel, keyspace);
        }
        self.queues.drive(&mut self.kernel);
        while let Some((client, header, request)) = self.queues.io.table.poll_request() {
            self.handle_request(client, header, request);
        }
    }

    /// Drives the transactions, and carries out their requests for statuses.
    pub(super) fn drive_transactions(&mut self) {
        self.transactions.drive(&mut self.kernel, &mut self.writes);
        while let Some((client, header, request)) = self.transactions.poll_request() {
            self.handle_request(client, header, request);
        }
    }

    /// Hands out the answers about stored state, and carries out the requests of groups.
    pub(super) fn drain_groups(&mut self) {
        while let Some((connection, id, response)) = self.kernel.own_answers.pop_front() {
            if connection == OWN_QUEUES {
                self.queues.handle_stored(&self.kernel, id, response);
            } else if connection == OWN_TRANSACTIONS {
                self.transactions.handle_stored(&self.kernel, id, response);
            } else {
                self.groups.handle_answer(&mut self.kernel, id, response);
            }
        }
        while let Some((client, header, request)) = self.groups.table.poll_request() {
            self.handle_request(client, header, request);
        }
        while let Some(request) = self.groups.poll_request() {
            self.link.ask(Requester::GroupStart, request);
        }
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

    /// Carries out the outputs of the machine of disks.
    pub(super) fn drain_disks(&mut self) {
        while let Some(output) = self.kernel.disks.poll_output() {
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
    }
}
