//! Runs an indexer for each index and each partition of which this node is the healthiest
//! replica. If nodes disagree about which one is first, two indexers run, which only wastes some
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use starling_core::keyspaces::IndexSpec;
use starling_core::{Health, Keyspace, Snapshot};

use crate::host::Host;
use crate::indexer;

/// Starts and stops this node's indexers, forever.
pub async fn supervise(host: Rc<dyn Host>) {
    let mut running = BTreeMap::new();
    loop {
        let snapshot = host.snapshot();
        let mut wanted = BTreeSet::new();
        for source in snapshot.keyspaces.iter() {
            for (spec, entries) in snapshot.keyspaces.indexes(source.id) {
                let is_served_here = |partition: &u32| is_first(&snapshot, source, *partition);
                for partition in (0..source.partitions()).filter(is_served_here) {
                    wanted.insert((entries.id, partition));
                    running
                        .entry((entries.id, partition))
                        .or_insert_with(|| start(&host, source, &spec, partition));
                }
            }
        }
        for (_, indexer) in running.extract_if(.., |id, _| !wanted.contains(id)) {
            indexer.abort();
        }
        host.snapshot_replaced(snapshot).await;
    }
}

fn start(
    host: &Rc<dyn Host>,
    source: &Arc<Keyspace>,
    spec: &IndexSpec,
    partition: u32,
) -> AbortHandle {
    let indexer = indexer::run(Rc::clone(host), Arc::clone(source), spec.clone(), partition);
    let (indexer, handle) = abortable(indexer);
    host.spawn(indexer.map(drop).boxed_local());
    handle
}

/// Whether this node ranks first among the replicas of a partition. Even a node with an incomplete disk
/// indexes if no other replica is reachable, since it reads through the cluster.
fn is_first(snapshot: &Snapshot, source: &Keyspace, partition: u32) -> bool {
    let homes = snapshot.homes(source, partition).iter().copied();
    snapshot.ranked(homes).first() == Some(&snapshot.node)
}
