//! The library's import that keeps stamps.

use starling_client::{Row, Start, Version};
use starling_clock::{HybridTime, NodeId, Stamp};

use crate::ring::Cluster;

/// Afterwards old versions are dropped, and those that still waited would enter the log out of order.
#[tokio::test]
async fn an_import_ends_only_once_its_events_are_in_the_log() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 3");
    cluster.succeeds("keyspace create old -p 1 --history-versions 1");
    cluster.succeeds("put sample value");
    let client = cluster.client().await;
    let sample = client.keyspace("default").get("sample").await.unwrap().unwrap();
    let mut import = client.import("old", 1).await.unwrap();
    // Behind this write all events are late, and a cut takes few of those.
    cluster.succeeds("put -k old new value");
    cluster.succeeds("changes old");
    let row = |ms| {
        let stamp = Stamp::new(HybridTime::new(ms, 0), NodeId(9));
        let version =
            Version { stamp, request: starling_client::RequestId::default(), ..sample.clone() };
        Row { key: format!("k{}", ms % 1000).into(), version }
    };
    import.write((1..=10_000).map(row)).await.unwrap();
    import.finish().await.unwrap();
    let ends = client.keyspace("old").changes().from(Start::Latest).await.unwrap().cursor();
    assert_eq!(ends.offsets.values().sum::<u64>(), 10_001);
}
