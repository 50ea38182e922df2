//! The status and the health of a node, and the topology of the cluster, for clients.
//!
//! Invariant: a stalled disk holds up the status for about a second at most, and the health never.

mod links;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{KeyspaceId, LogId, Usage};
use starling_wire::codec::List;
use starling_wire::{
    CertificateStatus, DiskStage, DiskStatus, Fact, KeyspaceUsage, Liveness, MemberInfo,
    NodeHealth, NodeStatus, NodeUsage, PROTOCOL_VERSION, PeerHints, ReleaseInfo, Response,
    Topology,
};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::local::storage::{StorageAnswer, StorageReport, StorageRequest};
use crate::moves::Moves;
use crate::repair::bootstrap::Progress;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;
use crate::topology::disks::DiskState;
use crate::topology::format;
use links::CutLinks;

/// How long a client waits for the report of a stalled disk, in milliseconds.
const REPORT_WAIT_MS: u64 = 1000;
/// How often it is checked after that whether the disk counts as stalled, in milliseconds.
const STALL_LOOK_MS: u64 = 100;

pub(crate) fn topology(kernel: &Kernel, with_tables: bool) -> Topology {
    let cluster = &kernel.cluster;
    let tables = if with_tables { cluster.tables_on_the_wire() } else { List::default() };
    Topology {
        cluster: cluster.name().into(),
        node: kernel.node().into(),
        epoch: cluster.epoch().number(),
        epoch_digest: cluster.digest(),
        partitions: cluster.epoch().partitions().count(),
        members: members(kernel).into(),
        payload_size_max: kernel.limits.payload_size_max as u64,
        // Not that of the clock, which retries push ahead: clients would push on from there.
        time_ms: kernel.time.cluster.now_ms(kernel.now.mono.0).unwrap_or(0),
        tables,
    }
}

pub(crate) fn release(kernel: &Kernel, profile: &Profile) -> ReleaseInfo {
    let own = kernel.formats.own();
    ReleaseInfo {
        version: profile.software.as_str().into(),
        commit: profile.commit.as_str().into(),
        protocol: PROTOCOL_VERSION,
        format: own.cluster,
        directory_format: own.directory,
        format_max: own.allowed,
        format_newest: format::NEWEST,
        waits_for: kernel.formats.waits_for().map(Into::into).collect(),
    }
}

/// Answers requests for the status, each once storage has reported its part.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) operations: Operations<StorageCall<Inquiry>>,
    pub(crate) profile: Profile,
    pub(crate) links: CutLinks,
    reported: Reported,
}

/// What an inquiry is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Status,
    Usage,
    Keyspace(KeyspaceId),
}

/// A request for the status.
#[derive(Debug)]
pub(crate) struct Inquiry {
    /// `None` once it was answered without storage.
    client: Option<Client>,
    subject: Subject,
    /// When storage was asked.
    asked: Option<Instant>,
}

/// What storage has said of itself.
#[derive(Debug, Default)]
struct Reported {
    /// Empty until the first inquiry is answered.
    last: StorageReport,
    /// When storage was asked for a report that no client waits for any more.
    overdue_since: Option<Instant>,
}

impl Status {
    pub(crate) fn new(profile: Profile, ids: &mut OperationIds) -> Self {
        let links = CutLinks::default();
        Self { operations: Operations::new(ids), profile, links, reported: Reported::default() }
    }

    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        subject: Subject,
    ) -> Result<(), Refusal> {
        let client = Some(kernel.admit(client)?);
        self.operations.launch(StorageCall::new(Inquiry { client, subject, asked: None }));
        Ok(())
    }

    /// A client asks for the facts about a keyspace.
    pub(crate) fn handle_facts(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        keyspace: &str,
    ) -> Result<(), Refusal> {
        let id = kernel.keyspace(keyspace)?.id;
        self.handle(kernel, client, Subject::Keyspace(id))
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, subsystems: &Subsystems) {
        let Self { operations, profile, reported, .. } = self;
        drive_ready!(operations, kernel, |context, call| {
            if let Some(answer) = call.answer.take() {
                finish(context.kernel, profile, subsystems, reported, &call.state, answer);
                Next::Done
            } else if call.state.subject == Subject::Status {
                await_report(context, profile, subsystems, reported, &mut call.state)
            } else {
                context.ask_storage(RequestPurpose::Local, StorageRequest::Usage);
                Next::Wait(None)
            }
        });
    }

    /// The core's part of the node's health.
    pub(crate) fn health(&self, kernel: &Kernel, moves: &Moves) -> NodeHealth {
        let now = kernel.now.mono;
        let membership = &kernel.membership;
        let is_stalled = |&node: &NodeId| {
            if node == kernel.node() {
                kernel.storage_health.is_stalled()
            } else {
                membership.is_stalled(node)
            }
        };
        let is_cut = |&node: &NodeId| {
            !membership.is_reachable(node) && membership.liveness(node) == Liveness::Alive
        };
        let mut health = NodeHealth::default();
        health.requires_logins = kernel.keyspaces.logins().decision();
        health.stalled = kernel.reachable_members().filter(is_stalled).collect();
        health.status_overdue_ms = self.reported.overdue_since.map_or(0, |at| now.since_ms(at));
        health.cut_links = self.links.lasting(now).filter(is_cut).collect();
        health.standstill = moves.standstill(kernel).map(|it| it.to_string());
        health
    }
}

/// Asks storage for its report. If the disk is stalled and the report does not come, the client gets
/// the last one, and the operation only waits to learn when storage answers again.
fn await_report(
    context: &mut OperationContext<'_>,
    profile: &Profile,
    subsystems: &Subsystems,
    reported: &mut Reported,
    inquiry: &mut Inquiry,
) -> Next {
    let now = context.kernel.now.mono;
    let Some(client) = inquiry.client else { return Next::Wait(None) };
    let Some(since) = inquiry.asked else {
        if reported.overdue_since.is_some() {
            answer_status(context.kernel, profile, subsystems, client, &reported.last);
            return Next::Done;
        }
        inquiry.asked = Some(now);
        context.ask_storage(RequestPurpose::Local, StorageRequest::Status);
        return Next::Wait(Some(now.plus_ms(REPORT_WAIT_MS)));
    };
    if now.since_ms(since) < REPORT_WAIT_MS || !context.kernel.storage_health.is_stalled() {
        return Next::Wait(Some(now.plus_ms(STALL_LOOK_MS)));
    }
    inquiry.client = None;
    reported.overdue_since.get_or_insert(since);
    answer_status(context.kernel, profile, subsystems, client, &reported.last);
    Next::Wait(None)
}

/// What only the status of a node shows.
#[derive(Debug)]
pub(crate) struct Profile {
    pub(crate) software: String,
    pub(crate) commit: String,
    pub(crate) started: Instant,
    pub(crate) certificate: CertificateStatus,
    /// See [`crate::CoreConfig::has_lost_data`].
    pub(crate) has_lost_data: bool,
}

/// What other subsystems contribute.
#[derive(Debug)]
pub(crate) struct Subsystems {
    /// Open ones.
    pub(crate) subscriptions: usize,
    pub(crate) bootstrap: Progress,
    /// See [`NodeStatus::log_delay_ms`].
    pub(crate) log_delay_ms: u64,
}

/// Storage has answered.
fn finish(
    kernel: &mut Kernel,
    profile: &Profile,
    subsystems: &Subsystems,
    reported: &mut Reported,
    inquiry: &Inquiry,
    answer: StorageAnswer,
) {
    reported.overdue_since = None;
    if let StorageAnswer::Status(report) = &answer {
        reported.last.clone_from(report);
    }
    let Some(client) = inquiry.client else { return };
    match (answer, inquiry.subject) {
        (StorageAnswer::Status(report), _) => {
            answer_status(kernel, profile, subsystems, client, &report);
        }
        (StorageAnswer::Usage(usage), Subject::Keyspace(id)) => {
            let own = usage.keyspaces.get(&id);
            let bytes = own.map_or(0, |it| it.bytes.tables / 100 * it.old_version_percent);
            let facts = vec![Fact::number(Fact::OLD_VERSION_BYTES, "", bytes)];
            kernel.answer(client, Response::Facts(facts.into()));
        }
        (StorageAnswer::Usage(usage), _) => {
            let usage = usage_on_the_wire(kernel, &usage);
            kernel.answer(client, Response::Usage(usage));
        }
        _ => kernel.refuse(client, Refusal::Damaged),
    }
}

fn answer_status(
    kernel: &mut Kernel,
    profile: &Profile,
    subsystems: &Subsystems,
    client: Client,
    report: &StorageReport,
) {
    let hints = report.hints.iter().map(|&(target, pending, bytes)| {
        let target = target.into();
        PeerHints { target, pending, bytes }
    });
    let status = NodeStatus {
        node: kernel.node().into(),
        version: profile.software.as_str().into(),
        cluster: kernel.cluster.name().into(),
        uptime_ms: kernel.now.mono.since_ms(profile.started),
        clock: kernel.time.clock.last().packed(),
        wall_ms: kernel.now.wall_ms,
        wall_ahead_ms: kernel.time.cluster.wall_ahead_ms(),
        members: members(kernel).into(),
        storage: report.storage,
        hints: hints.collect(),
        writes: kernel.counters.writes,
        reads: kernel.counters.reads,
        read_repairs: kernel.counters.read_repairs,
        hints_delivered: kernel.counters.hints_delivered,
        hints_lost: kernel.counters.hints_lost,
        anti_entropy_events: kernel.counters.anti_entropy_events,
        overloaded: kernel.counters.overloaded,
        // Without this request.
        in_flight: kernel.in_flight() as u64 - 1,
        subscriptions: subsystems.subscriptions as u64,
        log_delay_ms: subsystems.log_delay_ms,
        certificate: profile.certificate,
        disk: disk_status(kernel, profile, subsystems, served(kernel, &report.lacking) > 0),
        damage: report.damage.clone(),
    };
    kernel.answer(client, Response::Status(Box::new(status)));
}

/// How many of these logs this node is a home replica of.
fn served(kernel: &Kernel, logs: &[LogId]) -> u64 {
    logs.iter().filter(|log| kernel.own_homes_of(**log).is_some()).count() as u64
}

fn usage_on_the_wire(kernel: &Kernel, usage: &Usage) -> NodeUsage {
    let keyspaces = kernel.keyspaces.stored().filter_map(|keyspace| {
        let (own, mut told) = (usage.keyspaces.get(&keyspace.id)?, KeyspaceUsage::default());
        (told.id, told.name) = (keyspace.id.0, keyspace.settings.name.clone());
        told.is_hidden = !keyspace.is_live();
        told.table_bytes = own.bytes.tables;
        told.change_bytes = own.bytes.changes;
        told.archive_bytes = own.bytes.archive;
        told.oldest_ms = own.oldest.map(|stamp| stamp.time.physical_ms());
        told.age_ms_max = own.bounds.log.age_ms;
        told.partition_bytes_max = own.bounds.log.bytes;
        told.node_bytes_max = own.bounds.keyspace_bytes;
        told.has_unenforced_bound = own.is_extended;
        told.lacking_logs = served(kernel, &own.lacking);
        told.files_given_up = own.given_way;
        Some(told)
    });
    let mut told = NodeUsage::default();
    told.files = usage.files.iter().map(|&(kind, bytes)| (kind.into(), bytes)).collect();
    told.keyspaces = keyspaces.collect();
    (told.erasures, told.erasures_on_disk) =
        (usage.erasures.count, usage.erasures.count - usage.erasures.purged);
    told
}

fn disk_status(
    kernel: &Kernel,
    profile: &Profile,
    subsystems: &Subsystems,
    is_lacking: bool,
) -> DiskStatus {
    let Progress { percent, waits_for, has_votes } = &subsystems.bootstrap;
    let (stage, percent, waits_for) = match kernel.disks.state(kernel.cluster.admitters()) {
        DiskState::Asking(waits_for) => (DiskStage::Asking, 0, waits_for),
        DiskState::New(waits_for) => (DiskStage::New, 0, waits_for),
        DiskState::Filling => (DiskStage::CatchingUp, *percent, waits_for.clone()),
        DiskState::Complete if !has_votes => (DiskStage::WithoutVotes, 100, Vec::new()),
        DiskState::Complete if is_lacking && !mutation::is(Mutation::CompleteWhileLacking) => {
            (DiskStage::CatchingUp, 99, Vec::new())
        }
        DiskState::Complete => (DiskStage::Complete, 100, Vec::new()),
    };
    let is_alone = kernel.cluster.storing().all(|node| node == kernel.node());
    let has_lost = if is_alone { profile.has_lost_data } else { kernel.disks.is_successor() };
    let lost = kernel.keyspaces.iter().filter(|keyspace| {
        has_lost && keyspace.settings.replication == 1 && keyspace.created.time <= kernel.disk_since
    });
    DiskStatus {
        id: kernel.disks.disk().0,
        stage,
        percent,
        waits_for: waits_for.into_iter().map(Into::into).collect(),
        lost: lost.map(|keyspace| keyspace.settings.name.clone()).collect(),
    }
}

fn members(kernel: &Kernel) -> Vec<MemberInfo> {
    let info = |member: &starling_ring::Member| {
        let configured = kernel.cluster.address(member.node);
        let address = kernel.membership.address(member.node).or(configured);
        MemberInfo {
            node: member.node.into(),
            address: address.unwrap_or_default().into(),
            zone: member.zone.as_str().into(),
            weight: member.weight,
            liveness: kernel.membership.liveness(member.node),
        }
    };
    kernel.cluster.epoch().members().iter().map(info).collect()
}
