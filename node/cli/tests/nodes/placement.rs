//! New clusters spread every keyspace evenly, and older ones do so once they are rebalanced.

use std::collections::BTreeMap;

use starling_client::{
    Client, ClientConfig, KeyspaceSettings, Level, NodeId, epoch_of, seated_epoch_of,
};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::founders::{Founders, wait_until_complete, write_to_all};
use crate::harness::{DEADLINE, Node, free_ports, in_time, until};

/// A cluster that begins with this setting places keys as release 0.4 did.
const AS_BEFORE: &str = "cluster.format_max=4";

/// The most partitions of a keyspace that one node has.
async fn busiest(client: &Client, keyspace: &str) -> usize {
    let mut loads = BTreeMap::<NodeId, usize>::new();
    for node in client.homes(keyspace).await.unwrap().concat() {
        *loads.entry(node).or_default() += 1;
    }
    loads.into_values().max().unwrap()
}

async fn create(client: &Client, name: &str, partitions: u32) {
    let settings =
        KeyspaceSettings { name: name.into(), replication: 1, partitions, ..Default::default() };
    client.create_keyspace(settings).await.unwrap();
}

async fn connect(dir: &std::path::Path, node: &Node) -> Client {
    let files = starling_client::TlsFiles::of_client(&dir.join("tls-1"));
    let credentials = starling_client::Credentials::from_files(&files).unwrap();
    in_time(Client::connect(ClientConfig::new([node.address.to_string()], credentials)))
        .await
        .unwrap()
}

#[tokio::test]
async fn a_new_cluster_stays_even_as_it_grows_and_status_names_narrow_keyspaces() {
    let mut cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    create(&client, "orders", 16).await;
    create(&client, "narrow", 2).await;
    (2..=4).for_each(|id| cluster.join(id));
    cluster.succeeds("ring add 2 3 4 --wait");
    assert_eq!((busiest(&client, "orders").await, busiest(&client, "default").await), (4, 12));
    let status = cluster.succeeds("status");
    assert!(status.contains("too few partitions to use all 4 nodes: narrow."), "{status}");
    assert!(!status.contains("rebalance"), "{status}");
    assert!(cluster.succeeds("ring rebalance").contains("even already"));
    // Programs can still compute the tables.
    let (topology, ring) =
        (client.topology().await.unwrap(), client.ring().status().await.unwrap());
    assert!(seated_epoch_of(&topology, &ring).is_some());
    assert!(cluster.succeeds("ring --replication 2").contains("node 4: 32 partitions"));
}

#[tokio::test]
async fn an_older_cluster_keeps_its_placement_until_it_is_rebalanced() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.clear();
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.start_node(1, &["--cluster", "shop", "--set", AS_BEFORE]);
    fails(&cluster.run("ring rebalance --timeout 2s"), 11, "needs data format 5");
    let address = cluster.seed();
    cluster.nodes.clear();
    cluster.start_node(1, &["--cluster", "shop", "--listen", &address]);
    let client = cluster.client().await;
    create(&client, "orders", 16).await;
    for key in 0..100 {
        client.keyspace("orders").put(key.to_string(), "paid").await.unwrap();
    }
    (2..=4).for_each(|id| cluster.join(id));
    cluster.succeeds("ring add 2 3 4 --wait");
    assert!(4 < busiest(&client, "orders").await);
    assert!(cluster.succeeds("status").contains("starling ring rebalance"));

    cluster.succeeds("ring rebalance --wait");
    assert_eq!(busiest(&client, "orders").await, 4);
    assert!(!cluster.succeeds("status").contains("rebalance"));
    for key in 0..100 {
        assert!(client.keyspace("orders").get(key.to_string()).await.unwrap().is_some(), "{key}");
    }
}

#[tokio::test]
async fn an_empty_directory_takes_the_placement_that_its_cluster_has() {
    for (settings, is_even) in [(&[][..], true), (&[AS_BEFORE][..], false)] {
        let dir = tempfile::tempdir().unwrap();
        let founders = Founders::prepare(dir.path(), &free_ports::<3>());
        let mut nodes: Vec<Node> = (0..3).map(|index| founders.start(index, settings)).collect();
        let client = connect(dir.path(), &nodes[1]).await;
        write_to_all(&client, DEADLINE).await;
        // Either end may dial, so both the first node and the last one lose their disks.
        for index in [0, 2] {
            nodes[index].terminate();
            std::fs::remove_dir_all(&nodes[index].data_dir).unwrap();
            nodes[index] = founders.start(index, &[]);
            wait_until_complete(&client, 3).await;
            let keyspace = client.keyspace("default");
            until(async || {
                keyspace.get("key").level(Level::All).await.is_ok_and(|it| it.is_some())
            })
            .await;
            assert_eq!(nodes[index].data_dir.join("even").exists(), is_even);
        }
        let epoch = epoch_of(&client.topology().await.unwrap()).unwrap();
        assert_eq!(epoch.placement().is_even(), is_even);
    }
}
