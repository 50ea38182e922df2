//! Two nodes may have two connections, one dialled by each. The test plays the second node.

use std::net::SocketAddr;

use quinn::{Connection, RecvStream, SendStream, VarInt};
use starling_client::transport::{FrameKind, FrameReader, TransportOptions, bind, server_config};
use starling_core::peer::Hello;
use starling_node::io::CloseCode;
use starling_wire::{ALPN_PEER, codec};

use crate::admission::peer_of;
use crate::harness::{Node, in_time};
use crate::support::{close_code, code, connect, frame};

/// The test's end of a connection.
struct Link {
    connection: Connection,
    messages: SendStream,
    _answers: FrameReader,
}

impl Link {
    async fn greet(
        connection: Connection,
        mut messages: SendStream,
        answers: FrameReader,
        hello: &Hello,
    ) -> Self {
        messages.write_all(&frame(FrameKind::Hello, 0, hello)).await.unwrap();
        let link = Self { connection, messages, _answers: answers };
        link.wait_until_served().await;
        link
    }

    async fn dial(node: &Node, hello: &Hello) -> Self {
        let connection = connect(node.address, &peer_of(node), ALPN_PEER).await.unwrap();
        let (send, receive) = connection.open_bi().await.unwrap();
        Self::greet(connection, send, FrameReader::shared(receive), hello).await
    }

    /// The node answers exchanges only on a connection that it has in its table.
    async fn wait_until_served(&self) {
        let (mut send, mut receive) = self.connection.open_bi().await.unwrap();
        send.write_all(&frame(FrameKind::PushPull, 0, &u8::MAX)).await.unwrap();
        send.finish().unwrap();
        in_time(receive.read_to_end(1024)).await.unwrap();
    }
}

async fn read_hello(receive: RecvStream) -> (FrameReader, Hello) {
    let mut reader = FrameReader::shared(receive);
    loop {
        if let Some(frame) = reader.next_frame().unwrap() {
            let hello = codec::decode(frame.body).unwrap();
            return (reader, hello);
        }
        assert!(in_time(reader.read()).await.unwrap());
    }
}

struct Pair {
    node: Node,
    hello: Hello,
    /// The node has the lower id, so it sends its messages on this connection.
    dialled_by_node: Link,
    dialled_by_peer: Link,
    _dir: tempfile::TempDir,
}

async fn connect_twice() -> Pair {
    let dir = tempfile::tempdir().unwrap();
    let endpoint = bind(SocketAddr::from(([127, 0, 0, 1], 0)), None, None).unwrap();
    let peer = format!("6@{}", endpoint.local_addr().unwrap());
    // The peer speaks the first protocol, which has no later format.
    let node = Node::start(
        dir.path(),
        &[
            &["--id", "5", "--set", "cluster.format_max=2"][..],
            &["--member", "5@127.0.0.1:1", "--member", &peer],
        ]
        .concat(),
    );
    let crypto = peer_of(&node).server_crypto(&[ALPN_PEER]).unwrap();
    endpoint.set_server_config(Some(server_config(crypto, TransportOptions::DEFAULT)));

    let connection = in_time(endpoint.accept()).await.unwrap().await.unwrap();
    let (send, receive) = in_time(connection.accept_bi()).await.unwrap();
    let (answers, hello) = read_hello(receive).await;
    let hello = Hello { run: 1, disk: 1, ..hello };
    let dialled_by_node = Link::greet(connection, send, answers, &hello).await;
    let dialled_by_peer = Link::dial(&node, &hello).await;
    Pair { node, hello, dialled_by_node, dialled_by_peer, _dir: dir }
}

/// Otherwise the peer would wait until its deadline for answers that went to the broken connection.
#[tokio::test]
async fn a_broken_connection_ends_the_other_one() {
    let mut pair = connect_twice().await;
    pair.dialled_by_node.messages.reset(VarInt::from_u32(0)).unwrap();
    let other = &pair.dialled_by_peer.connection;
    assert_eq!(close_code(other).await, Some(code(CloseCode::Done)));
}

/// A node dials only if it has no connection, so it has forgotten both.
#[tokio::test]
async fn a_new_connection_in_the_same_direction_replaces_both() {
    let pair = connect_twice().await;
    let new = Link::dial(&pair.node, &pair.hello).await;
    for old in [&pair.dialled_by_peer.connection, &pair.dialled_by_node.connection] {
        assert_eq!(close_code(old).await, Some(code(CloseCode::Replaced)));
    }
    new.wait_until_served().await;
}

/// A stopping node finishes both streams, and its last messages may still be on their way.
#[tokio::test]
async fn a_finished_connection_leaves_the_other_one_open() {
    let mut pair = connect_twice().await;
    pair.dialled_by_peer.messages.finish().unwrap();
    in_time(pair.dialled_by_peer.connection.closed()).await;
    pair.dialled_by_node.wait_until_served().await;
}
