//! Hot keys: they are counted, their reads are spread, and they do not crowd out other keys.

use std::process::Command;

use serde_json::{Value, json};
use starling_client::transport::FrameKind;
use starling_client::{Client, ClientConfig, Credentials, TlsFiles};
use starling_wire::{ErrorCode, Header, Request, Response};

use crate::harness::founders::{Founders, wait_until_complete};
use crate::harness::{Node, free_ports, in_time};
use crate::http_data::ask;
use crate::support::{Stream, frame, header, write};

#[tokio::test]
async fn reads_of_a_hot_key_spread_over_its_replicas_and_all_nodes_know_it() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let founders = Founders::prepare(dir.path(), &ports);
    let nodes = founders.start_all();
    let (address, tls) = (nodes[0].address.to_string(), dir.path().join("tls-1"));
    let credentials = Credentials::from_files(&TlsFiles::of_client(&tls)).unwrap();
    let client =
        in_time(Client::connect(ClientConfig::new([&address], credentials))).await.unwrap();
    wait_until_complete(&client, 3).await;
    let keyspace = client.keyspace("default");
    let hot = in_time(async {
        loop {
            keyspace.put("written", "").await.unwrap();
            for _ in 0..100 {
                keyspace.get("read\x1b").await.unwrap();
            }
            let hot: Value =
                serde_json::from_str(&ask(&nodes[2], "GET /v1/hot", &[], "").await.1).unwrap();
            if hot["keys"][0]["nodes"] == json!([1, 2, 3]) && hot["keys"][1].is_object() {
                break hot;
            }
        }
    })
    .await;
    assert_eq!(
        (&hot["keys"][0]["key"], &hot["keys"][1]["key"]),
        (&json!("read\x1b"), &json!("written"))
    );
    assert_eq!(hot["partitions"][0]["partition"], hot["keys"][0]["partition"]);

    keyspace.put("written", "").await.unwrap();
    let shown = |by: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
        command.args(["hot", "-n", "1", "--by", by, "--connect", &address, "--tls"]).arg(&tls);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    let (writes, reads) = (shown("writes"), shown("reads"));
    assert!(writes.contains("  written (at node") && !writes.contains("  read\\"), "{writes}");
    assert!(reads.contains("  read\\u{1b} (at node"), "{reads}");
}

#[tokio::test]
async fn only_the_key_that_floods_a_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--set", "limits.key_in_flight_max=4"]);
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    let Response::Topology(topology) = stream.ask(0, Request::Topology { tables: false }).await
    else {
        panic!("it has a topology");
    };
    let request = |id: u64| {
        let key = if id.is_multiple_of(10) { id.to_string() } else { "hot".to_owned() };
        frame(
            FrameKind::Request,
            id,
            &(Header { epoch: topology.epoch, ..header(id) }, write(&key)),
        )
    };
    let (mut sent, mut refused) = (1, 0);
    in_time(async {
        while refused < 100 {
            // Some are always under way, so that the pressure never ends.
            stream.send(&(sent..sent + 20).flat_map(request).collect::<Vec<_>>()).await;
            sent += 20;
            for _ in 0..if sent < 200 { 0 } else { 20 } {
                if let (id, Response::Error(error)) = stream.answer().await {
                    assert!(
                        !id.is_multiple_of(10) && error.code == ErrorCode::Overloaded,
                        "{id}: {error}"
                    );
                    assert!(error.message.contains("limits.key_in_flight_max"), "{error}");
                    refused += 1;
                }
            }
        }
    })
    .await;
    let hot: Value = serde_json::from_str(&ask(&node, "GET /v1/hot", &[], "").await.1).unwrap();
    assert_eq!(hot["keys"][0]["key"], "hot");
    assert!(hot["keys"][0]["refused_per_second"].as_f64().unwrap() > 0.0);
}
