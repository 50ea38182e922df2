//! The metrics of secondary indexes. They are about the whole cluster, so all nodes show the same.

use futures_util::future::join_all;
use starling_wire::{IndexRequest, IndexResponse, IndexState, Request, Response};

use super::exposition::{Exposition, Type};
use crate::access::Principal;
use crate::handle::{Handle, header};

/// Indexes that cannot be read within this many milliseconds are left out.
const TIMEOUT_MS: u32 = 1000;

pub(super) async fn metrics(handle: &Handle) -> String {
    let snapshot = handle.snapshot();
    let (mut names, mut answers) = (Vec::new(), Vec::new());
    for keyspace in
        snapshot.keyspaces.iter().filter(|it| snapshot.keyspaces.indexes(it.id).next().is_some())
    {
        let request = Request::Index {
            keyspace: keyspace.settings.name.clone(),
            request: IndexRequest::List,
        };
        let answer = handle.request(&Principal::Node, header(TIMEOUT_MS), request);
        names.push(keyspace.settings.name.as_str());
        answers.push(tokio::time::timeout(
            std::time::Duration::from_millis(TIMEOUT_MS.into()),
            answer,
        ));
    }
    let mut all = Vec::new();
    for (answer, keyspace) in join_all(answers).await.into_iter().zip(names) {
        if let Ok(Ok(Response::Index(IndexResponse::Indexes(indexes)))) = answer {
            all.extend(indexes.0.into_iter().map(|index| (keyspace, index)));
        }
    }
    let mut out = Exposition::default();
    let mut gauge = |name: &str, help: &str, value: fn(&IndexState) -> u64| {
        let mut metric = out.metric(name, Type::Gauge, help);
        for (keyspace, index) in &all {
            metric.sample(&[("keyspace", keyspace), ("index", &index.name)], value(index));
        }
    };
    gauge("starling_secondary_index_lag_events", "Events that an index has not processed.", |it| {
        it.lag
    });
    let help = "Partitions of an index that are being built; queries need 0.";
    gauge("starling_secondary_index_building_partitions", help, |it| it.building.into());
    gauge("starling_secondary_index_keys", "Keys that an index has.", |it| it.indexed);
    gauge(
        "starling_secondary_index_skipped_keys",
        "Keys whose values lack the field of an index.",
        |it| it.skipped,
    );
    out.into_text()
}
