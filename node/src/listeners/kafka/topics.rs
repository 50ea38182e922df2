//! Keyspaces as topics: creating and deleting them.
//!
//! Invariants:
//!
//! - A dry run makes the checks that creating a topic makes, and gets the same refusals.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::keyspaces::settings::check_name;
use starling_core::keyspaces::{Capacity, KeyspaceSpec, Kind, is_internal};
use starling_core::limits::REPLICATION_MAX;
use starling_core::{Keyspace, Refusal};
use starling_wire::codec::Text;
use starling_wire::{KeyspaceStep, Request, Response, WireError};

use super::codes::admin_code_of;
use super::listing::{self, Requester};
use super::messages::{
    Code, CreateTopic, CreateTopicsRequest, CreateTopicsResponse, CreatedSetting, CreatedTopic,
    DeleteTopic, DeleteTopicsRequest, DeleteTopicsResponse, DeletedTopic, MetadataRequest,
};
use super::topic_ids::TopicId;
use super::{Kafka, settings};
use crate::access::Right;
use crate::envelopes;
use crate::io::repeats::Repeats;

/// How long creating, altering or deleting a topic may take.
const TIMEOUT_MS: u32 = 30_000;
/// How long a new topic waits for the data format to rise. A member that stays away prevents that.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(5);
/// Most topics that one request creates by asking about them. Clients ask again for the others.
const USED_MAX: usize = 16;
/// The first version in which a client says whether it wants that.
const MAY_DECLINE: i16 = 4;

static FULL: Repeats = Repeats::new();
static MISSING: Repeats = Repeats::new();

/// What became of a topic, and why.
pub(super) type Outcome = (Code, Option<String>);

pub(super) fn refused(error: &WireError) -> Outcome {
    (admin_code_of(error), Some(error.message.0.clone()))
}

/// Sends a request that creates, alters or drops a keyspace.
pub(super) async fn submit(kafka: &Kafka, request: Request) -> Result<(), Outcome> {
    match kafka.session.ask(TIMEOUT_MS, request).await {
        Some(Response::Error(error)) => Err(refused(&error)),
        Some(_) => Ok(()),
        None => Err((Code::RequestTimedOut, None)),
    }
}

/// Alters this keyspace, and no later one with its name.
pub(super) async fn step(
    kafka: &Kafka,
    keyspace: &Keyspace,
    step: KeyspaceStep,
) -> Result<(), Outcome> {
    let (name, id) = (keyspace.settings.name.clone(), keyspace.id.0);
    submit(kafka, Request::KeyspaceStep { name, id, step }).await
}

/// A topic that can be created.
struct NewTopic {
    spec: KeyspaceSpec,
    own: settings::Own,
}

/// Creates topics for a client, and notes which envelopes it wanted.
pub(super) async fn create_for(
    kafka: &Kafka,
    client: Requester,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let is_dry_run = request.only_checks;
    let response = create(kafka, request).await;
    let existing = response.topics.iter().filter(|topic| topic.error == Code::TopicAlreadyExists);
    for topic in existing.filter(|topic| !is_dry_run && kafka.table_of(&topic.name).is_some()) {
        if let Ok(keyspace) = kafka.readable(&topic.name) {
            listing::note_request(kafka, client, keyspace.id).await;
        }
    }
    response
}

/// Whether a client that asks about topics wants the missing ones to be created.
pub(super) fn may_create(request: &MetadataRequest, version: i16) -> bool {
    request.creates_topics || version < MAY_DECLINE
}

/// Creates topics.
async fn create(kafka: &Kafka, request: CreateTopicsRequest) -> CreateTopicsResponse {
    // A new cluster begins in the oldest format, and a topic stays what it was created as.
    if !request.topics.is_empty() {
        let settled = kafka.handle.until(|snapshot| snapshot.settled_format.is_some());
        let _ = tokio::time::timeout(FORMAT_TIMEOUT, settled).await;
    }
    let mut mentions = BTreeMap::<String, usize>::new();
    for topic in &request.topics {
        *mentions.entry(topic.name.clone()).or_default() += 1;
    }
    // Those that a dry run would have created take up room as well.
    let mut count = kafka.handle.snapshot().keyspaces.iter().count();
    let mut topics = Vec::new();
    for topic in request.topics {
        let Some((name, mentions)) = mentions.remove_entry(&topic.name) else { continue };
        let created = match check(kafka, topic, count) {
            _ if 1 < mentions => Err((Code::InvalidRequest, Some("it is named twice".to_owned()))),
            Ok(topic) if !request.only_checks => create_keyspace(kafka, topic).await,
            checked => checked,
        };
        count += usize::from(created.is_ok());
        let none = CreatedTopic { name, partitions: -1, replicas: -1, ..CreatedTopic::default() };
        topics.push(match created {
            Ok(topic) => created_topic(kafka, &topic),
            Err((error, message)) => CreatedTopic { error, message, ..none },
        });
    }
    CreateTopicsResponse { throttle_ms: 0, topics }
}

/// Creates the topics that a client asks about, as far as they are missing and it may. The operator
/// is told of the others.
pub(super) async fn create_used(kafka: &Kafka, request: &MetadataRequest, version: i16) {
    let names = request.topics.iter().flatten().filter_map(|topic| topic.name.as_deref());
    let is_missing = |name: &&str| {
        // The cluster creates its own keyspaces, and envelopes come with theirs.
        let is_special = is_internal(name) || is_for_envelopes(kafka, name);
        !is_special
            && matches!(kafka.keyspace(name), Err(Code::UnknownTopicOrPartition))
            && check_name(name).is_ok()
    };
    let may_create = |name: &&str| {
        let advice = if !kafka.config.create_topics_on_use {
            "set kafka.create_topics_on_use"
        } else if kafka.check(Right::Admin, name).is_err() {
            "grant the client the right admin to it"
        } else {
            return true;
        };
        kafka.handle.note_missing_topic(name);
        if let Some(times) = MISSING.note(name) {
            tracing::warn!(
                topic = name,
                times,
                "a Kafka client asks for a missing topic: create it, or {advice}"
            );
        }
        false
    };
    let names = names.filter(|_| self::may_create(request, version));
    let topics =
        names.filter(is_missing).filter(may_create).take(USED_MAX).map(|name| CreateTopic {
            name: name.to_owned(),
            partitions: -1,
            replicas: -1,
            ..CreateTopic::default()
        });
    let topics = topics.map(|topic| (topic.name.clone(), topic)).collect::<BTreeMap<_, _>>();
    let topics = topics.into_values().collect();
    // A topic that could not be created is unknown, which the client is told next.
    create(kafka, CreateTopicsRequest { topics, ..CreateTopicsRequest::default() }).await;
}

/// Whether a client that asks about a missing topic means envelopes. Beside a keyspace that never had
/// a schema, a name that ends with `.typed` is more likely a topic that a program expects to get.
fn is_for_envelopes(kafka: &Kafka, topic: &str) -> bool {
    let table = topic.strip_suffix(envelopes::TYPED_SUFFIX).and_then(|it| kafka.keyspace(it).ok());
    topic.ends_with(envelopes::SUFFIX) || table.is_some_and(|table| table.schema_version() > 0)
}

fn created_topic(kafka: &Kafka, NewTopic { spec, own }: &NewTopic) -> CreatedTopic {
    let shown = settings::of_topic(kafka, spec, own).into_iter().map(|it| CreatedSetting {
        name: it.name,
        value: it.value,
        is_read_only: it.is_read_only,
        source: it.source,
        is_secret: it.is_secret,
    });
    CreatedTopic {
        name: spec.name.0.clone(),
        id: kafka.topic_id(&spec.name),
        partitions: spec.partitions.cast_signed(),
        replicas: spec.replication.into(),
        settings: Some(shown.collect()),
        ..CreatedTopic::default()
    }
}

/// The numbers of partitions and replicas of a topic's keyspace.
fn shape(kafka: &Kafka, topic: &CreateTopic) -> Result<KeyspaceSpec, Outcome> {
    let refuse = |code, message: &str| Err((code, Some(message.to_owned())));
    if !topic.assignments.is_empty() {
        return refuse(
            Code::InvalidReplicaAssignment,
            "the ring places replicas: give a number of partitions instead",
        );
    }
    // -1 stands for the default, which a keyspace calls 0.
    let partitions = match topic.partitions {
        -1 => kafka.config.default_partitions.unwrap_or(0),
        count @ 1.. => count.cast_unsigned(),
        _ => return refuse(Code::InvalidPartitions, "a topic has at least one partition"),
    };
    let replication = match u8::try_from(topic.replicas) {
        Err(_) if topic.replicas == -1 => 0,
        Ok(count @ 1..) => count,
        _ => return refuse(Code::InvalidReplicationFactor, "a keyspace has 1 to 16 replicas"),
    };
    Ok(KeyspaceSpec { replication, partitions, ..KeyspaceSpec::named(&topic.name) })
}

/// What a topic would be, if it were created beside `count` others.
fn check(kafka: &Kafka, topic: CreateTopic, count: usize) -> Result<NewTopic, Outcome> {
    let refusal = |refusal: Refusal| refused(&refusal.into());
    // The suffix of envelopes with schemas is not reserved: a new topic takes their place.
    if let Some(table) = kafka.table_of(&topic.name)
        && topic.name.ends_with(envelopes::SUFFIX)
    {
        return Err(refuse_envelopes(kafka, &topic.name, table));
    }
    kafka.check_admin("create keyspace", &topic.name).map_err(|error| refused(&error))?;
    check_name(&topic.name).map_err(refusal)?;
    // Creating a keyspace that exists with these settings succeeds; creating a topic does not.
    if kafka.keyspace(&topic.name).is_ok() {
        return Err((Code::TopicAlreadyExists, Some(format!("topic {} exists", topic.name))));
    }
    let (mut spec, own) = (shape(kafka, &topic)?, settings::parse(topic.settings)?);
    let snapshot = kafka.handle.snapshot();
    let (members, partitions) = (snapshot.storing, snapshot.partitions);
    let replicas = members.min(REPLICATION_MAX.into());
    if replicas < usize::from(spec.replication) {
        let text = format!("a topic of this cluster has at most {replicas} replicas");
        return Err((Code::InvalidReplicationFactor, Some(text)));
    }
    let too_many = || {
        let text = format!("a topic of this cluster has at most {partitions} partitions");
        (Code::InvalidPartitions, Some(text))
    };
    if partitions < spec.partitions {
        return Err(too_many());
    }
    if Capacity::of(snapshot.features()).keyspaces <= count {
        if let Some(times) = FULL.note(&()) {
            tracing::warn!(topic = topic.name, times, "{}", Refusal::KeyspacesFull);
        }
        return Err(refusal(Refusal::KeyspacesFull));
    }
    // Until the data format has topics, they are keyspaces that place records by their keys.
    if snapshot.features().has_key_layouts() {
        spec.kind = Kind::topic(settings::key_index(&own).unwrap_or(kafka.config.key_index));
    } else if spec.partitions > 0 {
        spec.partitions = spec.partitions.next_power_of_two();
    }
    settings::apply(&own, &mut spec);
    let spec = spec.complete(members).map_err(refusal)?;
    settings::check(&own, &spec)?;
    settings::check_ttl(kafka, &own, &spec)?;
    // A small ring may have fewer than the default.
    if partitions < spec.log_count() { Err(too_many()) } else { Ok(NewTopic { spec, own }) }
}

/// A topic with this name would hide the envelopes of the keyspace `table` from everybody. Programs
/// that create what they want to read go on if it exists.
fn refuse_envelopes(kafka: &Kafka, name: &str, table: &str) -> Outcome {
    match kafka.readable(name) {
        Ok(_) => {
            (Code::TopicAlreadyExists, Some(format!("topic {name} has the envelopes of {table}")))
        }
        Err(Code::UnknownTopicOrPartition) => {
            let text = format!(
                "{name} is the name for the envelopes of {table}: create that, with a key index"
            );
            (Code::InvalidTopic, Some(text))
        }
        Err(code) => (code.for_admin(), None),
    }
}

async fn create_keyspace(kafka: &Kafka, topic: NewTopic) -> Result<NewTopic, Outcome> {
    let NewTopic { spec, own } = &topic;
    settings::prepare(kafka, own, spec.kind).await?;
    submit(kafka, spec.to_request()).await?;
    settings::keep(kafka, &spec.name, own).await?;
    if let Some(deadline @ KeyspaceStep::CompactWithin(Some(_))) =
        settings::deadline(kafka, own, spec.kind)
    {
        let keyspace = kafka.keyspace(&spec.name).map_err(|code| (code, None))?;
        step(kafka, &keyspace, deadline).await?;
    }
    Ok(topic)
}

/// Deletes topics with all their events.
pub(super) async fn delete(kafka: &Kafka, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = |name| DeleteTopic { name: Some(name), id: TopicId::default() };
    let mut topics = Vec::new();
    for DeleteTopic { name, id } in request.names.into_iter().map(named).chain(request.topics) {
        let mut deleted = DeletedTopic { name, id, ..DeletedTopic::default() };
        if let Err(outcome) = drop_keyspace(kafka, &mut deleted).await {
            (deleted.error, deleted.message) = outcome;
        }
        topics.push(deleted);
    }
    DeleteTopicsResponse { throttle_ms: 0, topics }
}

/// Drops the keyspace of a topic that has a name or an id, and fills in the other.
async fn drop_keyspace(kafka: &Kafka, topic: &mut DeletedTopic) -> Result<(), Outcome> {
    if topic.name.is_some() == topic.id.is_given() {
        return Err((Code::InvalidRequest, Some("give either a name or an id".to_owned())));
    }
    let name = kafka.topic_name(topic.name.as_deref().unwrap_or_default(), topic.id);
    let name = name.map_err(|code| (code.for_admin(), None))?;
    // An id must not hit a keyspace that has taken the name meanwhile.
    let known = kafka.keyspace(&name).ok().map(|keyspace| keyspace.id);
    let meant = known.filter(|_| topic.id.is_given());
    let id = kafka.topic_id(&name);
    let drop = Request::KeyspaceDrop { name: Text(name.clone()), id: meant.map(|it| it.0) };
    submit(kafka, drop).await?;
    (topic.name, topic.id) = (Some(name), id);
    if let Some(known) = known {
        settings::forget(kafka, known).await;
    }
    Ok(())
}
