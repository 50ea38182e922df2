//! Runs an indexer for each index and each partition of which this node is the healthiest
//! replica. If nodes disagree about which one is first, two indexers run, which only wastes some
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use starling_core::{Health, Keyspace};
use tokio::task::spawn_local;

use super::{Service, indexer};
use crate::handle::Snapshot;

pub(super) async fn run(service: Rc<Service>) {
    let handle = &service.context.handle;
    let mut running = BTreeMap::new();
    loop {
        let snapshot = handle.snapshot();
        let mut wanted = BTreeSet::new();
        for source in snapshot.keyspaces.iter() {
            for (spec, entries) in snapshot.keyspaces.indexes(source.id) {
                for partition in
                    (0..source.partitions()).filter(|it| is_first(&snapshot, source, *it))
                {
                    wanted.insert((entries.id, partition));
                    running.entry((entries.id, partition)).or_insert_with(|| {
                        spawn_local(indexer::run(
                            Rc::clone(&service),
                            Arc::clone(source),
                            spec.clone(),
                            partition,
                        ))
                    });
                }
            }
        }
        for (_, task) in running.extract_if(.., |id, _| !wanted.contains(id)) {
            task.abort();
        }
        if handle.until(|now| !std::ptr::eq(now, Arc::as_ptr(&snapshot))).await.is_none() {
            return;
        }
    }
}

/// Even a node with an incomplete disk indexes if no other replica is reachable, since it reads
/// through the cluster.
fn is_first(snapshot: &Snapshot, source: &Keyspace, partition: u32) -> bool {
    let homes = snapshot.homes(source, partition).iter().copied();
    snapshot.ranked(homes).first() == Some(&snapshot.node)
}
