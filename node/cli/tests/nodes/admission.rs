//! Who may connect: protocols, certificates, clusters, and the number of clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, ConnectionError, VarInt};
use starling_client::transport::tls::cryptography;
use starling_client::transport::{Credentials, FrameKind, FrameReader, TlsError, TlsFiles};
use starling_client::{Client, ClientConfig, ClientError};
use starling_clock::NodeId;
use starling_core::peer::Hello;
use starling_node::io::CloseCode;
use starling_node::io::time::Clock;
use starling_node::tls::{self, Authority};
use starling_ring::{Epoch, Member, Partitions};
use starling_wire::codec::{List, Text};
use starling_wire::{ALPN_CLIENT, ALPN_PEER, Request};

use crate::harness::{Node, in_time};
use crate::support::{close_code, code, code_after, connect, connect_with, frame, header};

#[tokio::test]
async fn only_our_protocols_are_spoken() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let refused = connect(node.address, &node.credentials(), b"http/1.1").await.unwrap_err();
    let no_application_protocol = quinn::TransportErrorCode::crypto(120);
    match refused {
        ConnectionError::ConnectionClosed(close) => {
            assert_eq!(close.error_code, no_application_protocol);
        }
        other => panic!("refused by {other:?}"),
    }
    assert!(node.is_well().await);
}

#[tokio::test]
async fn strangers_do_not_get_past_the_handshake() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::start(dir.path(), &[]);
    let read = |path: PathBuf| fs::read(path).unwrap();

    // Without a certificate. In TLS 1.3 the client learns of the refusal after its own handshake.
    let mut roots = rustls::RootCertStore::empty();
    let pem = read(node.tls().join(tls::AUTHORITY_CERT));
    let authority = rustls_pki_types::pem::PemObject::from_pem_slice(&pem).unwrap();
    roots.add(authority).unwrap();
    let provider = Arc::new(cryptography());
    let mut crypto = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    crypto.alpn_protocols = vec![ALPN_CLIENT.to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(crypto).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    assert!(is_refused(connect_with(node.address, config).await).await);

    // With a certificate of another authority.
    tls::ensure_development(other.path(), "other", NodeId(1), 1_767_225_600).unwrap();
    let foreign = Credentials::from_pem(
        &pem,
        &read(other.path().join(tls::CLIENT_CERT)),
        &read(other.path().join(tls::CLIENT_KEY)),
    );
    let connected = connect(node.address, &foreign.unwrap(), ALPN_CLIENT).await;
    assert!(is_refused(connected).await);

    // The client, too, rejects a node of another authority.
    let trusting_other = Credentials::from_files(&TlsFiles::of_client(other.path())).unwrap();
    assert!(connect(node.address, &trusting_other, ALPN_CLIENT).await.is_err());
    assert!(node.is_well().await);
}

async fn is_refused(connected: Result<Connection, ConnectionError>) -> bool {
    let error = match connected {
        Ok(connection) => in_time(connection.closed()).await,
        Err(error) => error,
    };
    // Reset: the node forgot the connection before this side had read the reason.
    matches!(error, ConnectionError::ConnectionClosed(_) | ConnectionError::Reset)
}

/// The hello of a node for which `member` is the only member.
pub(crate) fn hello(cluster: &str, member: u64) -> Hello {
    let member = Member { node: NodeId(member), zone: String::new(), weight: 1 };
    let epoch = Epoch::new(1, Partitions::default(), vec![member]).unwrap();
    Hello {
        cluster: cluster.into(),
        epoch: epoch.number(),
        epoch_digest: epoch.digest(),
        run: 1,
        disk: 1,
        age_ms: 0,
    }
}

#[tokio::test]
async fn a_client_is_no_peer_and_a_peer_is_of_this_cluster() {
    let dir = tempfile::tempdir().unwrap();
    // The peers here speak the first protocol, which has no later format.
    let node = Node::start(dir.path(), &["--id", "5", "--set", "cluster.format_max=2"]);
    let own_id = Credentials::from_files(&TlsFiles::of_node(&node.tls())).unwrap();
    for who in [&node.credentials(), &own_id] {
        let hello = frame(FrameKind::Hello, 0, &hello("starling", 5));
        let closed = code_after(&node, who, ALPN_PEER, &hello).await;
        assert_eq!(closed, code(CloseCode::WrongIdentity));
    }

    let peer = peer_of(&node);
    let same = frame(FrameKind::Hello, 0, &hello("starling", 5));
    let no_message = frame(FrameKind::Peer, 0, &List(vec![u64::MAX]));
    for (bytes, expected) in [
        (frame(FrameKind::Hello, 0, &hello("elsewhere", 5)), CloseCode::OtherCluster),
        (frame(FrameKind::Hello, 0, &hello("starling", 6)), CloseCode::OtherRing),
        (frame(FrameKind::Peer, 0, &Text::from("starling")), CloseCode::Protocol),
        (frame(FrameKind::Hello, 0, &u8::MAX), CloseCode::Protocol),
        ([&same[..], &no_message].concat(), CloseCode::Protocol),
        (same, CloseCode::Done),
    ] {
        assert_eq!(code_after(&node, &peer, ALPN_PEER, &bytes).await, code(expected));
    }
    assert!(node.is_well().await);
}

/// The credentials of node 6 in this node's cluster.
pub(crate) fn peer_of(node: &Node) -> Credentials {
    let authority = Authority::open(&node.tls()).unwrap();
    let issued = authority.issue_node(NodeId(6), &[], 1_767_225_600).unwrap();
    let peer = Credentials::from_pem(
        authority.cert_pem().as_bytes(),
        issued.cert_pem.as_bytes(),
        issued.key_pem.as_bytes(),
    );
    peer.unwrap()
}

#[tokio::test]
async fn a_refused_exchange_of_gossip_is_not_kept_open() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--id", "5", "--set", "cluster.format_max=2"]);
    let connection = connect(node.address, &peer_of(&node), ALPN_PEER).await.unwrap();
    let (mut messages, _answers) = connection.open_bi().await.unwrap();
    messages.write_all(&frame(FrameKind::Hello, 0, &hello("starling", 5))).await.unwrap();
    in_time(async {
        // More than could time out before the deadline.
        for _ in 0..20 {
            let (mut send, mut receive) = connection.open_bi().await.unwrap();
            send.write_all(&frame(FrameKind::PushPull, 0, &u8::MAX)).await.unwrap();
            send.finish().unwrap();
            assert!(receive.read_to_end(1024).await.unwrap().is_empty());
        }
    })
    .await;
}

#[tokio::test]
async fn no_more_clients_than_may_be() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--set", "limits.connections_max=2"]);
    let (first, _second) = (node.client().await, node.client().await);
    let mut closed = None;
    while closed.is_none() {
        closed = close_code(&node.client().await).await;
    }
    assert_eq!(closed, Some(code(CloseCode::TooManyConnections)));
    // When one leaves, there is room again as soon as the node notices.
    first.close(VarInt::from_u32(0), b"");
    let clock = Clock::start();
    loop {
        assert!(clock.mono().since_ms(starling_core::types::Instant(0)) < 20_000);
        let connection = node.client().await;
        let Ok((mut send, receive)) = connection.open_bi().await else { continue };
        let request =
            frame(FrameKind::Request, 1, &(header(1), Request::Topology { tables: false }));
        let mut reader = FrameReader::shared(receive);
        if send.write_all(&request).await.is_ok() && matches!(reader.read().await, Ok(true)) {
            return;
        }
    }
}

/// Connects as a client with `certificate`'s key pair that trusts `authority`'s nodes.
async fn connect_as(node: &Node, authority: &Path, certificate: &Path) -> ClientError {
    let files = TlsFiles {
        authority: authority.join(tls::AUTHORITY_CERT),
        ..TlsFiles::of_client(certificate)
    };
    let credentials = Credentials::from_files(&files).unwrap();
    let mut config = ClientConfig::new([node.address.to_string()], credentials);
    config.request_timeout = Duration::from_secs(5);
    in_time(Client::connect(config)).await.expect_err("it is a stranger")
}

#[tokio::test]
async fn a_client_is_told_that_its_certificate_is_foreign() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::start(dir.path(), &[]);
    tls::ensure_development(other.path(), "other", NodeId(1), 1_767_225_600).unwrap();
    let error = connect_as(&node, &node.tls(), other.path()).await;
    assert!(matches!(error, ClientError::Tls(_)), "{error:?}");
    let said = error.to_string();
    assert!(said.contains("use one signed by the cluster's authority"), "{said}");

    let error = connect_as(&node, other.path(), &node.tls()).await;
    assert!(matches!(error, ClientError::Tls(TlsError::NotTrusted { .. })), "{error:?}");
}
