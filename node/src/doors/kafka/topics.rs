//! Keyspaces as topics: creating, deleting and describing them.

use std::collections::BTreeSet;

use starling_wire::codec::Text;
use starling_wire::{KeyspaceSettings, LogRetention, Request, Response, WireError};

use super::messages::{
    Code, ConfigResource, CreateTopic, CreateTopicsRequest, CreateTopicsResponse, CreatedTopic,
    DeleteTopicsRequest, DeleteTopicsResponse, DeletedTopic, DescribeConfigsRequest,
    DescribeConfigsResponse, DescribedResource, DescribedSetting, TopicSetting,
};
use super::{Kafka, code_of};
use crate::access::Principal;
use crate::doors::local::LocalClient;

/// How long creating or deleting a topic may take.
const TIMEOUT_MS: u32 = 30_000;
/// The kind of resource that topics are.
const TOPIC: i8 = 2;
/// Where a setting comes from: it applies to all topics, or was set for this one.
const DEFAULT: i8 = 5;
const OWN: i8 = 1;

/// Settings that topics can be created with, beside those of retention, and the values that have an
/// effect.
const SETTINGS: [(&str, &[&str]); 2] = [
    ("compression.type", &["producer", "uncompressed"]),
    ("message.timestamp.type", &["CreateTime"]),
];

/// Replicas of a topic that is created without a number.
const REPLICATION_DEFAULT: u8 = 3;
/// How many replicas have a record once `acks=all` is answered: always a majority.
const IN_SYNC: &str = "min.insync.replicas";

/// The settings that say how long a topic is kept.
const RETENTION: [&str; 2] = ["cleanup.policy", "retention.ms"];
/// How much of each partition is kept; -1: no bound.
const RETENTION_BYTES: &str = "retention.bytes";

/// What became of a topic, and why.
type Outcome = (Code, Option<String>);

fn refused(error: &WireError) -> Outcome {
    (code_of(error), Some(error.message.0.clone()))
}

fn stopped() -> Outcome {
    (Code::NotLeaderOrFollower, None)
}

/// Creates topics. The number of partitions is rounded up to a power of two.
pub(super) async fn create(
    client: &LocalClient,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let name = topic.name.clone();
        let (partitions, replicas) = (topic.partitions, topic.replicas);
        let created = match settings(topic) {
            Err(outcome) => Err(outcome),
            Ok(settings) if request.only_checks => Ok(settings),
            Ok(settings) => create_keyspace(client, settings).await,
        };
        let (error, message) = created.as_ref().err().cloned().unwrap_or_default();
        let settings = created.ok();
        let or_asked = |found: Option<u32>, asked: i32| {
            found.map_or(asked, |found| i32::try_from(found).expect("bounded"))
        };
        let replicas = settings.as_ref().map_or(replicas, |it| it.replication.into());
        topics.push(CreatedTopic {
            name,
            error,
            message,
            partitions: or_asked(settings.map(|settings| settings.partitions), partitions),
            replicas,
            settings: Some(Vec::new()),
        });
    }
    CreateTopicsResponse { throttle_ms: 0, topics }
}

/// The settings of a topic's keyspace.
fn settings(topic: CreateTopic) -> Result<KeyspaceSettings, Outcome> {
    let refuse = |code, message: &str| Err((code, Some(message.to_owned())));
    if !topic.assignments.is_empty() {
        return refuse(
            Code::InvalidReplicaAssignment,
            "the ring places replicas: give a number of partitions instead",
        );
    }
    // -1 and 0 stand for the default.
    let Ok(partitions) = u32::try_from(topic.partitions.max(0)) else {
        unreachable!("not negative")
    };
    let partitions = if partitions == 0 { 0 } else { partitions.next_power_of_two() };
    let Ok(replication) = u8::try_from(topic.replicas.max(0)) else {
        return refuse(Code::InvalidReplicationFactor, "a keyspace has up to 16 replicas");
    };
    let Some(log_retention) = retention(&topic.settings) else {
        let text = "cleanup.policy can be delete or compact, and retention.ms milliseconds or -1";
        return refuse(Code::InvalidConfig, text);
    };
    // As in Kafka, a compacted topic loses no key to the bound.
    let is_compacted = topic.settings.iter().any(|it| it.value.as_deref() == Some("compact"));
    let mut log_bytes = None;
    let is_other = |setting: &TopicSetting| !RETENTION.contains(&setting.name.as_str());
    for TopicSetting { name, value } in topic.settings.into_iter().filter(is_other) {
        if name == RETENTION_BYTES {
            let Some(Ok(bytes @ -1..)) = value.as_deref().map(str::parse::<i64>) else {
                return refuse(Code::InvalidConfig, "retention.bytes can be bytes or -1");
            };
            log_bytes = u64::try_from(bytes).ok().filter(|_| !is_compacted);
            continue;
        }
        if name == IN_SYNC {
            let most = majority(if replication == 0 { REPLICATION_DEFAULT } else { replication });
            let asked = value.as_deref().and_then(|value| value.parse().ok());
            if !asked.is_some_and(|asked: u8| (1..=most).contains(&asked)) {
                let text = format!("{name} can be 1 to {most}: acks=all waits for a majority");
                return refuse(Code::InvalidConfig, &text);
            }
            continue;
        }
        let values = SETTINGS.iter().find(|(known, _)| *known == name).map(|(_, values)| values);
        let Some(values) = values else {
            let text = format!("{name} cannot be set for a topic: see `starling keyspace create`");
            return refuse(Code::InvalidConfig, &text);
        };
        if !value.as_deref().is_some_and(|value| values.contains(&value)) {
            return refuse(Code::InvalidConfig, &format!("{name} can be {}", values.join(" or ")));
        }
    }
    let name = Text(topic.name);
    let settings = KeyspaceSettings::default();
    Ok(KeyspaceSettings { name, replication, partitions, log_retention, log_bytes, ..settings })
}

fn majority(replicas: u8) -> u8 {
    replicas / 2 + 1
}

/// How long the log of a topic with these settings is kept; `None` if one of them is malformed.
///
/// A compacted topic has at least the last value of each key, however old. We keep all events.
fn retention(settings: &[TopicSetting]) -> Option<LogRetention> {
    let [policy, age_ms] = RETENTION.map(|name| {
        let setting = settings.iter().rfind(|setting| setting.name == name);
        setting.map(|setting| setting.value.as_deref().unwrap_or_default())
    });
    let retention = match age_ms.map(str::parse::<i64>) {
        None => LogRetention::Node,
        Some(Ok(-1)) => LogRetention::Forever,
        Some(age_ms) => LogRetention::AgeMs(u64::try_from(age_ms.ok()?).ok()?),
    };
    match policy {
        None | Some("delete" | "compact,delete" | "delete,compact") => Some(retention),
        Some("compact") => Some(LogRetention::Forever),
        Some(_) => None,
    }
}

/// The settings of retention that a topic with this one has.
fn describe_retention(retention: LogRetention, node_ms: u64) -> [DescribedSetting; 2] {
    let (policy, age_ms) = match retention {
        LogRetention::Node => ("delete", node_ms.to_string()),
        LogRetention::AgeMs(ms) => ("delete", ms.to_string()),
        LogRetention::Forever => ("compact", "-1".to_owned()),
    };
    let source = if retention == LogRetention::Node { DEFAULT } else { OWN };
    let values = [policy.to_owned(), age_ms];
    let [policy, age] = [0, 1].map(|at| setting((RETENTION[at], values[at].clone())));
    [DescribedSetting { source, ..policy }, DescribedSetting { source, ..age }]
}

async fn create_keyspace(
    client: &LocalClient,
    settings: KeyspaceSettings,
) -> Result<KeyspaceSettings, Outcome> {
    let find = async || match client.ask(TIMEOUT_MS, Request::KeyspaceList).await {
        Some(Response::Keyspaces { keyspaces, .. }) => {
            Ok(keyspaces.0.into_iter().map(|it| it.settings).find(|it| it.name == settings.name))
        }
        Some(Response::Error(error)) => Err(refused(&error)),
        _ => Err(stopped()),
    };
    // Creating a keyspace that exists with these settings succeeds; creating a topic does not.
    if find().await?.is_some() {
        let text = format!("topic {} exists", settings.name.0);
        return Err((Code::TopicAlreadyExists, Some(text)));
    }
    match client.ask(TIMEOUT_MS, Request::KeyspaceCreate { settings: settings.clone() }).await {
        Some(Response::KeyspaceCreated { .. }) => Ok(find().await?.unwrap_or(settings)),
        Some(Response::Error(error)) => Err(refused(&error)),
        _ => Err(stopped()),
    }
}

/// Deletes topics with all their events.
pub(super) async fn delete(
    client: &LocalClient,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let mut topics = Vec::new();
    for name in request.topics {
        let drop = Request::KeyspaceDrop { name: Text(name.clone()), id: None };
        let (error, message) = match client.ask(TIMEOUT_MS, drop).await {
            Some(Response::KeyspaceDropped { .. }) => Outcome::default(),
            Some(Response::Error(error)) => refused(&error),
            _ => stopped(),
        };
        topics.push(DeletedTopic { name, error, message });
    }
    DeleteTopicsResponse { throttle_ms: 0, topics }
}

/// The settings of topics, as far as Kafka has them. Brokers have none.
pub(super) fn describe(
    kafka: &Kafka,
    who: &Principal,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let describe = |resource: ConfigResource| {
        let is_wanted = |name: &str| {
            let names = resource.settings.as_ref();
            names.is_none_or(|names| names.iter().any(|wanted| wanted == name))
        };
        let (mut error, mut settings) = (Code::None, Vec::new());
        if resource.kind == TOPIC {
            match kafka.readable(who, &resource.name) {
                Ok(keyspace) => {
                    let known = SETTINGS.iter().map(|(name, values)| (*name, values[0].to_owned()));
                    let config = kafka.driver.config();
                    let size_max = config.payload_size_max.to_string();
                    let in_sync = majority(keyspace.settings.replication).to_string();
                    let bytes = keyspace.settings.log_bytes.map_or(-1, i128::from).to_string();
                    let own = [
                        ("max.message.bytes", size_max),
                        (IN_SYNC, in_sync),
                        (RETENTION_BYTES, bytes),
                    ];
                    let all = known.chain(own).map(setting);
                    let (own, node) = (keyspace.settings.log_retention, config.changes_age_ms_max);
                    let all = all.chain(describe_retention(own, node));
                    settings = all.filter(|setting| is_wanted(&setting.name)).collect();
                }
                Err(code) => error = code,
            }
        }
        let ConfigResource { kind, name, .. } = resource;
        DescribedResource { error, message: None, kind, name, settings }
    };
    let mut shown = BTreeSet::new();
    let resources = request.resources.into_iter();
    let resources = resources.filter(|it| shown.insert((it.kind, it.name.clone())));
    let resources = resources.map(describe).collect();
    DescribeConfigsResponse { throttle_ms: 0, resources }
}

fn setting((name, value): (&str, String)) -> DescribedSetting {
    DescribedSetting {
        name: name.to_owned(),
        value: Some(value),
        is_read_only: true,
        source: DEFAULT,
        ..DescribedSetting::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_in_sync() {
        let create = |replicas, in_sync: &str| {
            let setting = TopicSetting { name: IN_SYNC.into(), value: Some(in_sync.into()) };
            let topic = CreateTopic { replicas, settings: vec![setting], ..CreateTopic::default() };
            settings(topic).map_err(|(code, _)| code).map(|settings| settings.replication)
        };
        assert_eq!((create(-1, "2"), create(5, "3"), create(1, "1")), (Ok(0), Ok(5), Ok(1)));
        for (replicas, in_sync) in [(3, "3"), (3, "0"), (1, "2"), (3, "all")] {
            assert_eq!(create(replicas, in_sync), Err(Code::InvalidConfig), "{in_sync}");
        }
    }

    #[test]
    fn topics_are_kept_as_their_settings_say() {
        let kept = |settings: &[(&str, &str)]| {
            let setting = |&(name, value): &(&str, &str)| TopicSetting {
                name: name.to_owned(),
                value: Some(value.to_owned()),
            };
            retention(&settings.iter().map(setting).collect::<Vec<_>>())
        };
        assert_eq!(kept(&[("compression.type", "producer")]), Some(LogRetention::Node));
        assert_eq!(kept(&[("retention.ms", "-1")]), Some(LogRetention::Forever));
        let hour = ("retention.ms", "3600000");
        assert_eq!(kept(&[hour]), Some(LogRetention::AgeMs(3_600_000)));
        assert_eq!(kept(&[("cleanup.policy", "compact"), hour]), Some(LogRetention::Forever));
        assert_eq!(
            kept(&[hour, ("cleanup.policy", "compact,delete")]),
            Some(LogRetention::AgeMs(3_600_000))
        );
        for wrong in [("retention.ms", "-2"), ("retention.ms", "1h"), ("cleanup.policy", "")] {
            assert_eq!(kept(&[wrong]), None, "{wrong:?}");
        }
    }
}
