//! The settings of topics as those of keyspaces, and back.
//!
//! No log is compacted: a compacted topic keeps all its events. Kafka Connect insists that its
//! topics say `cleanup.policy=compact`, so that is what a log without any bound is called.

use std::collections::BTreeSet;

use starling_core::keyspaces::settings::check_name;
use starling_wire::codec::Text;
use starling_wire::{KeyspaceSettings, LogRetention};

use super::Kafka;
use super::messages::{
    Code, ConfigResource, CreateTopic, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribedResource, DescribedSetting, TopicSetting,
};
use super::topics::Outcome;
use crate::access::Principal;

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
/// A bound that no log reaches. It tells a topic that deletes nothing from one that is compacted.
const UNREACHED_BYTES: u64 = 1 << 62;

/// The types of settings, by Kafka's numbers.
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const LIST: i8 = 7;

/// The settings of a topic's keyspace.
pub(super) fn settings(topic: CreateTopic) -> Result<KeyspaceSettings, Outcome> {
    let refuse = |code, message: &str| Err((code, Some(message.to_owned())));
    if !topic.assignments.is_empty() {
        return refuse(
            Code::InvalidReplicaAssignment,
            "the ring places replicas: give a number of partitions instead",
        );
    }
    // -1 stands for the default, which a keyspace calls 0.
    let partitions = match topic.partitions {
        -1 => 0,
        count @ 1.. => count.cast_unsigned().next_power_of_two(),
        _ => return refuse(Code::InvalidPartitions, "a topic has at least one partition"),
    };
    let replication = match u8::try_from(topic.replicas) {
        Err(_) if topic.replicas == -1 => 0,
        Ok(count @ 1..) => count,
        _ => return refuse(Code::InvalidReplicationFactor, "a keyspace has 1 to 16 replicas"),
    };
    let Some(log_retention) = retention(&topic.settings) else {
        let text = "cleanup.policy can be delete or compact, and retention.ms milliseconds or -1";
        return refuse(Code::InvalidConfig, text);
    };
    // As in Kafka, a compacted topic loses no key to the bound.
    let is_compacted = is_compacted(&topic.settings) == Some(true);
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
    if log_retention == LogRetention::Forever && !is_compacted {
        log_bytes = log_bytes.or(Some(UNREACHED_BYTES));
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
    let age_ms = settings.iter().rfind(|setting| setting.name == RETENTION[1]);
    let age_ms = age_ms.map(|setting| setting.value.as_deref().unwrap_or_default());
    let retention = match age_ms.map(str::parse::<i64>) {
        None => LogRetention::Node,
        Some(Ok(-1)) => LogRetention::Forever,
        Some(age_ms) => LogRetention::AgeMs(u64::try_from(age_ms.ok()?).ok()?),
    };
    Some(if is_compacted(settings)? { LogRetention::Forever } else { retention })
}

/// Whether a topic with these settings is compacted and nothing else; `None` if its policy is
/// malformed.
fn is_compacted(settings: &[TopicSetting]) -> Option<bool> {
    let Some(policy) = settings.iter().rfind(|setting| setting.name == RETENTION[0]) else {
        return Some(false);
    };
    let mut words = policy.value.as_deref()?.split(',').map(str::trim);
    let is_fine = words.clone().all(|word| ["compact", "delete"].contains(&word));
    is_fine.then(|| words.all(|word| word == "compact"))
}

/// The settings of a keyspace, as far as Kafka has them.
pub(super) fn of_keyspace(kafka: &Kafka, settings: &KeyspaceSettings) -> Vec<DescribedSetting> {
    let limits = kafka.handle.limits();
    let KeyspaceSettings { log_retention, log_bytes, .. } = *settings;
    let is_unbounded = log_retention == LogRetention::Forever && log_bytes.is_none();
    let (age_ms, age_source) = match log_retention {
        // A bound of its own size frees a log from the node's age.
        LogRetention::Node if log_bytes.is_some() => (-1, OWN),
        LogRetention::Node => (limits.changes_age_ms_max.into(), DEFAULT),
        LogRetention::AgeMs(ms) => (i128::from(ms), OWN),
        LogRetention::Forever => (-1, OWN),
    };
    let bytes = log_bytes.filter(|bytes| *bytes != UNREACHED_BYTES);
    let source = |is_own| if is_own { OWN } else { DEFAULT };
    let policy = if is_unbounded { "compact" } else { "delete" };
    let own = [
        ("max.message.bytes", limits.payload_size_max.to_string(), INT, DEFAULT),
        (IN_SYNC, majority(settings.replication).to_string(), INT, DEFAULT),
        (RETENTION_BYTES, bytes.map_or(-1, i128::from).to_string(), LONG, source(bytes.is_some())),
        (RETENTION[0], policy.to_owned(), LIST, source(is_unbounded)),
        (RETENTION[1], age_ms.to_string(), LONG, age_source),
    ];
    let fixed = SETTINGS.map(|(name, values)| (name, values[0].to_owned(), STRING, DEFAULT));
    let all = fixed.into_iter().chain(own).map(|(name, value, kind, source)| DescribedSetting {
        name: name.to_owned(),
        value: Some(value),
        is_read_only: true,
        source,
        kind,
        ..DescribedSetting::default()
    });
    all.collect()
}

/// The settings of topics. Brokers have none.
pub(super) fn describe(
    kafka: &Kafka,
    who: &Principal,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let describe = |ConfigResource { kind, name, settings: wanted }| {
        let (mut error, mut settings) = (Code::None, Vec::new());
        if kind == TOPIC {
            match kafka.readable(who, &name) {
                Ok(keyspace) => settings = of_keyspace(kafka, &keyspace.settings),
                Err(_) if check_name(&name).is_err() => error = Code::InvalidTopic,
                Err(code) => error = code,
            }
        }
        let wanted = wanted.unwrap_or_default();
        settings.retain(|setting| wanted.is_empty() || wanted.contains(&setting.name));
        DescribedResource { error, message: None, kind, name, settings }
    };
    let mut shown = BTreeSet::new();
    let resources = request.resources.into_iter();
    let resources = resources.filter(|it| shown.insert((it.kind, it.name.clone())));
    let resources = resources.map(describe).collect();
    DescribeConfigsResponse { throttle_ms: 0, resources }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_in_sync() {
        let create = |replicas, in_sync: &str| {
            let setting = TopicSetting { name: IN_SYNC.into(), value: Some(in_sync.into()) };
            let topic = CreateTopic {
                partitions: -1,
                replicas,
                settings: vec![setting],
                ..CreateTopic::default()
            };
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
