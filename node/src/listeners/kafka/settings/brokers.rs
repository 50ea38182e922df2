//! Shows the node's settings under the names that a broker has for them.

use starling_core::keyspaces::{KeyspaceSpec, default_replication};

use super::catalog::Kind;
use super::majority;
use crate::config::KafkaSecurity;
use crate::listeners::kafka::Kafka;
use crate::listeners::kafka::messages::{Code, DescribedSetting, Synonym};
use crate::listeners::kafka::metadata::broker_of;
use crate::listeners::kafka::topics::Outcome;

/// The source of settings that a broker has read at its start.
const STATIC: i8 = 4;

/// The settings of the broker with this id. Without one, those that were set for all brokers while
/// they ran, of which there are none.
pub(super) fn describe(kafka: &Kafka, broker: &str) -> Result<Vec<DescribedSetting>, Outcome> {
    const INT: Kind = Kind::Int(0, i32::MAX);
    const TEXT: Kind = Kind::Word(&[]);
    const LIST: Kind = Kind::List(&[]);
    let (snapshot, limits, config) =
        (kafka.handle.snapshot(), kafka.handle.limits(), &kafka.config);
    let id = broker_of(snapshot.node).to_string();
    if broker.is_empty() {
        return Ok(Vec::new());
    }
    if broker != id {
        return Err((Code::InvalidRequest, Some(format!("this is broker {id}: ask each itself"))));
    }
    let member = snapshot.member(snapshot.node);
    let protocol = match config.security {
        KafkaSecurity::Plaintext => "PLAINTEXT",
        KafkaSecurity::SaslPlaintext => "SASL_PLAINTEXT",
        KafkaSecurity::Ssl => "SSL",
        KafkaSecurity::SaslSsl => "SASL_SSL",
    };
    let listener = member.and_then(|it| Some(format!("{protocol}://{}", it.kafka.as_ref()?)));
    let new = KeyspaceSpec::named("new").complete(snapshot.storing);
    let partitions = config.default_partitions.or(new.ok().map(|it| it.partitions));
    let replicas = default_replication(snapshot.storing);
    let shown = |value: &dyn ToString| Some(value.to_string());
    let all = [
        ("advertised.listeners", LIST, listener),
        ("auto.create.topics.enable", Kind::Flag, shown(&config.create_topics_on_use)),
        ("broker.id", INT, shown(&id)),
        ("broker.rack", TEXT, member.map(|it| it.zone.clone()).filter(|it| !it.is_empty())),
        ("default.replication.factor", INT, shown(&replicas)),
        ("delete.topic.enable", Kind::Flag, shown(&true)),
        ("group.coordinator.rebalance.protocols", LIST, shown(&"classic")),
        ("log.cleaner.enable", Kind::Flag, shown(&true)),
        ("log.cleanup.policy", LIST, shown(&"delete")),
        ("log.message.timestamp.type", TEXT, shown(&"CreateTime")),
        ("log.retention.ms", Kind::Long(-1), shown(&limits.changes_age_ms_max)),
        ("max.connections", INT, shown(&limits.memory.kafka_connections)),
        ("message.max.bytes", INT, shown(&limits.payload_size_max)),
        ("min.insync.replicas", INT, shown(&majority(replicas))),
        ("node.id", INT, shown(&id)),
        ("num.partitions", INT, partitions.map(|count| count.to_string())),
    ];
    let describe = |(name, kind, value): (&str, Kind, Option<String>)| DescribedSetting {
        name: name.to_owned(),
        synonyms: vec![Synonym { name: name.to_owned(), value: value.clone(), source: STATIC }],
        value,
        is_read_only: true,
        source: STATIC,
        kind: kind.number(),
        ..DescribedSetting::default()
    };
    Ok(all.map(describe).into())
}
