//! Answers requests about indexes. The caller has already checked the client's rights.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use starling_core::keyspaces::IndexSpec;
use starling_core::{Keyspace, Refusal, Snapshot};
use starling_wire::{
    Durability, ErrorCode, Freshness, IndexQuery, IndexRequest, IndexResponse, IndexState,
    KEYSPACE_NAME_SIZE_MAX, KeyspaceSettings, Layout, LogRetention, Request, Scalar, split_fields,
};

use crate::erased::erase_obsolete;
use crate::error::Error;
use crate::host::{BATCHES_MAX, Host, Start};
use crate::index::Index;
use crate::layout::{Progress, SEPARATOR, Stage};
use crate::selection::{self, RowFilter};
use crate::store::Store;
use crate::writer::Writer;
use crate::{freshness, query};

/// How long a node waits for an index before it answers that the index is behind, in milliseconds. A
/// client would treat a long silence as a failure.
const WAIT_MS_MAX: u64 = 300;
/// The logs of an index are kept short, because only replicas that catch up read them.
const LOG_AGE_MS: u64 = 10 * 60 * 1000;
const LOG_BYTES: u64 = 8 << 20;
/// Each indexed partition takes a subscription, and most of a node's subscriptions must remain
/// available to consumers.
const PARTITIONS_PER_NODE_MAX: usize = 256;

/// Answers a request about the indexes of `keyspace`. The caller ends it after `timeout_ms`.
///
/// # Errors
/// [`Error::Refused`] if the request is invalid, or this node cannot serve it now. Other errors mean
/// that too few replicas have answered.
pub async fn answer(
    host: &Rc<dyn Host>,
    keyspace: &str,
    request: IndexRequest,
    timeout_ms: u32,
) -> Result<IndexResponse, Error> {
    let wait_ms = WAIT_MS_MAX.min(u64::from(timeout_ms) / 2);
    let snapshot = host.snapshot();
    if !snapshot.knows_all_keyspaces {
        return Err(Error::refused(
            ErrorCode::NotReady,
            "the node may not know all indexes: try again, or use another node",
        ));
    }
    if snapshot.has_given_up_duties {
        return Err(Error::stalled(ErrorCode::NotReady));
    }
    if snapshot.is_cut_off {
        return Err(Refusal::CutOff.into());
    }
    if let IndexRequest::Forget(wanted) = &request
        && snapshot.keyspaces.get(keyspace).is_none()
        && let Some(dropped) = snapshot.keyspaces.last_dropped(keyspace)
    {
        return forget(host, dropped, Vec::new(), wanted.clone(), wait_ms).await;
    }
    let source = snapshot.keyspaces.get(keyspace).ok_or_else(|| unknown("keyspace", keyspace))?;
    let specs: Vec<_> = snapshot.keyspaces.indexes(source.id).map(|(spec, _)| spec).collect();
    let named = |name: &str| specs.iter().find(|spec| spec.name == name);
    let find = async |fixed: &[Scalar], wanted: IndexQuery, filter: RowFilter| {
        let spec = named(&wanted.name).ok_or_else(|| unknown("index", &wanted.name))?;
        query::answer(&Index::open(host, source, spec)?, fixed, wanted, filter, wait_ms).await
    };
    match request {
        IndexRequest::Create { name, field } => {
            let known = named(&name);
            create(
                &**host,
                source,
                known,
                IndexSpec { source: source.id, name: name.0, field: field.0 },
            )
            .await?;
        }
        IndexRequest::Drop { name } => {
            let mut indexes = snapshot.keyspaces.indexes(source.id);
            if let Some((_, entries)) = indexes.find(|(spec, _)| spec.name == name.0) {
                // Drop it by id: a retry must not drop a new index of the same name.
                let name = entries.settings.name.clone();
                host.request(Request::KeyspaceDrop { name, id: Some(entries.id.0) }).await?;
            }
        }
        IndexRequest::Forget(wanted) => {
            return forget(host, source, specs.clone(), wanted, wait_ms).await;
        }
        IndexRequest::List => return list(host, source, specs.clone()).await,
        IndexRequest::Coverage { name } => {
            let spec = named(&name).ok_or_else(|| unknown("index", &name))?;
            return coverage(&Index::open(host, source, spec)?, spec).await;
        }
        IndexRequest::Query(wanted) => return find(&[], *wanted, RowFilter::default()).await,
        IndexRequest::QueryWithin(fixed, wanted) => {
            return find(&fixed, *wanted, RowFilter::default()).await;
        }
        IndexRequest::SelectInQuery(fixed, wanted, selection) => {
            return find(&fixed, *wanted, RowFilter::new(&selection)?).await;
        }
        IndexRequest::SelectInScan(page, selection) => {
            return selection::scan(&**host, keyspace, *page, &selection).await;
        }
    }
    Ok(IndexResponse::Done)
}

/// Creates an index, unless `known`, the index of that name, is the same.
async fn create(
    host: &dyn Host,
    source: &Keyspace,
    known: Option<&IndexSpec>,
    spec: IndexSpec,
) -> Result<(), Error> {
    match known {
        Some(known) if known.field == spec.field => Ok(()),
        Some(IndexSpec { name, field, .. }) => {
            let fields = split_fields(field).join(",");
            let problem = format!("index {name:?} exists, on the field {fields:?}: drop it first");
            Err(Error::refused(ErrorCode::KeyspaceExists, problem))
        }
        None => {
            check_new(&host.snapshot(), source, &spec)?;
            let (settings, layout) = keyspace_for(source, &spec);
            host.request(Request::KeyspaceCreateWith { settings, layout }).await.map(drop)
        }
    }
}

/// Removes erased values from a keyspace's indexes, whose keys contain those values. Waits until
/// the indexes have deleted the entries of the erased keys, and then erases all obsolete entries.
async fn forget(
    host: &Rc<dyn Host>,
    source: &Arc<Keyspace>,
    mut specs: Vec<IndexSpec>,
    mut wanted: Freshness,
    wait_ms: u64,
) -> Result<IndexResponse, Error> {
    for spec in &specs {
        let index = Index::open(host, source, spec)?;
        if let Some(behind) = freshness::wait(&index, &mut wanted, Stage::Filling, wait_ms).await? {
            return Ok(behind);
        }
    }
    // The erasure also covers dropped keyspaces of the same name. No indexer follows those, so
    // clear their indexes here.
    let snapshot = host.snapshot();
    let mut left = Vec::new();
    for dropped in snapshot
        .keyspaces
        .stored()
        .filter(|keyspace| !keyspace.is_live() && keyspace.settings.name == source.settings.name)
    {
        for (spec, _) in snapshot.keyspaces.indexes(dropped.id) {
            let entries = Store::new(host, &spec.keyspace());
            left.extend((0..dropped.partitions()).map(|partition| (entries.clone(), partition)));
            specs.push(spec);
        }
    }
    if !clear(&**host, left, wait_ms).await? {
        return Ok(IndexResponse::Behind { freshness: wanted, is_building: true });
    }
    for spec in specs {
        erase_obsolete(&**host, &spec.keyspace()).await?;
    }
    Ok(IndexResponse::Done)
}

/// Deletes the entries in these partitions of indexes, for about as long as `wait_ms`. Returns whether
/// none are left.
///
/// The time counts only after a first batch, and no batch is cancelled. Otherwise a node that needs
/// longer than `wait_ms` for one batch would never get further.
async fn clear(
    host: &dyn Host,
    partitions: Vec<(Store, u32)>,
    wait_ms: u64,
) -> Result<bool, Error> {
    let due = host.now().plus_ms(wait_ms);
    let is_overdue = Cell::new(false);
    let is_all_clear = Cell::new(true);
    let clear_one = async |(entries, partition)| {
        if !is_overdue.get() {
            let mut writer = Writer::open(entries, partition).await?;
            while !writer.is_clear() && !is_overdue.get() {
                writer.clear_some().await?;
                is_overdue.set(due <= host.now());
            }
            if writer.is_clear() {
                return Ok(());
            }
        }
        is_all_clear.set(false);
        Ok(())
    };
    match stream::iter(partitions).map(Ok).try_for_each_concurrent(BATCHES_MAX, clear_one).await {
        Ok(()) => Ok(is_all_clear.get()),
        Err(Error::Conflict) => Ok(false),
        Err(error) => Err(error),
    }
}

fn unknown(thing: &str, name: &str) -> Error {
    let name = &name[..name.floor_char_boundary(KEYSPACE_NAME_SIZE_MAX)];
    Error::refused(
        ErrorCode::KeyspaceUnknown,
        format!("no such {thing}: {name:?}; create it first (starling {thing} create)"),
    )
}

/// Checks that the cluster can take a new index.
fn check_new(snapshot: &Snapshot, source: &Keyspace, spec: &IndexSpec) -> Result<(), Error> {
    let fields = spec.check()?;
    let (is_possible, problem) = if fields.is_basic() {
        (snapshot.features().has_indexes(), "indexes need data format 4: upgrade all nodes first")
    } else {
        let problem =
            "indexes of several fields or of arrays need data format 5: upgrade all nodes first";
        (snapshot.features().has_compound_indexes(), problem)
    };
    if !is_possible {
        let code = if snapshot.settled_format.is_some() {
            ErrorCode::OutOfBounds
        } else {
            ErrorCode::NotReady
        };
        return Err(Error::refused(code, problem));
    }
    // No indexer follows a dropped keyspace, so its indexes take no subscriptions.
    let indexes = snapshot.keyspaces.iter().flat_map(|live| snapshot.keyspaces.indexes(live.id));
    let partitions = indexes.map(|(_, entries)| entries.partitions()).sum::<u32>();
    check_indexed_partitions(partitions + source.partitions(), snapshot.storing)
}

/// Checks that a cluster in which `nodes` store data can have indexes with so many partitions in all.
///
/// # Errors
/// [`Error::Refused`], which names the limit.
pub fn check_indexed_partitions(partitions: u32, nodes: usize) -> Result<(), Error> {
    if PARTITIONS_PER_NODE_MAX * nodes < partitions as usize {
        let problem = format!(
            "all indexes together would have {partitions} partitions, and the limit is {PARTITIONS_PER_NODE_MAX} for each node: drop one, or add nodes"
        );
        return Err(Error::refused(ErrorCode::OutOfBounds, problem));
    }
    Ok(())
}

/// The settings and the layout of the keyspace that stores an index.
pub fn keyspace_for(source: &Keyspace, spec: &IndexSpec) -> (KeyspaceSettings, Layout) {
    let settings = KeyspaceSettings {
        name: spec.keyspace().into(),
        replication: source.settings.replication,
        partitions: source.settings.log_count(),
        // This affects only the published progress, which is written again if it is lost. The
        // entries are written by appends, which are always synced.
        durability: Durability::Interval,
        history_versions_max: Some(1),
        log_retention: LogRetention::AgeMs(LOG_AGE_MS),
        log_bytes: Some(LOG_BYTES),
        ..KeyspaceSettings::default()
    };
    (settings, Layout { separator: Some(SEPARATOR), ..Layout::default() })
}

async fn coverage(index: &Index, spec: &IndexSpec) -> Result<IndexResponse, Error> {
    let progress = index.progress().await?;
    let total = |count: fn(&Progress) -> u64| progress.iter().flatten().map(count).sum();
    Ok(IndexResponse::Coverage {
        field: spec.field.as_str().into(),
        indexed: total(|progress| progress.indexed),
        skipped: total(|progress| progress.skipped),
        partial: total(|progress| progress.partial),
    })
}

async fn list(
    host: &Rc<dyn Host>,
    source: &Arc<Keyspace>,
    mut specs: Vec<IndexSpec>,
) -> Result<IndexResponse, Error> {
    specs.sort_by(|one, other| one.name.cmp(&other.name));
    let mut states = Vec::new();
    for spec in specs {
        let index = Index::open(host, source, &spec)?;
        let partitions: Vec<u32> = (0..source.partitions()).collect();
        let ends: Vec<u64> = index.ends(Start::Latest, partitions).await?.into_values().collect();
        let name = spec.name.into();
        let field = spec.field.into();
        let mut state = IndexState {
            name,
            field,
            building: source.partitions(),
            indexed: 0,
            skipped: 0,
            lag: 0,
        };
        let progress = index.progress().await?;
        for (_, count) in index.count_unindexed(&progress, &ends).await.into_iter().flatten() {
            state.lag += count.lost + count.events;
        }
        for progress in progress.into_iter().flatten() {
            state.building -= u32::from(progress.stage == Stage::Ready);
            state.indexed += progress.indexed;
            state.skipped += progress.skipped;
        }
        states.push(state);
    }
    Ok(IndexResponse::Indexes(states.into()))
}
