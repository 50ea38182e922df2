//! The list of all subsystems, in the order in which they get their turns.
//!
//! A *subsystem* is the struct that is responsible for one kind of work in the core. Its entry says
//! how to create it, which tables of operations it has, when it has work, what its turn and its
//! timer do, and which invariants to check.

use bytes::Bytes;
use starling_clock::NodeId;
use starling_storage::ErasureReport;

use super::registry::subsystems;
use crate::admin::backups::Backups;
use crate::admin::operator::Operator;
use crate::admin::status::{Profile, Status};
use crate::agreement::Agreement;
use crate::base::error::StartError;
use crate::clock::instant::{Instant, earlier};
use crate::clock::stamps::Stamps;
use crate::consumers::changes::Subscriptions;
use crate::consumers::changes::inquiries::Inquiries;
use crate::consumers::groups::Groups;
use crate::consumers::queues::Queues;
use crate::logs::backfill::Backfill;
use crate::logs::cuts::Cuts;
use crate::logs::log_link::LogLink;
use crate::logs::tombstones::Tombstones;
use crate::moves::{Moves, Others};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::repair::bootstrap::{self, Bootstrap};
use crate::repair::handoff::Handoff;
use crate::requests::erasing::Erasing;
use crate::requests::expiries::Expiries;
use crate::requests::producers::Producers;
use crate::requests::reads::Reads;
use crate::requests::transactions::Transactions;
use crate::requests::writes::Writes;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{OperationIds, operation_of};
use crate::runtime::work::Table;
use crate::seals::Seals;
use crate::serving::Serving;
use crate::serving::logs::ServingLogs;
use crate::topology::admission::Admission;
use crate::topology::fence::Fence;

subsystems! {
    fn new(kernel: Kernel, ids: &mut OperationIds, metas: &[(String, Bytes)], profile: Profile, erasures: ErasureReport, seed: u64);
    for core;

    stamps: Stamps = Stamps::new(&kernel, ids) => {
        tables: [operations],
        pending: core.stamps.has_woken(),
        turn: core.drive_stamps(),
        timer: Some(core.stamps.poll_timeout()),
        timeout: core.stamps.handle_timeout(&mut core.kernel),
        check: {
            let stamped = core.writes.puts.len() + core.writes.ordered.len() + core.agreement.operations.len();
            assert!(core.stamps.waiting() <= stamped, "each has an operation");
        },
    }
    link: LogLink = LogLink::new(ids) => {
        tables: [operations],
        turn: core.drive_link(),
        timer: core.link.poll_timeout(),
        timeout: core.link.handle_timeout(core.kernel.now.mono),
    }
    backfill: Backfill = Backfill::default() => {}
    serving_logs: ServingLogs = ServingLogs::new(ids) => {
        tables: [operations],
        turn: core.serving_logs.drive(&mut core.kernel, &mut core.cuts, &core.subscriptions),
    }
    cuts: Cuts = Cuts::new(&kernel.limits) => {
        pending: core.cuts.has_outputs(),
        turn: core.drain_logs(),
        timer: core.cuts.poll_timeout(),
        timeout: core.cuts.handle_timeout(&mut core.kernel, &mut core.stamps),
        check: core.cuts.invariants(),
    }
    tombstones: Tombstones = Tombstones::new(&kernel.limits) => {
        pending: core.tombstones.has_requests(),
        turn: core.drain_logs(),
        timer: core.tombstones.poll_timeout(),
        timeout: core.tombstones.handle_timeout(&mut core.kernel, &mut core.stamps, || {
            super::future_hints(&core.handoff, &core.writes, &core.cuts)
        }),
    }
    serving: Serving = Serving::new(ids) => {
        tables: [operations],
        turn: core.serving.drive(&mut core.kernel, &mut core.cuts),
    }
    reads: Reads = Reads::new(ids) => {
        tables: [operations],
        turn: core.drive_reads(),
    }
    backups: Backups = Backups::new(ids) => {
        tables: [operations],
        turn: core.backups.drive(&mut core.kernel),
        check: core.backups.invariants(&core.kernel),
    }
    writes: Writes = Writes::new(ids) => {
        tables: [puts, bundles.operations, lookups, imports, searches, ordered],
        pending: core.cuts.has_verdicts() || core.cuts.may_offer(&core.kernel),
        turn: {
            core.writes.drive(&mut core.kernel, &mut core.stamps, &mut core.handoff, &mut core.cuts);
            core.cuts.make_offers(&mut core.kernel, &mut core.stamps, &core.comparisons);
        },
        check: core.writes.invariants(),
    }
    producers: Producers = Producers::new(ids) => {
        tables: [operations, recalls],
        pending: core.writes.has_appended(),
        turn: core.producers.drive(&mut core.kernel, &mut core.writes),
    }
    expiries: Expiries = Expiries::new(kernel.now.mono, ids) => {
        tables: [operations],
        pending: core.writes.has_expired(),
        turn: core.expiries.drive(&mut core.kernel, &mut core.writes),
        timer: Some(core.expiries.poll_timeout()),
        timeout: core.expiries.handle_timeout(&core.kernel),
    }
    agreement: Agreement = Agreement::restore(&mut kernel, metas, ids)? => {
        tables: [operations],
        pending: core.agreement.may_propose(),
        turn: core.agreement.drive(&mut core.kernel, &mut core.stamps),
        timer: core.agreement.poll_timeout(),
        timeout: core.agreement.handle_timeout(&mut core.kernel),
        check: assert!(core.agreement.waiting() <= core.kernel.in_flight(), "each has a client"),
    }
    admission: Admission = Admission::new(ids) => {
        tables: [operations],
        turn: core.admission.drive(&mut core.kernel, core.agreement.voter.state()),
    }
    comparisons: Comparisons = Comparisons::new(&kernel, ids) => {
        tables: [operations],
        turn: core.comparisons.drive(&mut core.kernel),
    }
    bootstrap: Bootstrap = bootstrap::of_disk(&kernel) => {
        pending: core.comparisons.has_copied() || bootstrap::has_work(&core.bootstrap, &core.kernel),
        turn: core.drive_bootstrap(),
        timer: bootstrap::poll_timeout(&core.bootstrap, &core.kernel),
    }
    moves: Moves = Moves::new(&mut kernel, metas, ids) => {
        tables: [holdings.operations, learner.operations],
        turn: core.moves.drive(&mut core.kernel, &mut core.comparisons),
        timer: core.moves.poll_timeout(),
        timeout: {
            let Core { kernel, moves, link, agreement, comparisons, handoff, writes, .. } = core;
            moves.handle_timeout(kernel, link, agreement, Others { comparisons, handoff, writes });
        },
        check: core.moves.invariants(&core.kernel),
    }
    seals: Seals = Seals::default() => {
        pending: core.seals.has_work(&core.kernel, &core.agreement, &core.writes),
        turn: core.drive_seals(),
        timer: core.seals.poll_timeout(),
        timeout: core.seals.handle_timeout(core.kernel.now.mono),
    }
    handoff: Handoff = Handoff::new(&kernel, ids) => {
        tables: [operations],
        pending: core.handoff.next(&core.kernel).is_some(),
        turn: core.handoff.drive(&mut core.kernel),
        check: assert!(core.handoff.next(&core.kernel).is_none(), "hints wait for a peer that is there"),
    }
    fence: Fence = Fence::default() => {
        timeout: core.fence.expire(core.kernel.now.mono),
    }
    // The kernel gets turns too, because it holds the state machines of gossip and of the disks.
    kernel: Kernel = kernel => {
        pending: core.kernel.membership.gossip.has_outputs() || core.kernel.disks.has_outputs(),
        turn: {
            core.drain_gossip();
            core.drain_disks();
        },
        timer: Some(core.kernel.check_health_at),
        check: core.kernel.invariants(),
    }
    groups: Groups = Groups::new(seed) => {
        pending: core.groups.table.has_requests() || !core.kernel.own_answers.is_empty(),
        turn: core.drain_groups(),
        timer: core.groups.poll_timeout(&core.kernel),
        timeout: core.groups.handle_timeout(&mut core.kernel),
    }
    status: Status = Status::new(profile, ids) => {
        tables: [operations],
        turn: core.drive_status(),
        timeout: core.status.links.review(&core.kernel),
    }
    operator: Operator = Operator::new(ids) => {
        tables: [operations],
        turn: {
            let Core { kernel, operator, agreement, moves, comparisons, handoff, writes, .. } = core;
            operator.drive(kernel, agreement, moves, Others { comparisons, handoff, writes });
        },
    }
    subscriptions: Subscriptions = Subscriptions::new(ids) => {
        tables: [operations, logs, tail.operations],
        pending: core.agreement.has_dropped() || core.are_watermarks_due(),
        turn: core.drive_subscriptions(),
        timer: core.subscriptions.poll_timeout(),
    }
    inquiries: Inquiries = Inquiries::new(ids) => {
        tables: [operations],
        turn: core.inquiries.drive(&mut core.kernel),
    }
    erasing: Erasing = Erasing::new(erasures, ids) => {
        tables: [requests, calls, spread.operations],
        pending: core.writes.has_news_of_erasures(),
        turn: core.erasing.drive(&mut core.kernel, &mut core.writes, &mut core.tombstones),
        timeout: core.erasing.handle_timeout(&core.kernel),
    }
    queues: Queues = Queues::new(seed, ids) => {
        tables: [receives, operations, reads],
        pending: core.queues.has_work() || core.agreement.has_purged(),
        turn: core.drive_queues(),
        timer: core.queues.poll_timeout(),
        timeout: core.queues.handle_timeout(core.kernel.now.mono),
    }
    transactions: Transactions = Transactions::new(seed) => {
        pending: core.transactions.has_work(&core.writes),
        turn: core.drive_transactions(),
        timer: core.transactions.poll_timeout(),
        timeout: core.transactions.handle_timeout(&mut core.kernel),
    }
}
