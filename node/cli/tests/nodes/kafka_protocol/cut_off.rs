//! A node that is cut off from the majority lets Kafka's clients find the other nodes.

use std::collections::BTreeSet;

use rustix::process::Signal;
use serde_json::json;

use super::broker::{Broker, items, number};
use super::records::{batch, records};
use super::topic;
use crate::harness::founders::Founders;
use crate::harness::{free_ports, in_time, signal, until};

const NOT_LEADER_OR_FOLLOWER: i64 = 6;

#[tokio::test]
async fn a_broker_that_is_cut_off_sends_its_clients_to_the_others() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<6>());
    let (ports, kafka_ports) = ports.split_at(3);
    let founders = Founders::prepare(dir.path(), ports);
    let nodes = [0, 1, 2].map(|index| {
        founders.start(index, &[&format!("kafka.listen=127.0.0.1:{}", kafka_ports[index])])
    });
    let mut broker = Broker::at(([127, 0, 0, 1], kafka_ports[0]).into()).await;
    let reachable = async |broker: &mut Broker| {
        items(&broker.ask("DescribeCluster", 0, json!({})).await["Brokers"]).len()
    };
    until(async || reachable(&mut broker).await == 3).await;
    let create = json!({ "Topics": [topic("log", 1, 3)], "timeoutMs": 30_000 });
    broker.ask("CreateTopics", 4, create).await;
    let first = batch(Some(0), &[(None, "before")]);
    until(async || broker.produce("log", 0, &first).await == (0, 0)).await;
    until(async || broker.fetch("log", 0, 0).await.is_ok_and(|it| !it.is_empty())).await;

    nodes[1..].iter().for_each(|other| signal(&other.child, Signal::STOP));
    until(async || reachable(&mut broker).await == 1).await;
    // The node names itself too, because it is all that is left if the others have really failed.
    let mut leaders = BTreeSet::new();
    until(async || {
        let told = broker.ask("Metadata", 4, json!({ "Topics": [{ "Name": "log" }] })).await;
        assert_eq!(items(&told["Brokers"]).len(), 3, "{told}");
        leaders.insert(number(&told["Topics"][0]["Partitions"][0]["LeaderId"]));
        leaders == BTreeSet::from([1, 2, 3])
    })
    .await;
    assert_eq!(records(broker.fetch("log", 0, 0).await.unwrap()).len(), 1);
    for sequence in [Some(1), None] {
        let later = batch(sequence, &[(None, "after")]);
        assert_eq!(in_time(broker.produce("log", 0, &later)).await.0, NOT_LEADER_OR_FOLLOWER);
    }
}
