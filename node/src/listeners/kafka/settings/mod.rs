//! The settings of topics and brokers.
//!
//! ```text
//! catalog     the settings that Kafka has, and what each does here
//! retention   those that are settings of the keyspace
//! kept        stores the others
//! describe    shows those of topics
//! brokers     shows the node's as those of a broker
//! alter       changes those of topics
//! ```
//!
//! Invariants:
//!
//! - A topic is described with the values that it was given, unless its keyspace was altered since.
//! - A setting without an effect is described as ignored. A value that would promise something about
//!   acknowledged records that does not hold is refused.

mod alter;
mod brokers;
mod catalog;
mod describe;
mod kept;
mod retention;

use std::collections::BTreeMap;

use starling_core::keyspaces::{KeyspaceSpec, Kind};
use starling_event::KeyspaceId;
use starling_wire::{KeyspaceStep, Level, Ttl};

use super::Kafka;
use super::encode::Format;
use super::messages::{Code, TopicSetting};
use super::topics::Outcome;
pub(super) use alter::{alter, replace};
use catalog::{
    COMPACTION_LAG, COMPACTION_LAG_MAX, IN_SYNC, KEY_INDEX, POLICY, RETENTION_BYTES, RETENTION_MS,
    Setting, TIME_TYPE, invalid,
};
pub(super) use describe::{describe, of_topic};
use kept::Kept;
pub(super) use kept::{ask as ask_groups, lists_envelopes, prepare as prepare_groups};
use retention::{Retention, has_policy};

/// The kinds of resources that have settings.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// The settings that were given to a topic, by name.
pub(super) type Own = BTreeMap<String, String>;

/// The settings of a request, if each has a valid value.
pub(super) fn parse(given: Vec<TopicSetting>) -> Result<Own, Outcome> {
    let checked = given.into_iter().map(|TopicSetting { name, value }| {
        let value = catalog::find(&name)?.check(value.as_deref())?;
        Ok((name, value))
    });
    checked.collect()
}

/// Whether a topic is to have a key index, if its settings say.
pub(super) fn key_index(own: &Own) -> Option<bool> {
    own.get(KEY_INDEX).map(|value| value.eq_ignore_ascii_case("true"))
}

/// How a topic's records are to be sent; `None` if its settings cannot be read at once.
pub(super) async fn fetch_format(kafka: &Kafka, keyspace: u64) -> Option<Format> {
    /// Short, because a consumer waits for it.
    const TIMEOUT_MS: u32 = 250;
    let kept =
        Kept::read_within(kafka, KeyspaceId(keyspace), Level::Quorum, TIMEOUT_MS).await.ok()?;
    Some(match kept.own.get(catalog::FETCH_FORMAT).map(String::as_str) {
        Some("original") => Format::Original,
        Some("stamped-lz4") => Format::StampedLz4,
        _ => Format::Stamped,
    })
}

/// The time to live of a topic with these settings, in milliseconds.
fn ttl_ms(own: &Own) -> Option<u64> {
    own.get(catalog::TTL)?.parse::<Ttl>().ok()?.deadline_ms(0)
}

/// Refuses a time to live that a topic cannot have.
pub(super) fn check_ttl(kafka: &Kafka, own: &Own, keyspace: &KeyspaceSpec) -> Result<(), Outcome> {
    if ttl_ms(own).is_some() && !kafka.handle.snapshot().features().has_expiry() {
        return Err(invalid(format!("{} needs data format 3", catalog::TTL)));
    }
    keyspace.check_ttl(ttl_ms(own)).map_err(|refusal| invalid(refusal.to_string()))
}

/// Set if a topic with these settings is compacted.
fn compaction_lag_ms(own: &Own) -> Option<u64> {
    let lag_ms = own.get(COMPACTION_LAG).and_then(|value| value.parse().ok());
    has_policy(own, "compact").then_some(lag_ms.unwrap_or_default())
}

/// The step that gives a topic its deadline for compaction, if the cluster can store one.
pub(super) fn deadline(kafka: &Kafka, own: &Own, kind: Kind) -> Option<KeyspaceStep> {
    let ms = own.get(COMPACTION_LAG_MAX).and_then(|value| value.parse().ok());
    let step = KeyspaceStep::CompactWithin(ms.filter(|ms| *ms < i64::MAX.cast_unsigned()));
    (kind.is_topic() && kafka.handle.snapshot().features().has_short_retention()).then_some(step)
}

/// Gives a new keyspace the settings of its topic.
pub(super) fn apply(own: &Own, keyspace: &mut KeyspaceSpec) {
    let Retention { age, bytes, .. } = Retention::of_topic(own, keyspace.kind);
    (keyspace.log_retention, keyspace.log_bytes, keyspace.ttl_ms) = (age, bytes, ttl_ms(own));
    if let Kind::Topic { compaction_lag_ms: lag_ms, .. } = &mut keyspace.kind {
        *lag_ms = compaction_lag_ms(own);
    }
}

/// Refuses the settings that a keyspace could not live up to.
pub(super) fn check(own: &Own, keyspace: &KeyspaceSpec) -> Result<(), Outcome> {
    let most = majority(keyspace.replication);
    let asked = own.get(IN_SYNC).and_then(|value| value.parse::<u32>().ok());
    // Kafka, too, waits for no more replicas than there are.
    if asked.is_some_and(|asked| u32::from(most) < asked.min(keyspace.replication.into())) {
        return Err(invalid(format!(
            "{IN_SYNC} can be 1 to {most}: acks=all waits for a majority"
        )));
    }
    if own.get(TIME_TYPE).is_some_and(|value| value != "CreateTime") {
        let text = format!("{TIME_TYPE} can be CreateTime: records keep their producers' times");
        return Err(invalid(text));
    }
    if key_index(own).is_some_and(|wanted| wanted != keyspace.kind.has_key_index()) {
        return Err(invalid(format!(
            "{KEY_INDEX} can only be chosen when a topic is created, and from data format 3 on"
        )));
    }
    Ok(())
}

fn majority(replicas: u8) -> u8 {
    replicas / 2 + 1
}

/// What of a topic's settings has to be stored beside its keyspace.
fn to_keep(own: &Own, kind: Kind) -> Own {
    let (retention, others): (Own, Own) =
        own.clone().into_iter().partition(|(name, _)| retention::NAMES.contains(&name.as_str()));
    if Retention::of_topic(own, kind).to_own() == retention { others } else { own.clone() }
}

/// The reverse of [`to_keep`]. If the two disagree, the keyspace is right.
fn own_of(keyspace: &KeyspaceSpec, kept: &Own) -> Own {
    let (retention, mut own) = (Retention::of_keyspace(keyspace), kept.clone());
    if Retention::of_topic(kept, keyspace.kind) != retention {
        own.retain(|name, _| !retention::NAMES.contains(&name.as_str()));
        own.extend(retention.to_own());
    }
    if let Some(lag_ms) = keyspace.kind.compaction_lag_ms()
        && compaction_lag_ms(&own) != Some(lag_ms)
    {
        own.insert(COMPACTION_LAG.to_owned(), lag_ms.to_string());
    }
    if ttl_ms(&own) != keyspace.ttl_ms {
        own.remove(catalog::TTL);
        own.extend(keyspace.ttl_ms.map(|ms| (catalog::TTL.to_owned(), Ttl::Ms(ms).to_string())));
    }
    own
}

/// What happens instead, if a setting of a topic does not do what it does in Kafka.
fn ignored(setting: &Setting, own: &Own, kind: Kind) -> Option<&'static str> {
    match setting.name {
        POLICY if !has_policy(own, "compact") => None,
        POLICY if kind.is_topic() => None,
        POLICY if has_policy(own, "delete") => {
            Some("this keyspace is no topic, so only retention removes records")
        }
        POLICY => Some(
            "this keyspace is no topic, so all records are kept forever, unless it has --compact",
        ),
        COMPACTION_LAG | COMPACTION_LAG_MAX if !kind.is_topic() => {
            Some("only topics are compacted")
        }
        RETENTION_MS | RETENTION_BYTES if !has_policy(own, "delete") => {
            Some("without cleanup.policy=delete, no record goes for its age or size")
        }
        catalog::FETCH_FORMAT if !kind.has_key_index() => {
            Some("a topic without a key index is always served as it came")
        }
        catalog::ENVELOPES_LISTED if !kind.has_key_index() => {
            Some("a topic without a key index has no envelopes")
        }
        _ => setting.ignored,
    }
}

/// Tells the operator, as clients show nothing of a request that succeeds.
fn log_ignored(topic: &str, own: &Own, kind: Kind) {
    let given = catalog::SETTINGS.iter().filter(|setting| own.contains_key(setting.name));
    let names: Vec<_> =
        given.filter(|it| ignored(it, own, kind).is_some()).map(|it| it.name).collect();
    if !names.is_empty() {
        let settings = names.join(",");
        tracing::info!(topic, settings, "settings of a topic are kept, but ignored");
    }
}

/// Makes room for the settings of a topic, before it is created.
pub(super) async fn prepare(kafka: &Kafka, own: &Own, kind: Kind) -> Result<(), Outcome> {
    if to_keep(own, kind).is_empty() { Ok(()) } else { kept::prepare(kafka).await }
}

/// Stores the settings of a topic that was created just now.
pub(super) async fn keep(kafka: &Kafka, topic: &str, own: &Own) -> Result<(), Outcome> {
    let keyspace = kafka.keyspace(topic).map_err(|code| (code, None))?;
    log_ignored(topic, own, keyspace.settings.kind);
    match Kept::default().replace(kafka, keyspace.id, &to_keep(own, keyspace.settings.kind)).await {
        Ok(true) => Ok(()),
        // Another client has created it at the same time.
        Ok(false) => Err((Code::TopicAlreadyExists, Some(format!("topic {topic} exists")))),
        Err((code, why)) => {
            let why = why.unwrap_or_default();
            Err((code, Some(format!("the topic was created, but may lack settings: {why}"))))
        }
    }
}

/// Removes the settings of a topic that was deleted. If that fails, they only take up room: no
/// other keyspace gets the id.
pub(super) async fn forget(kafka: &Kafka, id: KeyspaceId) {
    if let Ok(kept) = Kept::read(kafka, id, Level::Quorum).await {
        let _ = kept.replace(kafka, id, &Own::new()).await;
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::LogRetention;

    use super::*;

    fn own(settings: &[(&str, &str)]) -> Own {
        settings.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect()
    }

    #[test]
    fn a_majority_is_in_sync() {
        let is_taken = |replication, in_sync: &str| {
            let setting = TopicSetting { name: IN_SYNC.into(), value: Some(in_sync.into()) };
            let keyspace = KeyspaceSpec { replication, ..KeyspaceSpec::named("t") };
            parse(vec![setting]).and_then(|own| check(&own, &keyspace)).is_ok()
        };
        assert!(is_taken(3, "2") && is_taken(5, "3") && is_taken(1, "1") && is_taken(1, "2"));
        for (replicas, in_sync) in [(3, "3"), (3, "0"), (3, "300"), (3, "all")] {
            assert!(!is_taken(replicas, in_sync), "{in_sync}");
        }
    }

    #[test]
    fn a_topic_is_described_as_compacted_only_if_it_is() {
        let mut keyspace = KeyspaceSpec {
            log_retention: LogRetention::Forever,
            kind: Kind::topic(true),
            ..KeyspaceSpec::named("t")
        };
        assert_eq!(own_of(&keyspace, &Own::new()), own(&[(RETENTION_MS, "-1")]));
        for given in [
            own(&[(POLICY, "compact"), (COMPACTION_LAG, "5")]),
            own(&[(POLICY, "compact,delete"), (RETENTION_MS, "7")]),
        ] {
            apply(&given, &mut keyspace);
            assert_eq!(own_of(&keyspace, &Own::new()), given);
        }
    }

    #[test]
    fn settings_come_back_as_they_were_given_until_the_keyspace_is_altered() {
        let segments = ("segment.ms", "5");
        for (given, kept) in [
            (own(&[(POLICY, "compact")]), 0),
            (own(&[(RETENTION_MS, "7"), segments]), 1),
            (own(&[(POLICY, "delete")]), 1),
            (own(&[(POLICY, "compact"), (RETENTION_MS, "7"), segments]), 3),
        ] {
            let mut keyspace = KeyspaceSpec { replication: 3, ..KeyspaceSpec::named("t") };
            apply(&given, &mut keyspace);
            let stored = to_keep(&given, keyspace.kind);
            assert_eq!((stored.len(), &own_of(&keyspace, &stored)), (kept, &given));
            keyspace.log_retention = LogRetention::AgeMs(8);
            let mut now = own_of(&keyspace, &stored);
            assert_eq!(now.remove(segments.0).as_ref(), given.get(segments.0));
            assert_eq!(now, own(&[(RETENTION_MS, "8")]));
        }
    }
}
