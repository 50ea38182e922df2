//! The status of a node and the topology of the cluster, for clients.

use starling_mutation::{self as mutation, Mutation};
use starling_storage::{LogId, Usage};
use starling_wire::codec::List;
use starling_wire::{
    CertificateStatus, DiskStage, DiskStatus, KeyspaceUsage, MemberInfo, NodeStatus, NodeUsage,
    PROTOCOL_VERSION, PeerHints, ReleaseInfo, Response, Topology,
};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::repair::bootstrap::Progress;
use crate::runtime::asker::drive_ready;
use crate::runtime::flights::{FlightIds, Flights, Next, Purpose};
use crate::runtime::kernel::Kernel;
use crate::runtime::work::StorageCall;
use crate::topology::disks::DiskState;
use crate::topology::format;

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
        // Not that of the clock, which repetitions push ahead: clients would push on from there.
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
    pub(crate) flights: Flights<StorageCall<Inquiry>>,
    pub(crate) profile: Profile,
}

/// A request for the status.
#[derive(Debug)]
pub(crate) struct Inquiry {
    client: Client,
    /// `Status` or `Usage`.
    request: StorageRequest,
}

impl Status {
    pub(crate) fn new(profile: Profile, ids: &mut FlightIds) -> Self {
        Self { flights: Flights::new(ids), profile }
    }

    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        request: StorageRequest,
    ) -> Result<(), Refusal> {
        self.flights.launch(StorageCall::new(Inquiry { client: kernel.admit(client)?, request }));
        Ok(())
    }

    /// Drives the flights that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, owners: &Owners) {
        drive_ready!(self.flights, kernel, |asker, inquiry| {
            if let Some(report) = inquiry.answer.take() {
                answer(asker.kernel, &self.profile, owners, inquiry.state.client, report);
                Next::Done
            } else {
                asker.ask_storage(Purpose::Local, inquiry.state.request.clone());
                Next::Wait(None)
            }
        });
    }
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

/// What other owners of work contribute.
#[derive(Debug)]
pub(crate) struct Owners {
    /// Open ones.
    pub(crate) subscriptions: usize,
    pub(crate) bootstrap: Progress,
    /// See [`NodeStatus::log_delay_ms`].
    pub(crate) log_delay_ms: u64,
}

/// Storage has answered.
fn answer(
    kernel: &mut Kernel,
    profile: &Profile,
    owners: &Owners,
    client: Client,
    answer: StorageAnswer,
) {
    let report = match answer {
        StorageAnswer::Status(report) => report,
        StorageAnswer::Usage(usage) => {
            let usage = usage_on_the_wire(kernel, &usage);
            return kernel.answer(client, Response::Usage(usage));
        }
        _ => return kernel.refuse(client, Refusal::Damaged),
    };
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
        subscriptions: owners.subscriptions as u64,
        log_delay_ms: owners.log_delay_ms,
        certificate: profile.certificate,
        disk: disk_status(kernel, profile, owners, 0 < served(kernel, &report.lacking)),
        damage: report.damage,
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
    owners: &Owners,
    is_lacking: bool,
) -> DiskStatus {
    let Progress { percent, waits_for, has_votes } = &owners.bootstrap;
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
