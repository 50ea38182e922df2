//! The connection of one client. Requests are answered in order. Producers' requests run
//! concurrently, all others in turn.
//!
//! Invariants:
//!
//! - A request's memory is taken as its bytes arrive. Large ones of all clients share a budget.
//! - A request that does not follow the protocol, or has a version that is not served, ends the
//!   connection: only that of `ApiVersions` has an answer that every client understands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use starling_client::transport::PeerIdentity;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;

use super::Kafka;
use super::answer::{Asked, Conversation, Parsed, SMALL_MAX, finish, parse, ready};
use super::error::ConnectionError;
use super::memory::Share;
use super::messages::{Code, PRODUCE, SASL_AUTHENTICATE, SASL_HANDSHAKE, SaslAuthenticateRequest};
use super::protocol::{Wire, Writer};
use super::sasl::Login;
use crate::access::Principal;
use crate::io::time::wall_s;
use crate::io::trust::distrusted;
use crate::listeners::tcp::{Connection, Presence};

/// A client without requests is disconnected after this long, as by Apache Kafka.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a client may take to send a request that it has begun, or to take an answer.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);
/// How long it may pause while it sends a large one, which others may wait for.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a client may take to say who it is.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for a new disk to learn the keyspaces.
const KEYSPACES_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a client is told that its password is wrong.
const REFUSAL_PAUSE: Duration = Duration::from_millis(300);
/// Requests of a client that are carried out or wait for their answer to be sent.
const REQUESTS_MAX: u32 = 32;
/// A request may be larger than the largest payload by this, in bytes.
const REQUEST_OVERHEAD: usize = 1 << 20;

/// Serves a client until it leaves.
pub(super) async fn serve(kafka: &Kafka, stream: TcpStream) -> Result<(), ConnectionError> {
    stream.set_nodelay(true)?;
    // Clients take a missing topic for deleted, and a missing offset for never committed.
    let learned = kafka.handle.until(|snapshot| snapshot.has_learned_keyspaces);
    let learned = tokio::time::timeout(KEYSPACES_TIMEOUT, learned).await;
    learned.ok().flatten().ok_or(ConnectionError::Unready)?;
    let stream = Connection::new(stream);
    let presence = stream.presence();
    let security = kafka.config.security;
    if !security.has_tls() {
        let login = if security.has_passwords() {
            Login::Expected
        } else {
            Login::Done(Principal::Anonymous)
        };
        return converse(kafka, stream, presence, login).await;
    }
    // The latest certificate counts, as it may have been renewed.
    let mut credentials = kafka.credentials.clone();
    let config = credentials.borrow_and_update().tcp_server(!security.has_passwords())?;
    let accepting = TlsAcceptor::from(Arc::new(config)).accept(stream);
    let stream = tokio::time::timeout(LOGIN_TIMEOUT, accepting).await??;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let login = match chain.first().map(PeerIdentity::of_certificate).transpose()? {
        Some(PeerIdentity::Client(name)) => Login::Done(Principal::Named(name)),
        Some(PeerIdentity::Node(node)) => Login::Done(Principal::Peer(node)),
        None => Login::Expected,
    };
    let distrusted = distrusted(credentials, |new| new.accepts_chain(&chain, wall_s()));
    tokio::select! {
        biased;
        () = distrusted, if !chain.is_empty() => {
            tracing::info!("closed a Kafka client's connection: its certificate is not accepted any more");
            Err(ConnectionError::Distrusted)
        }
        ended = converse(kafka, stream, presence, login) => ended,
    }
}

async fn converse(
    kafka: &Kafka,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    presence: Presence,
    login: Login,
) -> Result<(), ConnectionError> {
    let identified = identify(kafka, &mut stream, login);
    let who = tokio::time::timeout(LOGIN_TIMEOUT, identified).await??;
    let client = &kafka.handle.session(who);
    let (mut reading, mut writing) = tokio::io::split(stream);
    let open = &Semaphore::new(REQUESTS_MAX as usize);
    let (answers, mut answered) = mpsc::channel(REQUESTS_MAX as usize);
    let reader = async move {
        let most = kafka.handle.limits().payload_size_max + REQUEST_OVERHEAD;
        let conversation = Conversation::new(kafka, client, presence);
        while let Some((request, share)) = next_request(kafka, &mut reading, most).await? {
            let parsed = parse(kafka, request)?;
            // Other answers than those to producers may be large: they are made and sent one by
            // one.
            let is_large = matches!(&parsed, Parsed::Request(asked) if asked.api.key != PRODUCE);
            let places = if is_large { REQUESTS_MAX } else { 1 };
            let places = open.acquire_many(places).await.expect("it is never closed");
            let answer = match parsed {
                Parsed::Answered(answer) => ready(answer),
                Parsed::Request(asked) => conversation.answer(asked).await?,
            };
            let answer = answer.map(move |answer| (answer, (share, places)));
            if answers.send(answer).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    let writer = async {
        let (mut waiting, mut has_ended) = (FuturesOrdered::new(), false);
        while !has_ended || !waiting.is_empty() {
            tokio::select! {
                answer = answered.recv(), if !has_ended => match answer {
                    Some(answer) => waiting.push_back(answer),
                    None => has_ended = true,
                },
                Some(((answer, _place), _held)) = waiting.next(), if !waiting.is_empty() => {
                    tokio::time::timeout(TRANSFER_TIMEOUT, writing.write_all(&answer)).await??;
                    writing.flush().await?;
                }
            }
        }
        Ok(())
    };
    tokio::try_join!(reader, writer).map(|_| ())
}

/// Finds out who the client is. Until then it gets nothing else.
async fn identify(
    kafka: &Kafka,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    mut login: Login,
) -> Result<Principal, ConnectionError> {
    let mut has_users = true;
    let mut step = async |login: &mut Login, request: SaslAuthenticateRequest| {
        has_users &= kafka.handle.access().has_users();
        let response = login.step(kafka.handle.access(), request).await;
        // Clients try again elsewhere. A refusal would be final.
        let is_unready = response.error != Code::None && !has_users;
        if is_unready { Err(ConnectionError::Unready) } else { Ok(response) }
    };
    // After the first version of the handshake, the mechanism's messages have nothing around them
    // but their size.
    let mut is_bare = false;
    loop {
        if let Some(who) = login.who() {
            return Ok(who.clone());
        }
        let request = next_request(kafka, stream, SMALL_MAX).await?;
        let (request, _) = request.ok_or(ConnectionError::Unidentified)?;
        let (answer, has_failed) = if is_bare {
            let response = step(&mut login, SaslAuthenticateRequest { bytes: request }).await?;
            let mut writer = Writer::default();
            // The end of the connection is the only refusal that there is.
            if response.error == Code::None {
                response.bytes.write(&mut writer, 0);
            }
            (writer.bytes, response.error != Code::None)
        } else {
            match parse(kafka, request)? {
                Parsed::Answered(answer) => (answer, false),
                Parsed::Request(Asked { api, version, mut reader, mut writer, .. }) => {
                    let error = match api.key {
                        SASL_HANDSHAKE => {
                            let response = login.choose(&Wire::read(&mut reader, version)?);
                            response.write(&mut writer, version);
                            is_bare = version == 0;
                            response.error
                        }
                        SASL_AUTHENTICATE => {
                            let request = Wire::read(&mut reader, version)?;
                            let response = step(&mut login, request).await?;
                            response.write(&mut writer, version);
                            response.error
                        }
                        _ => return Err(ConnectionError::Unidentified),
                    };
                    (finish(writer), error != Code::None)
                }
            }
        };
        if has_failed {
            // Guessing takes its time.
            tokio::time::sleep(REFUSAL_PAUSE).await;
        }
        stream.write_all(&answer).await?;
        stream.flush().await?;
        if has_failed {
            return Err(ConnectionError::Unidentified);
        }
    }
}

/// The next request, with its share of the budget; `None` if the client has left.
async fn next_request(
    kafka: &Kafka,
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> Result<Option<(Bytes, Option<Share>)>, ConnectionError> {
    let size = match tokio::time::timeout(IDLE_TIMEOUT, stream.read_i32()).await? {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        size => size?,
    };
    let bytes = usize::try_from(size).ok().filter(|size| *size <= most);
    let bytes = bytes.ok_or(ConnectionError::Size(size))?;
    Ok(Some(tokio::time::timeout(TRANSFER_TIMEOUT, read(kafka, stream, bytes)).await??))
}

async fn read(
    kafka: &Kafka,
    stream: &mut (impl AsyncRead + Unpin),
    size: usize,
) -> io::Result<(Bytes, Option<Share>)> {
    let mut share = None;
    let mut request = BytesMut::with_capacity(size.min(SMALL_MAX));
    let mut rest = stream.take(size as u64);
    while request.len() < size {
        if share.is_none() && SMALL_MAX <= request.len() {
            share = Some(kafka.memory.requests_kib.take(size >> 10).await);
        }
        let reading = rest.read_buf(&mut request);
        let read = if share.is_some() {
            tokio::time::timeout(PAUSE_MAX, reading).await?
        } else {
            reading.await
        };
        if read? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((request.freeze(), share))
}
