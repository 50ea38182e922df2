//! Keyspaces as topics: creating and deleting them.
//!
//! Invariants:
//!
//! - A dry run makes the checks that creating a topic makes, and gets the same refusals.

use std::collections::BTreeMap;

use starling_core::Refusal;
use starling_core::keyspaces::complete;
use starling_core::keyspaces::settings::check_name;
use starling_core::limits::{KEYSPACES_MAX, REPLICATION_MAX};
use starling_wire::codec::Text;
use starling_wire::{KeyspaceSettings, Request, Response, WireError};

use super::messages::{
    Code, CreateTopic, CreateTopicsRequest, CreateTopicsResponse, CreatedSetting, CreatedTopic,
    DeleteTopic, DeleteTopicsRequest, DeleteTopicsResponse, DeletedTopic,
};
use super::topic_ids::TopicId;
use super::{Kafka, code_of, settings};
use crate::access::{Need, Right};
use crate::handle::Session;

/// How long creating or deleting a topic may take.
const TIMEOUT_MS: u32 = 30_000;

/// What became of a topic, and why.
pub(super) type Outcome = (Code, Option<String>);

fn refused(error: &WireError) -> Outcome {
    (code_of(error), Some(error.message.0.clone()))
}

fn stopped() -> Outcome {
    (Code::NotLeaderOrFollower, None)
}

/// Creates topics. The number of partitions is rounded up to a power of two.
pub(super) async fn create(
    kafka: &Kafka,
    client: &Session,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut mentions = BTreeMap::<String, usize>::new();
    for topic in &request.topics {
        *mentions.entry(topic.name.clone()).or_default() += 1;
    }
    // Those that a dry run would have created take up room as well.
    let mut count = kafka.handle.snapshot().keyspaces.iter().count();
    let mut topics = Vec::new();
    for topic in request.topics {
        let Some((name, mentions)) = mentions.remove_entry(&topic.name) else { continue };
        let created = match check(kafka, client, topic, count) {
            _ if 1 < mentions => Err((Code::InvalidRequest, Some("it is named twice".to_owned()))),
            Ok(settings) if !request.only_checks => create_keyspace(client, settings).await,
            checked => checked,
        };
        count += usize::from(created.is_ok());
        let none = CreatedTopic { name, partitions: -1, replicas: -1, ..CreatedTopic::default() };
        topics.push(match created {
            Ok(settings) => created_topic(kafka, &settings),
            Err((error, message)) => CreatedTopic { error, message, ..none },
        });
    }
    CreateTopicsResponse { throttle_ms: 0, topics }
}

fn created_topic(kafka: &Kafka, settings: &KeyspaceSettings) -> CreatedTopic {
    let shown = settings::of_keyspace(kafka, settings).into_iter().map(|it| CreatedSetting {
        name: it.name,
        value: it.value,
        is_read_only: it.is_read_only,
        source: it.source,
        is_secret: it.is_secret,
    });
    CreatedTopic {
        name: settings.name.0.clone(),
        id: kafka.topic_id(&settings.name),
        partitions: settings.partitions.cast_signed(),
        replicas: settings.replication.into(),
        settings: Some(shown.collect()),
        ..CreatedTopic::default()
    }
}

/// The settings that a topic's keyspace would have, if it were created beside `count` others.
fn check(
    kafka: &Kafka,
    client: &Session,
    topic: CreateTopic,
    count: usize,
) -> Result<KeyspaceSettings, Outcome> {
    let refusal = |refusal: Refusal| refused(&refusal.into());
    let need = Need::In(Right::Admin, &topic.name);
    kafka.handle.check(client.who(), need).map_err(|error| refused(&error))?;
    check_name(&topic.name).map_err(refusal)?;
    // Creating a keyspace that exists with these settings succeeds; creating a topic does not.
    if kafka.keyspace(&topic.name).is_ok() {
        return Err((Code::TopicAlreadyExists, Some(format!("topic {} exists", topic.name))));
    }
    let settings = settings::settings(topic)?;
    let snapshot = kafka.handle.snapshot();
    let (members, partitions) = (snapshot.storing, snapshot.partitions);
    let replicas = members.min(REPLICATION_MAX.into());
    if replicas < usize::from(settings.replication) {
        let text = format!("a topic of this cluster has at most {replicas} replicas");
        return Err((Code::InvalidReplicationFactor, Some(text)));
    }
    let too_many = || {
        let text = format!("a topic of this cluster has at most {partitions} partitions");
        (Code::InvalidPartitions, Some(text))
    };
    if partitions < settings.partitions {
        return Err(too_many());
    }
    if KEYSPACES_MAX <= count {
        return Err(refusal(Refusal::KeyspacesFull));
    }
    let settings = complete(&settings, members).map_err(refusal)?;
    // A small ring may have fewer than the default.
    if partitions < settings.partitions { Err(too_many()) } else { Ok(settings) }
}

async fn create_keyspace(
    client: &Session,
    settings: KeyspaceSettings,
) -> Result<KeyspaceSettings, Outcome> {
    match client.ask(TIMEOUT_MS, Request::KeyspaceCreate { settings: settings.clone() }).await {
        Some(Response::KeyspaceCreated { .. }) => Ok(settings),
        Some(Response::Error(error)) => Err(refused(&error)),
        _ => Err(stopped()),
    }
}

/// Deletes topics with all their events.
pub(super) async fn delete(
    kafka: &Kafka,
    client: &Session,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let named = |name| DeleteTopic { name: Some(name), id: TopicId::default() };
    let mut topics = Vec::new();
    for DeleteTopic { name, id } in request.names.into_iter().map(named).chain(request.topics) {
        let mut deleted = DeletedTopic { name, id, ..DeletedTopic::default() };
        if let Err(outcome) = drop_keyspace(kafka, client, &mut deleted).await {
            (deleted.error, deleted.message) = outcome;
        }
        topics.push(deleted);
    }
    DeleteTopicsResponse { throttle_ms: 0, topics }
}

/// Drops the keyspace of a topic that has a name or an id, and fills in the other.
async fn drop_keyspace(
    kafka: &Kafka,
    client: &Session,
    topic: &mut DeletedTopic,
) -> Result<(), Outcome> {
    if topic.name.is_some() == topic.id.is_given() {
        return Err((Code::InvalidRequest, Some("give either a name or an id".to_owned())));
    }
    let name = kafka.topic_name(topic.name.as_deref().unwrap_or_default(), topic.id);
    let name = name.map_err(|code| (code, None))?;
    // An id must not hit a keyspace that has taken the name meanwhile.
    let meant = kafka.keyspace(&name).ok().filter(|_| topic.id.is_given());
    let id = kafka.topic_id(&name);
    let drop = Request::KeyspaceDrop { name: Text(name.clone()), id: meant.map(|it| it.id.0) };
    match client.ask(TIMEOUT_MS, drop).await {
        Some(Response::KeyspaceDropped { .. }) => {
            (topic.name, topic.id) = (Some(name), id);
            Ok(())
        }
        Some(Response::Error(error)) => Err(refused(&error)),
        _ => Err(stopped()),
    }
}
