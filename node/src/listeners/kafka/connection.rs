//! The connection of one client. Requests are answered in order. Producers' requests run
//! concurrently, all others in turn.
//!
//! Invariants:
//!
//! - A request's memory is taken as its bytes arrive. Large ones of all clients share a budget.
//! - A request that does not follow the protocol, or has a version that is not served, ends the
//!   connection: only that of `ApiVersions` has an answer that every client understands.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use starling_client::TlsError;
use starling_client::transport::PeerIdentity;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio_rustls::TlsAcceptor;

use super::groups::{admin, commits};
use super::messages::{
    API_VERSIONS, Api, CREATE_TOPICS, Code, DELETE_GROUPS, DELETE_TOPICS, DESCRIBE_CLUSTER,
    DESCRIBE_CONFIGS, DESCRIBE_GROUPS, FETCH, FIND_COORDINATOR, HEARTBEAT, INIT_PRODUCER_ID,
    JOIN_GROUP, LEAVE_GROUP, LIST_GROUPS, LIST_OFFSETS, METADATA, MetadataRequest, OFFSET_COMMIT,
    OFFSET_FETCH, PRODUCE, ProduceRequest, RequestHeader, SASL_AUTHENTICATE, SASL_HANDSHAKE,
    SYNC_GROUP, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use super::protocol::{Malformed, Reader, Wire, Writer};
use super::sasl::Login;
use super::topic_ids::{PRODUCE_BY_ID, name_topics};
use super::{Kafka, fetch, groups, metadata, offsets, produce, settings, topics};
use crate::access::Principal;
use crate::driver::certificates::distrusted;
use crate::io::time::wall_s;
use crate::listeners::local::LocalClient;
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
const KEYSPACES_WITHIN_MS: u64 = 2000;
/// Pause before a client is told that its password is wrong.
const REFUSAL_PAUSE: Duration = Duration::from_millis(300);
/// Requests of a client that are carried out or wait for their answer to be sent.
const REQUESTS_MAX: u32 = 32;
/// A request may be larger than the largest payload by this, in bytes.
const REQUEST_OVERHEAD: usize = 1 << 20;
/// Requests up to this size do not count towards the budget, in bytes.
const SMALL_MAX: usize = 64 << 10;
/// Memory for larger requests of all clients, in KiB.
static LARGE_REQUESTS_KIB: Semaphore = Semaphore::const_new(128 << 10);

/// Memory for large lists of topics that are sent to all clients, in KiB.
const ANSWERS_KIB: u32 = 64 << 10;
static LARGE_ANSWERS: Semaphore = Semaphore::const_new(ANSWERS_KIB as usize);

/// The first version of `ApiVersions` in which a client says what it expects to reach.
const NAMES_THE_NODE: i16 = 5;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("too slow")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error("a request of {0} bytes")]
    Size(i32),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("request {0} in version {1} is not served")]
    Unsupported(i16, i16),
    /// It may have repeated its request elsewhere, and gone on from there.
    #[error("the client left before its request was read")]
    Left,
    #[error("the node has not read the users or keyspaces yet")]
    Unready,
    #[error("the client did not say who it is, or was wrong")]
    Unidentified,
    #[error("its certificate is not accepted any more")]
    Distrusted,
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// An answer that may still wait for the log. A large one has a place until it is sent.
type Answer<'a> = Pin<Box<dyn Future<Output = (Vec<u8>, Place)> + 'a>>;
type Place = Option<SemaphorePermit<'static>>;

/// Serves a client until it leaves.
pub(super) async fn serve(kafka: &Kafka, stream: TcpStream) -> Result<(), ConnectionError> {
    stream.set_nodelay(true)?;
    // Clients take a missing topic for deleted, and a missing offset for never committed.
    let until = kafka.driver.mono().plus_ms(KEYSPACES_WITHIN_MS);
    while !kafka.driver.core().has_learned_keyspaces() {
        if until < kafka.driver.mono() {
            return Err(ConnectionError::Unready);
        }
        tokio::time::sleep(Duration::from_millis(KEYSPACES_WITHIN_MS / 100)).await;
    }
    let stream = Connection::new(stream);
    let presence = stream.presence();
    let security = kafka.security;
    if !security.has_tls() {
        let login = if security.has_passwords() {
            Login::Expected
        } else {
            Login::Done(Principal::Anonymous)
        };
        return converse(kafka, (stream, presence), login).await;
    }
    // The latest certificate counts, as it may have been renewed.
    let credentials = kafka.driver.config().credentials.subscribe();
    let config = credentials.borrow().tcp_server(!security.has_passwords())?;
    let accepting = TlsAcceptor::from(Arc::new(config)).accept(stream);
    let stream = tokio::time::timeout(LOGIN_TIMEOUT, accepting).await??;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let login = match chain.first().map(PeerIdentity::of_certificate).transpose()? {
        Some(PeerIdentity::Client(name)) => Login::Done(Principal::Named(name)),
        Some(PeerIdentity::Node(_)) => Login::Done(Principal::Node),
        None => Login::Expected,
    };
    let distrusted = distrusted(credentials, |new| new.accepts_chain(&chain, wall_s()));
    tokio::select! {
        biased;
        () = distrusted, if !chain.is_empty() => {
            tracing::info!("closed a Kafka client's connection: its certificate is not accepted any more");
            Err(ConnectionError::Distrusted)
        }
        ended = converse(kafka, (stream, presence), login) => ended,
    }
}

async fn converse(
    kafka: &Kafka,
    (mut stream, presence): (impl AsyncRead + AsyncWrite + Unpin, Presence),
    login: Login,
) -> Result<(), ConnectionError> {
    let identified = identify(kafka, &mut stream, login);
    let who = tokio::time::timeout(LOGIN_TIMEOUT, identified).await??;
    let client = &LocalClient::new(kafka.driver.clone(), who);
    let (mut reading, mut writing) = tokio::io::split(stream);
    let open = &Semaphore::new(REQUESTS_MAX as usize);
    let (answers, mut answered) = mpsc::channel(REQUESTS_MAX as usize);
    let reader = async move {
        let most = kafka.driver.config().payload_size_max + REQUEST_OVERHEAD;
        let (known, lanes) = (fetch::Known::default(), produce::Lanes::default());
        while let Some((request, share)) = next_request(&mut reading, most).await? {
            let parsed = parse(kafka, request)?;
            // Other answers than those to producers may be large: they are made and sent one by
            // one.
            let is_large = matches!(&parsed, Parsed::Request(asked) if asked.api.key != PRODUCE);
            let places = if is_large { REQUESTS_MAX } else { 1 };
            let places = open.acquire_many(places).await.expect("it is never closed");
            let answer = match parsed {
                Parsed::Answered(answer) => ready(answer),
                Parsed::Request(asked) => {
                    answer(kafka, client, (&known, &lanes), (asked, &presence)).await?
                }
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
        has_users &= kafka.driver.access().has_users();
        let response = login.step(&kafka.driver, request).await;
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
        let request = next_request(stream, SMALL_MAX).await?;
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
    stream: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> Result<Option<(Bytes, Option<SemaphorePermit<'static>>)>, ConnectionError> {
    let size = match tokio::time::timeout(IDLE_TIMEOUT, stream.read_i32()).await? {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        size => size?,
    };
    let bytes = usize::try_from(size).ok().filter(|size| *size <= most);
    let bytes = bytes.ok_or(ConnectionError::Size(size))?;
    Ok(Some(tokio::time::timeout(TRANSFER_TIMEOUT, read(stream, bytes)).await??))
}

async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    size: usize,
) -> io::Result<(Bytes, Option<SemaphorePermit<'static>>)> {
    let mut share = None;
    let mut request = BytesMut::with_capacity(size.min(SMALL_MAX));
    let mut rest = stream.take(size as u64);
    while request.len() < size {
        if share.is_none() && SMALL_MAX <= request.len() {
            let kib = u32::try_from(size >> 10).expect("bounded by the largest payload");
            share = Some(LARGE_REQUESTS_KIB.acquire_many(kib).await.expect("it is never closed"));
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

/// A request that was read up to its contents, and the beginning of its answer.
struct Asked {
    api: Api,
    version: i16,
    /// What the client calls itself.
    name: Option<String>,
    reader: Reader,
    writer: Writer,
}

enum Parsed {
    /// The client asks what the node understands.
    Answered(Vec<u8>),
    Request(Asked),
}

fn parse(kafka: &Kafka, request: Bytes) -> Result<Parsed, ConnectionError> {
    let mut reader = Reader::new(request);
    let RequestHeader { api, version, correlation } = Wire::read(&mut reader, 0)?;
    let unsupported = ConnectionError::Unsupported(api, version);
    let Some(api) = Api::of(api) else { return Err(unsupported) };
    let mut writer = Writer { bytes: vec![0; 4], flexible: false };
    correlation.write(&mut writer, 0);
    if !(api.versions.0..=api.versions.1).contains(&version) {
        if api.key != API_VERSIONS {
            return Err(unsupported);
        }
        // Every client understands version 0.
        metadata::api_versions(Code::UnsupportedVersion).write(&mut writer, 0);
        return Ok(Parsed::Answered(finish(writer)));
    }
    writer.flexible = api.flexible_from <= version;
    let mut read_name = || {
        let name: Option<String> = Wire::read(&mut reader, version)?;
        reader.flexible = api.flexible_from <= version;
        reader.tagged_fields().map(|()| name)
    };
    if api.key == API_VERSIONS {
        let mut error = Code::None;
        if NAMES_THE_NODE <= version {
            read_name()?;
            error = metadata::check_reached(kafka, &Wire::read(&mut reader, version)?);
        }
        metadata::api_versions(error).write(&mut writer, version);
        return Ok(Parsed::Answered(finish(writer)));
    }
    let name = read_name()?;
    writer.tagged_fields();
    Ok(Parsed::Request(Asked { api, version, name, reader, writer }))
}

/// Carries out a request. The answer is empty if the client does not want to hear about it.
async fn answer<'a>(
    kafka: &'a Kafka,
    client: &'a LocalClient,
    (known, lanes): (&fetch::Known, &produce::Lanes),
    (asked, presence): (Asked, &Presence),
) -> Result<Answer<'a>, ConnectionError> {
    let Asked { api, version, name, mut reader, mut writer } = asked;
    let who = client.who();
    macro_rules! answer {
        ($request:ident => $response:expr) => {{
            let $request = Wire::read(&mut reader, version)?;
            reply(writer, &$response, version)
        }};
    }
    Ok(match api.key {
        PRODUCE => {
            let mut request: ProduceRequest = Wire::read(&mut reader, version)?;
            if presence.has_left() && request.acks != 0 {
                return Err(ConnectionError::Left);
            }
            let with_ids = (PRODUCE_BY_ID <= version).then(|| name_topics(kafka, &mut request));
            let response = produce::produce(kafka, client, (lanes, presence), request);
            Box::pin(response.map(move |response| {
                let answer = response.map(|response| {
                    match with_ids {
                        Some(with_ids) => with_ids(response).write(&mut writer, version),
                        None => response.write(&mut writer, version),
                    }
                    finish(writer)
                });
                (answer.unwrap_or_default(), None)
            }))
        }
        DESCRIBE_CLUSTER => answer!(request => metadata::cluster(kafka, &request, version)),
        METADATA => {
            let request: MetadataRequest = Wire::read(&mut reader, version)?;
            let make = || {
                let mut writer = writer.clone();
                metadata::topics(kafka, who, request.clone(), version).write(&mut writer, version);
                finish(writer)
            };
            let mut answer = make();
            let kib = u32::try_from(answer.len() >> 10).unwrap_or(u32::MAX).min(ANSWERS_KIB);
            let mut place = None;
            if SMALL_MAX < answer.len() {
                place = LARGE_ANSWERS.try_acquire_many(kib).ok();
                if place.is_none() {
                    // It takes up no memory while it waits.
                    answer = Vec::new();
                    place =
                        Some(LARGE_ANSWERS.acquire_many(kib).await.expect("it is never closed"));
                }
            }
            let answer = if answer.is_empty() { make() } else { answer };
            Box::pin(std::future::ready((answer, place)))
        }
        FETCH => {
            let request = Wire::read(&mut reader, version)?;
            let (response, place) = fetch::fetch(kafka, client, known, request).await;
            response.write(&mut writer, version);
            Box::pin(std::future::ready((finish(writer), place)))
        }
        LIST_OFFSETS => answer!(request => offsets::list(kafka, who, request, version).await),
        INIT_PRODUCER_ID => answer!(request => produce::init_producer(kafka, &request, version)),
        FIND_COORDINATOR => answer!(request => groups::find(kafka, request)),
        JOIN_GROUP => answer!(request => groups::join(client, name, request, version).await),
        SYNC_GROUP => answer!(request => groups::sync(client, request).await),
        HEARTBEAT => answer!(request => groups::heartbeat(client, request).await),
        LEAVE_GROUP => answer!(request => groups::leave(client, request).await),
        OFFSET_COMMIT if presence.has_left() => return Err(ConnectionError::Left),
        OFFSET_COMMIT => answer!(request => commits::commit(kafka, client, request).await),
        OFFSET_FETCH => answer!(request => commits::offsets(kafka, client, request, version).await),
        DESCRIBE_GROUPS => answer!(request => admin::describe(client, request, version).await),
        LIST_GROUPS => answer!(request => admin::list(kafka, client, request).await),
        DELETE_GROUPS => answer!(request => admin::delete(client, request).await),
        CREATE_TOPICS => answer!(request => topics::create(kafka, client, request).await),
        DELETE_TOPICS => answer!(request => topics::delete(kafka, client, request).await),
        DESCRIBE_CONFIGS => answer!(request => settings::describe(kafka, who, request)),
        // The client is known already, or the node asks for no passwords.
        SASL_HANDSHAKE => {
            let error = Code::IllegalSaslState;
            reply(writer, &SaslHandshakeResponse { error, mechanisms: Vec::new() }, version)
        }
        SASL_AUTHENTICATE => {
            let (error, message) =
                (Code::IllegalSaslState, Some("no login is expected".to_owned()));
            let response = SaslAuthenticateResponse { error, message, ..Default::default() };
            reply(writer, &response, version)
        }
        _ => return Err(ConnectionError::Unsupported(api.key, version)),
    })
}

/// An answer that waits for nothing.
fn reply<'a>(mut writer: Writer, response: &impl Wire, version: i16) -> Answer<'a> {
    response.write(&mut writer, version);
    ready(finish(writer))
}

fn ready<'a>(answer: Vec<u8>) -> Answer<'a> {
    Box::pin(std::future::ready((answer, None)))
}

/// The answer with its size in front.
fn finish(writer: Writer) -> Vec<u8> {
    let mut bytes = writer.bytes;
    let size = i32::try_from(bytes.len() - 4).expect("answers are bounded");
    bytes[..4].copy_from_slice(&size.to_be_bytes());
    bytes
}
