//! Reads the header of a request, and passes the request to the module that answers it.

use std::collections::BTreeSet;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::FutureExt;

use super::error::ConnectionError;
use super::groups::{admin, commits};
use super::listing::Requester;
use super::memory::Share;
use super::messages::{
    ALTER_CONFIGS, ALTER_USERS, API_VERSIONS, Api, ApiVersionsRequest, CONSUMER_GROUP_HEARTBEAT,
    CREATE_ACLS, CREATE_PARTITIONS, CREATE_TOPICS, Code, DELETE_ACLS, DELETE_GROUPS,
    DELETE_RECORDS, DELETE_TOPICS, DESCRIBE_ACLS, DESCRIBE_CLIENT_QUOTAS, DESCRIBE_CLUSTER,
    DESCRIBE_CONFIGS, DESCRIBE_GROUPS, DESCRIBE_LOG_DIRS, DESCRIBE_USERS,
    DescribeClientQuotasResponse, FETCH, FIND_COORDINATOR, HEARTBEAT, INCREMENTAL_ALTER_CONFIGS,
    INIT_PRODUCER_ID, JOIN_GROUP, LEAVE_GROUP, LIST_GROUPS, LIST_OFFSETS, METADATA,
    MetadataRequest, OFFSET_COMMIT, OFFSET_DELETE, OFFSET_FETCH, PRODUCE, ProduceRequest,
    RequestHeader, SASL_AUTHENTICATE, SASL_HANDSHAKE, SYNC_GROUP, SaslAuthenticateResponse,
    SaslHandshakeResponse,
};
use super::protocol::{Pieces, Reader, Wire, Writer};
use super::topic_ids::{PRODUCE_BY_ID, name_topics};
use super::{
    Kafka, fetch, groups, log_dirs, metadata, offsets, partitions, produce, rights, settings,
    topics,
};
use crate::handle::Handle;

/// Requests and answers up to this size do not count towards the node's memory, in bytes.
pub(super) const SMALL_MAX: usize = 64 << 10;
/// The first version of `ApiVersions` in which a client says what it expects to reach.
const NAMES_THE_NODE: i16 = 5;

/// An answer that may still wait for the log. A large one has a share of memory until it is sent.
pub(super) type Answer<'a> = Pin<Box<dyn Future<Output = (Pieces, Option<Share>)> + 'a>>;

/// A request that was read up to its contents, and the beginning of its answer.
pub(super) struct Asked {
    pub(super) api: Api,
    pub(super) version: i16,
    /// What the client calls itself.
    pub(super) name: Option<String>,
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}

pub(super) enum Parsed {
    /// The client asks what the node understands.
    Answered(Pieces),
    Request(Asked),
}

pub(super) fn parse(handle: &Handle, request: Bytes) -> Result<Parsed, ConnectionError> {
    parse_with(request, &|expected| metadata::check_reached(handle, expected))
}

/// `check_reached` says whether this is the node that a client expects.
pub(super) fn parse_with(
    request: Bytes,
    check_reached: &dyn Fn(&ApiVersionsRequest) -> Code,
) -> Result<Parsed, ConnectionError> {
    let mut reader = Reader::new(request);
    let RequestHeader { api, version, correlation } = Wire::read(&mut reader, 0)?;
    let unsupported = ConnectionError::Unsupported(api, version);
    let Some(api) = Api::of(api) else { return Err(unsupported) };
    let mut writer = Writer { bytes: vec![0; 4], ..Writer::default() };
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
            error = check_reached(&Wire::read(&mut reader, version)?);
        }
        metadata::api_versions(error).write(&mut writer, version);
        return Ok(Parsed::Answered(finish(writer)));
    }
    let name = read_name()?;
    writer.tagged_fields();
    Ok(Parsed::Request(Asked { api, version, name, reader, writer }))
}

/// Carries out a request. The answer is empty if the client does not want to hear about it.
pub(super) async fn carry_out(kafka: &Kafka, asked: Asked) -> Result<Answer<'_>, ConnectionError> {
    let Asked { api, version, name, mut reader, mut writer } = asked;
    macro_rules! answer {
        ($request:ident => $response:expr) => {{
            let $request = Wire::read(&mut reader, version)?;
            reply(writer, &$response, version)
        }};
    }
    Ok(match api.key {
        PRODUCE => produce(kafka, Asked { api, version, name, reader, writer }, None)?,
        DESCRIBE_CLUSTER => answer!(request => metadata::cluster(kafka, &request, version)),
        METADATA => {
            // librdkafka asks for all topics with four zero bytes, where a compact array has one. No
            // regular request for all topics is that long.
            if reader.flexible && reader.bytes.starts_with(&[0; 4]) && reader.bytes.len() >= 7 {
                reader.take(3)?;
            }
            let client = Requester::of(name.as_deref());
            metadata(kafka, client, Wire::read(&mut reader, version)?, writer, version).await
        }
        FETCH => {
            let request = Wire::read(&mut reader, version)?;
            let (response, place) = fetch::fetch(kafka, request, version).await;
            response.write(&mut writer, version);
            Box::pin(std::future::ready((finish(writer), place)))
        }
        LIST_OFFSETS => answer!(request => offsets::list(kafka, request, version).await),
        INIT_PRODUCER_ID => answer!(request => produce::init_producer(kafka, &request, version)),
        FIND_COORDINATOR => answer!(request => groups::find(kafka, request).await),
        JOIN_GROUP => answer!(request => groups::join(kafka, name, request, version).await),
        SYNC_GROUP => answer!(request => groups::sync(kafka, request).await),
        HEARTBEAT => answer!(request => groups::heartbeat(kafka, request).await),
        CONSUMER_GROUP_HEARTBEAT => reply(writer, &groups::refuse_newer_protocol(), version),
        LEAVE_GROUP => answer!(request => groups::leave(kafka, request).await),
        OFFSET_COMMIT if kafka.presence.has_left() => return Err(ConnectionError::Left),
        OFFSET_COMMIT => answer!(request => commits::commit(kafka, request).await),
        OFFSET_FETCH => answer!(request => commits::offsets(kafka, request, version).await),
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
        // Boxed, or each connection would have room for the largest of these.
        _ => Box::pin(administer(kafka, Asked { api, version, name, reader, writer })).await?,
    })
}

/// Carries out a request of a tool.
async fn administer(kafka: &Kafka, asked: Asked) -> Result<Answer<'_>, ConnectionError> {
    let Asked { api, version, name, mut reader, writer } = asked;
    macro_rules! answer {
        ($request:ident => $response:expr) => {{
            let $request = Wire::read(&mut reader, version)?;
            reply(writer, &$response, version)
        }};
    }
    Ok(match api.key {
        DESCRIBE_GROUPS => answer!(request => admin::describe(kafka, request, version).await),
        LIST_GROUPS => answer!(request => admin::list(kafka, request).await),
        DELETE_GROUPS => answer!(request => admin::delete(kafka, request).await),
        CREATE_TOPICS => {
            answer!(request => topics::create_for(kafka, Requester::of(name.as_deref()), request).await)
        }
        DELETE_TOPICS => answer!(request => topics::delete(kafka, request).await),
        CREATE_PARTITIONS => answer!(request => partitions::create(kafka, request).await),
        DELETE_RECORDS => answer!(request => partitions::delete_records(kafka, request).await),
        DESCRIBE_CONFIGS => answer!(request => settings::describe(kafka, request).await),
        ALTER_CONFIGS => answer!(request => settings::replace(kafka, request).await),
        INCREMENTAL_ALTER_CONFIGS => answer!(request => settings::alter(kafka, request).await),
        OFFSET_DELETE => answer!(request => commits::delete(kafka, request).await),
        DESCRIBE_LOG_DIRS => answer!(request => log_dirs::describe(kafka, request).await),
        DESCRIBE_ACLS => answer!(filter => rights::acls(kafka, &filter)),
        CREATE_ACLS => answer!(request => rights::create_acls(kafka, &request)),
        DELETE_ACLS => answer!(request => rights::delete_acls(kafka, &request)),
        // Kafka's tools show users only together with their quotas.
        DESCRIBE_CLIENT_QUOTAS => reply(writer, &DescribeClientQuotasResponse::default(), version),
        DESCRIBE_USERS => answer!(request => rights::users(kafka, request)),
        ALTER_USERS => answer!(request => rights::alter_users(request)),
        _ => return Err(ConnectionError::Unsupported(api.key, version)),
    })
}

/// Writes a producer's records, unless there is a `refusal` for all.
pub(super) fn produce(
    kafka: &Kafka,
    asked: Asked,
    refusal: Option<Code>,
) -> Result<Answer<'_>, ConnectionError> {
    let Asked { version, mut reader, mut writer, .. } = asked;
    let mut request: ProduceRequest = Wire::read(&mut reader, version)?;
    if kafka.presence.has_left() && request.acks != 0 {
        return Err(ConnectionError::Left);
    }
    let with_ids = (PRODUCE_BY_ID <= version).then(|| name_topics(kafka, &mut request));
    let response = produce::produce(kafka, request, refusal);
    Ok(Box::pin(response.map(move |response| {
        let answer = response.map(|response| {
            match with_ids {
                Some(with_ids) => with_ids(response).write(&mut writer, version),
                None => response.write(&mut writer, version),
            }
            finish(writer)
        });
        (answer.unwrap_or_default(), None)
    })))
}

async fn metadata(
    kafka: &Kafka,
    client: Requester,
    request: MetadataRequest,
    writer: Writer,
    version: i16,
) -> Answer<'_> {
    Box::pin(topics::create_used(kafka, &request, version)).await;
    let mut with_envelopes = BTreeSet::new();
    if request.topics.as_ref().is_none_or(|names| version == 0 && names.is_empty()) {
        // A consumer may share its host and id with the client that has tried to create a topic, as
        // librdkafka's do by default. But it then declines to create topics.
        let client = topics::may_create(&request, version).then_some(client);
        with_envelopes = Box::pin(kafka.listing.shown_to(kafka, client)).await;
    }
    let make = || {
        let mut writer = writer.clone();
        let topics = metadata::topics(kafka, request.clone(), version, &with_envelopes);
        topics.write(&mut writer, version);
        finish(writer)
    };
    let answer = make();
    if answer.size() <= SMALL_MAX {
        return ready(answer);
    }
    let (pool, kib) = (&kafka.memory.metadata_kib, answer.size() >> 10);
    if let Some(share) = pool.try_take(kib) {
        return Box::pin(std::future::ready((answer, Some(share))));
    }
    // It takes up no memory while it waits.
    drop(answer);
    let share = pool.take(kib).await;
    Box::pin(std::future::ready((make(), Some(share))))
}

/// An answer that waits for nothing.
fn reply<'a>(mut writer: Writer, response: &impl Wire, version: i16) -> Answer<'a> {
    response.write(&mut writer, version);
    ready(finish(writer))
}

pub(super) fn ready<'a>(answer: Pieces) -> Answer<'a> {
    Box::pin(std::future::ready((answer, None)))
}

/// The answer with its size in front.
pub(super) fn finish(mut writer: Writer) -> Pieces {
    let shared: usize = writer.shared.iter().map(|(_, piece)| piece.len()).sum();
    let size = i32::try_from(writer.bytes.len() + shared - 4).expect("answers are bounded");
    writer.bytes[..4].copy_from_slice(&size.to_be_bytes());
    writer.into_pieces()
}
