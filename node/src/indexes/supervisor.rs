//! Runs an indexer for each index and each partition of which this node is the first fit
//! replica. If nodes disagree about which one is first, two indexers run, which only wastes some
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use starling_core::Keyspace;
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

fn is_first(snapshot: &Snapshot, source: &Keyspace, partition: u32) -> bool {
    let homes = snapshot.homes(source, partition).iter().filter_map(|node| snapshot.member(*node));
    let first = homes
        .filter(|it| it.state.is_reachable)
        .min_by_key(|it| (!it.state.is_complete, it.state.ailment));
    first.is_some_and(|it| it.node == snapshot.node)
}
