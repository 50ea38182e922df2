//! The connection of one client. Requests are answered in order. Producers' requests run
//! concurrently, all others in turn.
//!
//! Invariants:
//!
//! - A request's memory is taken as its bytes arrive. Large ones of all clients share a budget.
//! - Work goes on while the client does not read its answers: it may hold what others wait for.
//! - A request that does not follow the protocol, or has a version that is not served, ends the
//!   connection: only that of `ApiVersions` has an answer that every client understands.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use starling_client::transport::PeerIdentity;
use starling_wire::ErrorCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;

use super::Shared;
use super::answer::{Asked, Parsed, SMALL_MAX, carry_out, finish, parse, produce, ready};
use super::error::ConnectionError;
use super::memory::{Memory, Share};
use super::messages::{Code, PRODUCE, SASL_AUTHENTICATE, SASL_HANDSHAKE, SaslAuthenticateRequest};
use super::protocol::{Pieces, Wire, Writer};
use super::sasl::Login;
use super::{Kafka, oversized};
use crate::access::{Need, Principal, Right};
use crate::audit::{self, Origin};
use crate::config::KafkaConfig;
use crate::io::time::wall_s;
use crate::io::trust::distrusted;
use crate::listeners::Context;
use crate::listeners::tcp::{Connection, Presence};

/// A client without requests is disconnected after this long, as by Apache Kafka.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a client may take to send a request that it has begun, or to take an answer.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);
/// How long it may pause while it sends a large one.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a client may take to say who it is.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for a new disk to learn the keyspaces.
const KEYSPACES_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a client is told that its password is wrong.
const REFUSAL_PAUSE: Duration = Duration::from_millis(300);
/// Requests of a client that are carried out or wait for their answer to be sent.
const REQUESTS_MAX: u32 = 32;
/// How long a client waits for a node that has just started to read its rights.
const RIGHTS_TIMEOUT: Duration = Duration::from_secs(5);
const RIGHTS_POLL: Duration = Duration::from_millis(20);

/// Serves a client until it leaves.
pub(super) async fn serve(
    context: &Context,
    config: Arc<KafkaConfig>,
    shared: Shared,
    stream: TcpStream,
) -> Result<(), ConnectionError> {
    stream.set_nodelay(true)?;
    // Clients take a missing topic for deleted, and a missing offset for never committed.
    let learned = context.handle.until(|snapshot| snapshot.has_learned_keyspaces);
    let learned = tokio::time::timeout(KEYSPACES_TIMEOUT, learned).await;
    learned.ok().flatten().ok_or(ConnectionError::Unready)?;
    let stream = Connection::new(stream);
    let presence = stream.presence();
    let security = config.security;
    if !security.has_tls() {
        let login = if security.has_passwords() {
            Login::Expected
        } else {
            Login::Done(Principal::Anonymous)
        };
        return converse(context, config, shared, stream, presence, login).await;
    }
    // The latest certificate counts, as it may have been renewed.
    let mut credentials = context.credentials.clone();
    let tls = credentials.borrow_and_update().tcp_server(!security.has_passwords())?;
    let accepting = TlsAcceptor::from(Arc::new(tls)).accept(stream);
    let stream = tokio::time::timeout(LOGIN_TIMEOUT, accepting).await?.inspect_err(|error| {
        // Errors of TLS have this kind, and those of the network others.
        if !security.has_passwords() && error.kind() == io::ErrorKind::InvalidData {
            log_certificate(error);
        }
    })?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let identity = chain.first().map(PeerIdentity::of_certificate).transpose();
    let login = match identity.inspect_err(log_certificate)? {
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
        ended = converse(context, config, shared, stream, presence, login) => ended,
    }
}

fn log_certificate<E: std::error::Error>(error: &E) {
    audit::certificate_failed(Origin::current(), &error.to_string());
}

async fn converse(
    context: &Context,
    config: Arc<KafkaConfig>,
    shared: Shared,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    presence: Presence,
    login: Login,
) -> Result<(), ConnectionError> {
    let identified = identify(context, &mut stream, login);
    let who = tokio::time::timeout(LOGIN_TIMEOUT, identified).await??;
    let (handle, memory) = (context.handle.clone(), context.budgets.kafka.clone());
    let session = handle.session(who);
    let (known, lanes) = Default::default();
    let Shared { hosts, listing } = shared;
    let kafka = &Kafka { handle, memory, config, hosts, listing, session, presence, known, lanes };
    let (mut reading, mut writing) = tokio::io::split(stream);
    let open = &Semaphore::new(REQUESTS_MAX as usize);
    let (answers, answered) = mpsc::channel(REQUESTS_MAX as usize);
    let (to_send, mut made) = mpsc::channel(REQUESTS_MAX as usize);
    let reader = async move {
        loop {
            let mut places = open.acquire().await.expect("it is never closed");
            let Some(size) = next_size(&mut reading).await? else { break };
            let fitting =
                usize::try_from(size).ok().filter(|it| *it <= kafka.config.request_size_max);
            let arriving = async {
                match fitting {
                    Some(size) => read(&kafka.memory, &mut reading, size).await,
                    None => Ok((Box::pin(oversized::skim(&mut reading, size)).await?, None)),
                }
            };
            let (request, share) = tokio::time::timeout(TRANSFER_TIMEOUT, arriving).await??;
            let answer = match parse(&kafka.handle, request)? {
                Parsed::Answered(answer) => ready(answer),
                Parsed::Request(asked) if fitting.is_none() => {
                    produce(kafka, asked, Some(Code::MessageTooLarge))?
                }
                Parsed::Request(asked) => {
                    // Other answers than those to producers may be large: they are made and sent one by
                    // one.
                    if asked.api.key != PRODUCE {
                        places.merge(
                            open.acquire_many(REQUESTS_MAX - 1).await.expect("it is never closed"),
                        );
                    }
                    await_rights(kafka).await?;
                    carry_out(kafka, asked).await?
                }
            };
            let answer = answer.map(move |answer| {
                drop(share);
                (answer, places)
            });
            if answers.send(answer).await.is_err() {
                break;
            }
        }
        Ok::<_, ConnectionError>(())
    };
    let writer = async {
        while let Some((answer, _places)) = made.recv().await {
            tokio::time::timeout(TRANSFER_TIMEOUT, write(kafka, &mut writing, answer)).await??;
        }
        Ok(())
    };
    tokio::try_join!(reader, complete(answered, to_send).map(Ok), writer).map(|_| ())
}

/// Runs futures concurrently, and passes their results on in order. There must be room for those.
async fn complete<F: Future>(mut begun: mpsc::Receiver<F>, results: mpsc::Sender<F::Output>) {
    let (mut waiting, mut has_ended) = (FuturesOrdered::new(), false);
    while !has_ended || !waiting.is_empty() {
        tokio::select! {
            next = begun.recv(), if !has_ended => match next {
                Some(next) => waiting.push_back(next),
                None => has_ended = true,
            },
            Some(result) = waiting.next(), if !waiting.is_empty() => drop(results.send(result).await),
        }
    }
}

/// Waits until the node knows what a client may do. Before that it would deny or hide what the client
/// has, and clients take that as final.
async fn await_rights(kafka: &Kafka) -> Result<(), ConnectionError> {
    let mut left = RIGHTS_TIMEOUT;
    let check = || kafka.handle.check(kafka.session.who(), Need::Anywhere(Right::Read));
    while check().is_err_and(|it| it.code == ErrorCode::NotReady) {
        left = left.checked_sub(RIGHTS_POLL).ok_or(ConnectionError::Unready)?;
        tokio::time::sleep(RIGHTS_POLL).await;
    }
    Ok(())
}

/// Finds out who the client is. Until then it gets nothing else.
async fn identify(
    context: &Context,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    mut login: Login,
) -> Result<Principal, ConnectionError> {
    let mut has_users = true;
    let mut step = async |login: &mut Login, request: SaslAuthenticateRequest| {
        has_users &= context.handle.access().has_users();
        let response = login.step(context.handle.access(), request).await;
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
        let size = next_size(stream).await?.ok_or(ConnectionError::Unidentified)?;
        let fitting = usize::try_from(size).ok().filter(|size| *size <= SMALL_MAX);
        let size = fitting.ok_or(ConnectionError::Size(size))?;
        let (request, _) = read(&context.budgets.kafka, stream, size).await?;
        let (answer, has_failed) = if is_bare {
            let response = step(&mut login, SaslAuthenticateRequest { bytes: request }).await?;
            let mut writer = Writer::default();
            // The end of the connection is the only refusal that there is.
            if response.error == Code::None {
                response.bytes.write(&mut writer, 0);
            }
            (writer.into_pieces(), response.error != Code::None)
        } else {
            match parse(&context.handle, request)? {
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
        send(stream, &answer).await?;
        if has_failed {
            return Err(ConnectionError::Unidentified);
        }
    }
}

/// The size of the next request; `None` if the client has left.
async fn next_size(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<i32>, ConnectionError> {
    match tokio::time::timeout(IDLE_TIMEOUT, stream.read_i32()).await? {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        size => Ok(Some(size?)),
    }
}

/// A request, with its share of the budget.
async fn read(
    memory: &Memory,
    stream: &mut (impl AsyncRead + Unpin),
    size: usize,
) -> Result<(Bytes, Option<Share>), ConnectionError> {
    let (mut request, mut share) = (BytesMut::new(), None);
    fill(stream, &mut request, size.min(SMALL_MAX), TRANSFER_TIMEOUT).await?;
    if SMALL_MAX < size {
        share = Some(memory.requests_kib.take(size >> 10).await);
        memory.gauge.admit(size).await;
        let rest = fill(stream, &mut request, size, PAUSE_MAX);
        memory.transfer(share.as_mut(), size, rest).await??;
    }
    Ok((request.freeze(), share))
}

/// Reads until the request has `size` bytes.
async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    request: &mut BytesMut,
    size: usize,
    pause_max: Duration,
) -> io::Result<()> {
    let mut rest = stream.take((size - request.len()) as u64);
    request.reserve(size - request.len());
    while request.len() < size {
        if tokio::time::timeout(pause_max, rest.read_buf(request)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

async fn write(
    kafka: &Kafka,
    stream: &mut (impl AsyncWrite + Unpin),
    (answer, mut share): (Pieces, Option<Share>),
) -> Result<(), ConnectionError> {
    Ok(kafka.memory.transfer(share.as_mut(), answer.size(), send(stream, &answer)).await??)
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), answer: &Pieces) -> io::Result<()> {
    let mut slices: Vec<_> = answer.list.iter().map(|piece| IoSlice::new(piece)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match stream.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            sent => IoSlice::advance_slices(&mut rest, sent),
        }
    }
    stream.flush().await
}
