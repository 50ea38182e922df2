//! Who gets in: revoked certificates and removed authorities at every listener, and what a login gives
//! away.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use rustls::{ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use starling_client::transport::tls::cryptography;
use starling_client::transport::{Credentials, TlsFiles};
use starling_client::{Client, ClientConfig, ClientError, KeyspaceSettings, TlsError};
use starling_node::access::{Password, USERS, User};
use starling_node::io::CloseCode;
use starling_wire::ALPN_CLIENT;

use crate::harness::{DEADLINE, Node, free_ports, in_time, signal};
use crate::http_semantics::{client, start};
use crate::rotation::starling;
use crate::support::{close_code, code, connect};

pub(crate) const SASL_HANDSHAKE: (i16, i16) = (17, 1);
const API_VERSIONS: (i16, i16) = (18, 0);
pub(crate) const SASL_AUTHENTICATE: (i16, i16) = (36, 0);

fn start_with_kafka(dir: &tempfile::TempDir, security: &str) -> (Node, u16) {
    let [port] = free_ports();
    let listen = format!("kafka.listen=127.0.0.1:{port}");
    (start(dir, &["node.id=1", &listen, &format!("kafka.security={security}")]), port)
}

pub(crate) fn dial(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream
}

/// A connection over TLS with the certificates in `tls`.
fn dial_with(port: u16, tls: &Path) -> StreamOwned<ClientConnection, TcpStream> {
    let files = TlsFiles::of_client(tls);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(files.authority).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_file(files.certificate).unwrap()];
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(cryptography()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config =
        config.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(files.key).unwrap());
    let name = "127.0.0.1".try_into().unwrap();
    StreamOwned::new(ClientConnection::new(Arc::new(config.unwrap()), name).unwrap(), dial(port))
}

/// Sends a request of Kafka's protocol; returns the body of its answer.
pub(crate) fn ask(
    stream: &mut (impl Read + Write),
    (api, version): (i16, i16),
    body: &[u8],
) -> io::Result<Vec<u8>> {
    // The correlation id, and an empty name of the client.
    let request = [&api.to_be_bytes()[..], &version.to_be_bytes(), &[0; 6], body].concat();
    stream.write_all(&sized(&request))?;
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let mut answer = vec![0; u32::from_be_bytes(size) as usize];
    stream.read_exact(&mut answer)?;
    Ok(answer.split_off(4))
}

pub(crate) fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes()[..], bytes].concat()
}

/// Waits until the node closes the connection; `false` if the deadline comes first.
fn is_closed(stream: &mut impl Read) -> bool {
    match stream.read(&mut [0]) {
        Ok(read) => read == 0,
        Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
    }
}

fn hang_up(node: &Node) {
    signal(&node.child, Signal::HUP);
}

#[tokio::test]
async fn a_revoked_certificate_is_locked_out_at_every_door() {
    let dir = tempfile::tempdir().unwrap();
    let (node, port) = start_with_kafka(&dir, "ssl");
    let [leaked, renewed] = ["leaked", "renewed"].map(|name| {
        starling(dir.path(), &["cert", "client", "--ca", "tls", "--name", "ann", "--dir", name]);
        dir.path().join(name)
    });
    let credentials = |tls: &Path| Credentials::from_files(&TlsFiles::of_client(tls)).unwrap();
    let quic =
        async |tls: &Path| connect(node.address, &credentials(tls), ALPN_CLIENT).await.unwrap();
    let (leaked_quic, renewed_quic) = (quic(&leaked).await, quic(&renewed).await);
    let [mut leaked_kafka, mut renewed_kafka] = [&leaked, &renewed].map(|tls| dial_with(port, tls));
    ask(&mut leaked_kafka, API_VERSIONS, &[]).unwrap();
    ask(&mut renewed_kafka, API_VERSIONS, &[]).unwrap();

    // The directory of this authority is the node's own.
    let steps = starling(dir.path(), &["cert", "revoke", "--ca", "tls", "leaked/client.pem"]);
    assert!(steps.contains("the client ann") && steps.contains("Copy tls/revoked.pem"), "{steps}");
    hang_up(&node);
    let closed = close_code(&leaked_quic).await;
    assert!(closed.is_none_or(|closed| closed == code(CloseCode::WrongIdentity)), "{closed:?}");
    assert!(is_closed(&mut leaked_kafka));
    assert!(ask(&mut dial_with(port, &leaked), API_VERSIONS, &[]).is_err());
    let config = ClientConfig::new([node.address.to_string()], credentials(&leaked));
    let refused = in_time(Client::connect(config)).await;
    assert!(matches!(refused, Err(ClientError::Tls(TlsError::NotAccepted { .. }))), "{refused:?}");

    ask(&mut renewed_kafka, API_VERSIONS, &[]).unwrap();
    assert!(renewed_quic.close_reason().is_none());
    assert!(node.is_well().await);
}

#[test]
fn a_removed_authority_does_not_stay_connected_over_kafkas_tls() {
    let dir = tempfile::tempdir().unwrap();
    let (node, port) = start_with_kafka(&dir, "ssl");
    let mut old = dial_with(port, &node.tls());
    ask(&mut old, API_VERSIONS, &[]).unwrap();
    starling(dir.path(), &["cert", "ca", "--dir", "new"]);
    starling(dir.path(), &["cert", "node", "--ca", "new", "--id", "1", "--dir", "new"]);
    for name in ["ca.pem", "node.pem", "node.key"] {
        fs::copy(dir.path().join("new").join(name), node.tls().join(name)).unwrap();
    }
    hang_up(&node);
    assert!(is_closed(&mut old));
}

/// The node's part of the nonce and the salt that SCRAM shows for `name`; `None` if the node closes
/// the connection instead.
fn challenge(port: u16, name: &str) -> Option<(String, String)> {
    let mut stream = dial(port);
    ask(&mut stream, SASL_HANDSHAKE, b"\0\x0dSCRAM-SHA-256").ok()?;
    let first = sized(format!("n,,n={name},r=own").as_bytes());
    let answer = ask(&mut stream, SASL_AUTHENTICATE, &first).ok()?;
    let answer = String::from_utf8_lossy(&answer);
    let (nonce, rest) = answer.split_once("r=own").unwrap().1.split_once(",s=").unwrap();
    Some((nonce.to_owned(), rest.to_owned()))
}

/// Adds a user, and waits until the node knows it.
async fn add_user(node: &Node, port: u16, name: &'static str) {
    let client = client(node).await;
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    client.create_keyspace(settings).await.unwrap();
    let user = User { password: Some(Password::new("pencil", [0; 16])), ..User::default() };
    client.keyspace(USERS).put(name, serde_json::to_vec(&user).unwrap()).await.unwrap();
    in_time(async {
        while challenge(port, name).is_none_or(|(_, salt)| !salt.starts_with("AAAAAAAAAAAA")) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_salt_of_an_unknown_user_lasts_and_cannot_be_guessed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, port) = start_with_kafka(&dir, "sasl_plaintext");
    add_user(&node, port, "bob").await;
    let (nonce, salt) = challenge(port, "nobody").unwrap();
    assert_eq!(salt.len(), challenge(port, "bob").unwrap().1.len());
    assert_ne!(salt, challenge(port, "somebody").unwrap().1);

    client(&node).await.keyspace(USERS).delete("bob").await.unwrap();
    assert_eq!(node.terminate(), Some(0));
    let (node, port) = start_with_kafka(&dir, "sasl_plaintext");
    add_user(&node, port, "ann").await;
    let (next_nonce, next_salt) = challenge(port, "nobody").unwrap();
    assert_eq!(next_salt, salt);
    assert!(nonce != next_nonce && nonce.len() == 32, "128 random bits: {nonce}");

    let other_dir = tempfile::tempdir().unwrap();
    let (other, port) = start_with_kafka(&other_dir, "sasl_plaintext");
    add_user(&other, port, "bob").await;
    assert_ne!(challenge(port, "nobody").unwrap().1, salt, "each cluster has a secret of its own");
}
