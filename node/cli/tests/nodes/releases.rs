//! Programs of other releases: those that can be served are, and the others are told why not.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use quinn::ConnectionError;
use starling_client::transport::{Credentials, FrameKind, is_other_protocol};
use starling_client::{ChangesFrom, Client, ClientConfig, NodeChangesEvent, NodeId, RequestId};
use starling_core::format::{NEWEST, NodeFormats, OLDEST};
use starling_node::tls::Authority;
use starling_wire::codec::{Text, bincode::Encode};
use starling_wire::{ALPN_PEER, PEER_PROTOCOLS, Response};

use crate::admission::hello;
use crate::harness::{Node, in_time};
use crate::support::{Stream, TRIES, connect, frame};

async fn client(node: &Node) -> Client {
    let config = ClientConfig::new([node.address.to_string()], node.credentials());
    in_time(Client::connect(config)).await.unwrap()
}

/// Why node 5 closes the connection of node 6 after this greeting.
async fn reason_after(node: &Node, protocol: &[u8], greeting: &impl Encode) -> String {
    let authority = Authority::open(&node.tls()).unwrap();
    let issued = authority.issue_node(NodeId(6), &[], 1_767_225_600).unwrap();
    let (ca, certificate) = (authority.cert_pem().as_bytes(), issued.cert_pem.as_bytes());
    let peer = Credentials::from_pem(ca, certificate, issued.key_pem.as_bytes()).unwrap();
    for _ in 0..TRIES {
        let connection = connect(node.address, &peer, protocol).await.unwrap();
        let mut stream = Stream::open(&connection).await;
        stream.send(&frame(FrameKind::Hello, 0, greeting)).await;
        // The node may have closed the connection already.
        let _ = stream.send.finish();
        if let ConnectionError::ApplicationClosed(close) = in_time(connection.closed()).await {
            return String::from_utf8(close.reason.to_vec()).unwrap();
        }
    }
    panic!("the end of {TRIES} connections was not heard");
}

#[tokio::test]
async fn older_nodes_are_accepted_until_the_format_has_risen() {
    let dir = tempfile::tempdir().unwrap();
    let identity = || fs::read_to_string(dir.path().join("identity.toml")).unwrap();
    let mut node = Node::start(dir.path(), &["--id", "5", "--set", "cluster.format_max=2"]);
    let (hello, held) = (hello("starling", 5), NodeFormats::at(OLDEST));
    assert_eq!(reason_after(&node, ALPN_PEER, &hello).await, "done");
    let first_release = (Text::from("starling"), hello.epoch, hello.epoch_digest);
    assert!(reason_after(&node, ALPN_PEER, &first_release).await.contains("release 0.1"));
    let raised = (hello.clone(), NodeFormats::at(NEWEST));
    assert!(reason_after(&node, PEER_PROTOCOLS[0], &raised).await.contains("node 5 allows only 2"));
    let admin = client(&node).await;
    let refused = admin.import("default", 1).await.unwrap_err().to_string();
    assert!(refused.contains("needs data format 3") && refused.contains("node 5"), "{refused}");
    assert_eq!(node.terminate(), Some(0));
    assert!(identity().starts_with("format = 2\nnode = 5\n"), "{}", identity());

    let mut node = Node::start(dir.path(), &["--id", "5"]);
    let admin = client(&node).await;
    in_time(async {
        while admin.release(NodeId(5)).await.unwrap().format < NEWEST {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert!(identity().starts_with("format = 6\ncluster_format = 6\n"), "{}", identity());
    assert_eq!(node.terminate(), Some(0));

    // The setting does not bring the old format back.
    let node = Node::start(dir.path(), &["--id", "5", "--set", "cluster.format_max=2"]);
    assert!(reason_after(&node, ALPN_PEER, &hello).await.contains("node 6 allows only 2"));
    let reason = reason_after(&node, PEER_PROTOCOLS[0], &(hello, held)).await;
    assert!(reason.contains("uses data format 6"), "{reason}");
}

#[tokio::test]
async fn clients_of_the_first_release_and_of_unknown_protocols_are_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut stream = Stream::open(&node.client().await).await;
    let topology = (RequestId { client: 7, sequence: 1 }, 0_u8, 5000_u32, 0_u64, 0_u64, 4_u8);
    stream.send(&frame(FrameKind::Request, 1, &topology)).await;
    let (_, Response::Error(error)) = stream.answer().await else { panic!("it is served") };
    assert!(error.message.contains("too old for this node"), "{error}");
    let refused = connect(node.address, &node.credentials(), b"starling/99").await.unwrap_err();
    assert!(is_other_protocol(&refused), "{refused}");
}

#[tokio::test]
async fn changes_are_read_as_programs_of_the_first_release_ask_for_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--id", "5"]);
    let client = client(&node).await;
    let read = async |resume| {
        let wanted = client.changes().keyspace("default").from(ChangesFrom::Oldest).follow(false);
        let (mut changes, mut keys) = (wanted.resume(resume).all_nodes(), Vec::new());
        while let Some(event) = in_time(changes.next()).await.unwrap() {
            match event {
                NodeChangesEvent::Batch { changes, .. } => {
                    keys.extend(changes.into_iter().map(|change| change.key));
                }
                NodeChangesEvent::Gap { .. } => panic!("{event:?}"),
                NodeChangesEvent::End { .. } => {}
            }
        }
        (keys, changes.positions().clone())
    };
    client.keyspace("default").put("a", "1").await.unwrap();
    let (keys, positions) = read(BTreeMap::new()).await;
    assert_eq!(keys, ["a"]);
    client.keyspace("default").put("b", "2").await.unwrap();
    assert_eq!(read(positions).await.0, ["b"]);
    let topology = client.topology().await.unwrap();
    assert_eq!(starling_client::epoch_of(&topology).unwrap().digest(), topology.epoch_digest);
}
