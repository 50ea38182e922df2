//! Shows the settings of topics.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use starling_core::keyspaces::KeyspaceSpec;
use starling_core::keyspaces::settings::check_name;
use starling_wire::Level;

use super::catalog::{
    FETCH_FORMAT, IN_SYNC, KEY_INDEX, MESSAGE_BYTES, RETENTION_MS, SETTINGS, Setting,
};
use super::{BROKER, Kept, Own, Retention, TOPIC, brokers, ignored, majority, own_of};
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::{
    Code, ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse, DescribedResource,
    DescribedSetting, Synonym,
};
use crate::listeners::kafka::topics::Outcome;

/// Where a setting comes from: it applies to all topics, or was set for this one.
const DEFAULT: i8 = 5;
const OWN: i8 = 1;
/// The synonym that says why a setting is ignored. Kafka's tools print synonyms beside each value,
/// and programs that compare settings with those that they want do not look at them.
const IGNORED: &str = "starling.ignored";
/// Topics of a request whose settings are read at the same time.
const TOPICS_AT_ONCE: usize = 32;

/// All settings of a topic that was given these.
pub(in crate::listeners::kafka) fn of_topic(
    kafka: &Kafka,
    keyspace: &KeyspaceSpec,
    own: &Own,
) -> Vec<DescribedSetting> {
    let limits = kafka.handle.limits();
    let default = |setting: &Setting| match setting.name {
        FETCH_FORMAT => {
            let is_stamped = kafka.config.add_headers && keyspace.kind.has_key_index();
            Some(if is_stamped { "stamped" } else { "original" }.to_owned())
        }
        IN_SYNC => Some(majority(keyspace.replication).to_string()),
        KEY_INDEX => Some(keyspace.kind.has_key_index().to_string()),
        MESSAGE_BYTES => Some(limits.payload_size_max.to_string()),
        RETENTION_MS => {
            Some(Retention::of_keyspace(keyspace).default_ms(limits.changes_age_ms_max))
        }
        _ => setting.default.map(str::to_owned),
    };
    let describe = |setting: &Setting| {
        let synonym = |name: &str, value, source| Synonym {
            name: name.to_owned(),
            value: Some(value),
            source,
        };
        let given = own.get(setting.name).map(|value| synonym(setting.name, value.clone(), OWN));
        let instead = ignored(setting, own, keyspace.kind);
        let remark = given.as_ref().and(instead).map(|why| synonym(IGNORED, why.to_owned(), OWN));
        let default = default(setting).map(|value| synonym(setting.name, value, DEFAULT));
        let synonyms: Vec<_> = [given, remark, default].into_iter().flatten().collect();
        let Synonym { name, value, source } = synonyms.first()?.clone();
        Some(DescribedSetting {
            name,
            value,
            source,
            synonyms,
            kind: setting.kind.number(),
            documentation: instead.map(|why| format!("Ignored by Starling: {why}.")),
            ..DescribedSetting::default()
        })
    };
    SETTINGS.iter().filter_map(describe).collect()
}

async fn topic(kafka: &Kafka, name: &str) -> Result<Vec<DescribedSetting>, Outcome> {
    let keyspace = kafka.readable(name).map_err(|code| {
        (if check_name(name).is_err() { Code::InvalidTopic } else { code }, None)
    })?;
    let kept = match Kept::read(kafka, keyspace.id, Level::Quorum).await {
        // Topics are looked at most while nodes are down.
        Err(_) => Kept::read(kafka, keyspace.id, Level::One).await,
        kept => kept,
    };
    Ok(of_topic(kafka, &keyspace.settings, &own_of(&keyspace.settings, &kept?.own)))
}

/// The settings of topics and of this broker. Other resources have none.
pub(in crate::listeners::kafka) async fn describe(
    kafka: &Kafka,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let DescribeConfigsRequest { resources, with_synonyms, with_documentation } = request;
    let describe = |ConfigResource { kind, name, settings: wanted }| async move {
        let found = match kind {
            TOPIC => topic(kafka, &name).await,
            BROKER => brokers::describe(kafka, &name),
            _ => Ok(Vec::new()),
        };
        let (mut settings, (error, message)) =
            found.map_or_else(|outcome| (Vec::new(), outcome), |it| (it, Outcome::default()));
        let wanted = wanted.unwrap_or_default();
        settings.retain(|setting| wanted.is_empty() || wanted.contains(&setting.name));
        for setting in &mut settings {
            setting.synonyms.retain(|_| with_synonyms);
            setting.documentation.take_if(|_| !with_documentation);
        }
        DescribedResource { error, message, kind, name, settings }
    };
    let mut shown = BTreeSet::new();
    let resources = resources.into_iter().filter(|it| shown.insert((it.kind, it.name.clone())));
    let resources = stream::iter(resources).map(describe).buffered(TOPICS_AT_ONCE).collect().await;
    DescribeConfigsResponse { throttle_ms: 0, resources }
}
