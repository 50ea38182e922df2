//! `Backups`: serves what backups and restores need beside the logs of partitions.
//!
//! The client does all the planning: a node keeps nothing between two requests, except for the
//! stage of the keyspace.
//!
//! Invariants:
//!
//! - At most [`BACKUP_PAGES_MAX`] pages are in progress, so memory is bounded.
//! - Each holds the admission of its client until it is answered.

mod load;
pub(crate) mod standbys;
mod versions;

use starling_clock::NodeId;
use starling_storage::{KeyspaceId, LogId};
use starling_wire::{BackupRequest, BackupResponse, Header, Request, Response};

use crate::agreement::{Agreement, nodes_for_keyspaces};
use crate::base::error::Refusal;
use crate::base::limits::{BACKUP_PAGES_MAX, KEYSPACES_MAX};
use crate::base::types::Client;
use crate::clock::instant::Instant;
use crate::keyspaces::{Change, Enforced, Keyspace, KeyspaceSpec, LifecycleStep, Stage, WriteRule};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::requests::writes::import::check_reachable;
use crate::runtime::context::drive_ready;
use crate::runtime::kernel::{Kernel, known_part};
use crate::runtime::operations::{Next, OperationIds, Operations};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Work};
use crate::topology::format::Features;
use load::Load;
use versions::Versions;

/// The pages that this node reads or restores for clients.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(crate) operations: Operations<Page>,
}

/// A page that is being read or restored.
#[derive(Debug)]
pub(crate) struct Page {
    client: Client,
    job: Job,
    failure: Option<Refusal>,
    deadline: Instant,
}

#[derive(Debug)]
enum Job {
    Versions(Versions),
    Load(Load),
}

impl Backups {
    pub(crate) fn new(ids: &mut OperationIds) -> Self {
        Self { operations: Operations::new(ids) }
    }

    /// A client's request about a backup or a restore.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        (agreement, comparisons): (&mut Agreement, &Comparisons),
        client: Client,
        header: &Header,
        request: Request,
    ) -> Result<(), Refusal> {
        let (name, id, step) = match request {
            Request::BackupTaken { keyspaces, until_ms } => {
                let ids = keyspaces.iter().take(KEYSPACES_MAX).map(|id| KeyspaceId(*id));
                (String::new(), 0, LifecycleStep::BackedUp(ids.collect(), until_ms))
            }
            Request::Backup { keyspace, id, request } => match request {
                BackupRequest::Begin { source, settings, replication, until_ms, ttl_ms } => {
                    let spec = restored_spec(kernel, &keyspace, &settings, replication)?;
                    let step = begin(kernel, KeyspaceSpec { ttl_ms, ..spec }, source, until_ms);
                    (keyspace.0, id, step)
                }
                BackupRequest::End { replaces } => {
                    check_disks(kernel, named(kernel, &keyspace, id)?)?;
                    (keyspace.0, id, LifecycleStep::Reveal(replaces.map(KeyspaceId)))
                }
                BackupRequest::Describe => return describe(kernel, client, &keyspace, id),
                request => {
                    if BACKUP_PAGES_MAX <= self.operations.len() {
                        return Err(kernel.overloaded());
                    }
                    let job = plan(kernel, comparisons, named(kernel, &keyspace, id)?, request)?;
                    let deadline = kernel.deadline(header);
                    let client = kernel.admit(client)?;
                    self.operations.launch(Page { client, job, failure: None, deadline });
                    return Ok(());
                }
            },
            _ => unreachable!("it is for another subsystem"),
        };
        kernel.require(Features::has_keyspace_lifecycle)?;
        let change = Change::Lifecycle { name, id: KeyspaceId(id), step };
        agreement.handle_change(kernel, client, header, change)
    }

    pub(crate) fn invariants(&self, kernel: &Kernel) {
        assert!(self.operations.len() <= BACKUP_PAGES_MAX);
        assert!(self.operations.len() <= kernel.in_flight(), "each page has a client");
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, page| {
            let outcome = match (page.failure.take(), &mut page.job) {
                (Some(failure), _) => Some(Err(failure)),
                (None, Job::Versions(versions)) => versions.drive(context).map(Ok),
                (None, Job::Load(load)) => load.drive(context).map(Ok),
            };
            let next = Next::new(outcome.is_some(), Some(page.deadline));
            match outcome {
                Some(Ok(response)) => {
                    context.kernel.answer(page.client, Response::Backup(response));
                }
                Some(Err(refusal)) => context.kernel.refuse(page.client, refusal),
                None => {}
            }
            next
        });
    }
}

impl Page {
    /// What its client is told if an answer will not come.
    fn lost(&self) -> Refusal {
        match &self.job {
            Job::Versions(_) => Refusal::Incomplete,
            Job::Load(load) => load.lost(),
        }
    }
}

impl Work for Page {
    fn handle_reply(&mut self, _: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let taken = match &mut self.job {
            Job::Versions(versions) => versions.handle_answer(replied.reply.into_storage()?),
            Job::Load(load) => load.handle_reply(replied),
        };
        self.failure = self.failure.take().or(taken.err());
        Ok(())
    }

    fn handle_timeout(&mut self, _: &Kernel) {
        self.failure = Some(self.lost());
    }

    fn handle_peer(&mut self, _: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_lost = event != PeerEvent::Reachable
            && matches!(&self.job, Job::Load(load) if load.waits_for(node));
        if is_lost {
            self.failure = Some(self.lost());
        }
        is_lost
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.failure = Some(self.lost());
        true
    }
}

fn describe(kernel: &mut Kernel, client: Client, name: &str, id: u64) -> Result<(), Refusal> {
    let known = named(kernel, name, id)?;
    let keyspace = Box::new(known.state().ok_or(Refusal::KeyspaceDropped)?);
    let changed_ms = known.changed.time.physical_ms();
    kernel.answer(client, Response::Backup(BackupResponse::Described { keyspace, changed_ms }));
    Ok(())
}

/// The keyspace with this id, if it has this name: rights go by names.
fn named<'a>(kernel: &'a Kernel, name: &str, id: u64) -> Result<&'a Keyspace, Refusal> {
    match kernel.keyspaces.get_id(KeyspaceId(id)) {
        Some(keyspace) if keyspace.settings.name.as_str() == name => Ok(keyspace),
        Some(_) => Err(Refusal::KeyspaceUnknown { name: known_part(name) }),
        None => Err(kernel.if_certain(Refusal::KeyspaceDropped)),
    }
}

/// The settings of a backup, as far as this cluster allows them.
fn restored_spec(
    kernel: &Kernel,
    name: &str,
    encoded: &[u8],
    replication: Option<u8>,
) -> Result<KeyspaceSpec, Refusal> {
    check_reachable(kernel, kernel.cluster.peers())?;
    let unknown = "the backup has settings that this release does not know: upgrade the nodes";
    let (mut spec, _) =
        KeyspaceSpec::decode(encoded).ok_or(Refusal::KeyspaceSettingsInvalid(unknown))?;
    if spec.enforced != Enforced::default() {
        kernel.require(Features::has_short_retention)?;
    }
    if spec.has_compacted_log {
        kernel.require(Features::has_compacted_logs)?;
    }
    if spec.writes == WriteRule::Ordered {
        kernel.require(Features::has_seals)?;
    }
    if !spec.ancestors.is_empty() {
        kernel.require(Features::has_standbys)?;
    }
    if kernel.cluster.epoch().partitions().count() < spec.log_count() {
        let rule = "the keyspace has more partitions than this ring: restore into a cluster with a greater cluster.partitions";
        return Err(Refusal::KeyspaceSettingsInvalid(rule));
    }
    let nodes = u8::try_from(nodes_for_keyspaces(kernel, &kernel.keyspaces)).unwrap_or(u8::MAX);
    spec.force_replication(replication.unwrap_or(spec.replication.min(nodes)));
    // A keyspace is made read-only in order to move it, and is then wanted for writing.
    Ok(KeyspaceSpec { name: name.into(), is_read_only: false, ..spec })
}

/// The step that begins a restore.
fn begin(kernel: &Kernel, spec: KeyspaceSpec, source: u64, until_ms: u64) -> LifecycleStep {
    let keeps_record_keys = spec.kind.is_topic() && kernel.features().has_restored_record_keys();
    let (spec, disks) = (Box::new(spec), kernel.storing_disks());
    LifecycleStep::Restore { spec, source, disks, until_ms, keeps_record_keys }
}

/// Checks that the disks that a restore has filled are still there.
fn check_disks(kernel: &Kernel, keyspace: &Keyspace) -> Result<(), Refusal> {
    match keyspace.lifecycle.stage {
        Stage::Restoring { disks } if disks != kernel.storing_disks() => Err(Refusal::Lifecycle(
            "a node has got a new disk during the restore: run it again, and it begins anew".into(),
        )),
        _ => Ok(()),
    }
}

/// Checks a request about a partition.
fn plan(
    kernel: &Kernel,
    comparisons: &Comparisons,
    keyspace: &Keyspace,
    request: BackupRequest,
) -> Result<Job, Refusal> {
    let log_of = |partition| {
        let partitioning = kernel.cluster.partitioning(keyspace);
        if partitioning.count() <= partition {
            return Err(Refusal::OutOfBounds("no such partition"));
        }
        Ok(LogId { keyspace: keyspace.id, partition: partitioning.ring_partition(partition) })
    };
    match request {
        BackupRequest::Versions { partition, reached, before, after } => {
            let log = log_of(partition)?;
            versions::check_source(kernel, comparisons, keyspace, partition, log)?;
            Versions::new(log, reached, before.0, after).map(Job::Versions)
        }
        BackupRequest::Load { partition, rows } => {
            Load::versions(kernel, keyspace, log_of(partition)?, rows.0).map(Job::Load)
        }
        BackupRequest::Log { partition, first, events, end } => {
            let (log, end) = (log_of(partition)?, end.map(|end| end.0));
            Load::log(kernel, keyspace, log, (first, events.0, end)).map(Job::Load)
        }
        BackupRequest::Begin { .. } | BackupRequest::End { .. } | BackupRequest::Describe => {
            unreachable!("it is about a whole keyspace")
        }
    }
}
