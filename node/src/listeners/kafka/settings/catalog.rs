//! The settings that Kafka's topics have: their types, their defaults, and what each does here.
//!
//! Source: `LogConfig` of Apache Kafka 4.4, and of 3.9 for the settings that it has dropped since.

use crate::listeners::kafka::messages::Code;
use crate::listeners::kafka::topics::Outcome;
use starling_wire::Ttl;

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const COMPACTION_LAG_MAX: &str = "max.compaction.lag.ms";
pub(super) const COMPACTION_LAG: &str = "min.compaction.lag.ms";
pub(super) const ENVELOPES_LISTED: &str = "starling.envelopes.listed";
pub(super) const FETCH_FORMAT: &str = "starling.fetch.format";
pub(super) const KEY_INDEX: &str = "starling.key.index";
pub(super) const TTL: &str = "starling.ttl";
pub(super) const IN_SYNC: &str = "min.insync.replicas";
pub(super) const MESSAGE_BYTES: &str = "max.message.bytes";
pub(super) const TIME_TYPE: &str = "message.timestamp.type";

/// The longest value, in bytes. So all settings of a topic take up little room.
const VALUE_SIZE_MAX: usize = 1024;

/// The values that a setting can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Flag,
    /// From and to.
    Int(i32, i32),
    /// From.
    Long(i64),
    /// From 0 to 1.
    Ratio,
    /// A time to live.
    Ttl,
    /// One of these words; any text if there are none.
    Word(&'static [&'static str]),
    /// Some of these words, with commas between them; any if there are none.
    List(&'static [&'static str]),
}

impl Kind {
    /// Kafka's number for the type.
    pub(super) fn number(self) -> i8 {
        match self {
            Self::Flag => 1,
            Self::Word(_) | Self::Ttl => 2,
            Self::Int(..) => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::List(_) => 7,
        }
    }

    fn allows(self, value: &str) -> bool {
        let is_one = |words: &[&str], word| words.is_empty() || words.contains(&word);
        match self {
            Self::Flag => ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(value)),
            Self::Int(from, to) => value.parse().is_ok_and(|it| (from..=to).contains(&it)),
            Self::Long(from) => value.parse().is_ok_and(|it: i64| from <= it),
            Self::Ratio => value.parse().is_ok_and(|it: f64| (0.0..=1.0).contains(&it)),
            Self::Ttl => value.parse::<Ttl>().is_ok(),
            Self::Word(words) => is_one(words, value),
            Self::List(words) => items(value).all(|word| is_one(words, word)),
        }
    }

    fn expected(self) -> String {
        match self {
            Self::Flag => "true or false".to_owned(),
            Self::Int(from, to) => format!("{from} to {to}"),
            Self::Long(from) => format!("a whole number from {from}"),
            Self::Ratio => "0 to 1".to_owned(),
            Self::Ttl => {
                "a whole number with the unit ms, s, m, h or d, such as 30m, or forever".to_owned()
            }
            Self::Word(words) => words.join(" or "),
            Self::List(words) => format!("a list of {}", words.join(" and ")),
        }
    }
}

/// The items of a list.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// A setting of topics.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// `None` if it depends on the topic or the node, or Kafka no longer has the setting.
    pub(super) default: Option<&'static str>,
    /// What happens instead, if the setting has no effect.
    pub(super) ignored: Option<&'static str>,
}

const fn honoured(name: &'static str, kind: Kind, default: Option<&'static str>) -> Setting {
    Setting { name, kind, default, ignored: None }
}

const fn ignored(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    instead: &'static str,
) -> Setting {
    let default = if default.is_empty() { None } else { Some(default) };
    Setting { name, kind, default, ignored: Some(instead) }
}

const NEVER: &str = "9223372036854775807";
const ANY_SIZE: Kind = Kind::Int(0, i32::MAX);
const CODECS: Kind = Kind::Word(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);

const SEGMENTS: &str = "a node sizes and indexes its files itself";
const COMPACTION: &str = "each node chooses when to compact, and keeps tombstones";
const COMPRESSION: &str = "batches are stored as they came";
const FLUSH: &str = "the keyspace's durability says when records are synced";
const SIZE: &str = "the node's limits.payload_size_max bounds batches";
const TIMES: &str = "records are taken whatever their time";
const TIERS: &str = "there is no remote storage, so all records stay on the nodes";
const THROTTLE: &str = "starling ring throttle limits the moves of all partitions";
const FORMAT: &str = "all batches have version 2";

/// All of them, by name.
pub(super) static SETTINGS: [Setting; 44] = [
    honoured(POLICY, Kind::List(&["compact", "delete"]), Some("delete")),
    ignored("compression.gzip.level", Kind::Int(-1, 9), "-1", COMPRESSION),
    ignored("compression.lz4.level", Kind::Int(1, 17), "9", COMPRESSION),
    ignored("compression.type", CODECS, "producer", COMPRESSION),
    ignored("compression.zstd.level", Kind::Int(-131_072, 22), "3", COMPRESSION),
    ignored("delete.retention.ms", Kind::Long(0), "86400000", COMPACTION),
    ignored(
        "errors.deadletterqueue.group.enable",
        Kind::Flag,
        "false",
        "there are no share groups",
    ),
    ignored("file.delete.delay.ms", Kind::Long(0), "60000", SEGMENTS),
    ignored("flush.messages", Kind::Long(1), NEVER, FLUSH),
    ignored("flush.ms", Kind::Long(0), NEVER, FLUSH),
    ignored("follower.replication.throttled.replicas", Kind::List(&[]), "", THROTTLE),
    ignored("index.interval.bytes", ANY_SIZE, "4096", SEGMENTS),
    ignored("leader.replication.throttled.replicas", Kind::List(&[]), "", THROTTLE),
    ignored("local.retention.bytes", Kind::Long(-2), "-2", TIERS),
    ignored("local.retention.ms", Kind::Long(-2), "-2", TIERS),
    honoured(COMPACTION_LAG_MAX, Kind::Long(1), Some(NEVER)),
    ignored("max.decompressed.message.bytes", Kind::Int(1, i32::MAX), "", SIZE),
    ignored(MESSAGE_BYTES, ANY_SIZE, "", SIZE),
    ignored("message.downconversion.enable", Kind::Flag, "", FORMAT),
    ignored("message.format.version", Kind::Word(&[]), "", FORMAT),
    ignored("message.timestamp.after.max.ms", Kind::Long(0), NEVER, TIMES),
    ignored("message.timestamp.before.max.ms", Kind::Long(0), NEVER, TIMES),
    ignored("message.timestamp.difference.max.ms", Kind::Long(0), "", TIMES),
    honoured(TIME_TYPE, Kind::Word(&["CreateTime", "LogAppendTime"]), Some("CreateTime")),
    ignored("min.cleanable.dirty.ratio", Kind::Ratio, "0.5", COMPACTION),
    honoured(COMPACTION_LAG, Kind::Long(0), Some("0")),
    honoured(IN_SYNC, Kind::Int(1, i32::MAX), None),
    ignored("preallocate", Kind::Flag, "false", SEGMENTS),
    ignored("remote.copy.lag.bytes", Kind::Long(-1), "-1", TIERS),
    ignored("remote.copy.lag.ms", Kind::Long(-1), "0", TIERS),
    ignored("remote.log.copy.disable", Kind::Flag, "false", TIERS),
    ignored("remote.log.delete.on.disable", Kind::Flag, "false", TIERS),
    ignored("remote.storage.enable", Kind::Flag, "false", TIERS),
    honoured(RETENTION_BYTES, Kind::Long(-1), Some("-1")),
    honoured(RETENTION_MS, Kind::Long(-1), None),
    ignored("segment.bytes", Kind::Int(14, i32::MAX), "1073741824", SEGMENTS),
    ignored("segment.index.bytes", Kind::Int(4, i32::MAX), "10485760", SEGMENTS),
    ignored("segment.jitter.ms", Kind::Long(0), "0", SEGMENTS),
    ignored("segment.ms", Kind::Long(1), "604800000", SEGMENTS),
    honoured(ENVELOPES_LISTED, Kind::Flag, Some("false")),
    honoured(FETCH_FORMAT, Kind::Word(&["stamped", "stamped-lz4", "original"]), None),
    honoured(KEY_INDEX, Kind::Flag, None),
    honoured(TTL, Kind::Ttl, Some("forever")),
    ignored("unclean.leader.election.enable", Kind::Flag, "false", "a log needs a majority"),
];

/// The refusal of a setting.
pub(super) fn invalid(text: String) -> Outcome {
    (Code::InvalidConfig, Some(text))
}

/// The setting with this name.
pub(super) fn find(name: &str) -> Result<&'static Setting, Outcome> {
    let found = SETTINGS.iter().find(|setting| setting.name == name);
    let shown = &name[..name.floor_char_boundary(100)];
    found.ok_or_else(|| invalid(format!("topics have no setting {shown}")))
}

impl Setting {
    /// The value as it is kept, if the setting can have it.
    pub(super) fn check(&self, value: Option<&str>) -> Result<String, Outcome> {
        let name = self.name;
        let value = value.ok_or_else(|| invalid(format!("{name} needs a value")))?.trim();
        if VALUE_SIZE_MAX < value.len() {
            return Err(invalid(format!("{name} can have at most {VALUE_SIZE_MAX} bytes")));
        }
        if !self.kind.allows(value) {
            return Err(invalid(format!("{name} can be {}", self.kind.expected())));
        }
        Ok(value.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_takes_its_default() {
        assert!(SETTINGS.is_sorted_by(|one, other| one.name < other.name));
        for setting in SETTINGS.iter().filter(|setting| setting.default.is_some()) {
            assert_eq!(setting.check(setting.default).ok().as_deref(), setting.default);
        }
    }

    #[test]
    fn values_of_another_type_or_range_are_refused() {
        let long = "1".repeat(VALUE_SIZE_MAX + 1);
        for (name, value) in [
            ("segment.bytes", "2147483648"),
            ("segment.ms", "0"),
            (RETENTION_MS, "-2"),
            (RETENTION_MS, "1h"),
            ("min.cleanable.dirty.ratio", "NaN"),
            ("preallocate", "yes"),
            ("compression.type", "brotli"),
            (POLICY, "compact,shred"),
            ("message.format.version", &long),
        ] {
            let (code, text) = find(name).unwrap().check(Some(value)).unwrap_err();
            assert!(code == Code::InvalidConfig && text.unwrap().starts_with(name), "{name}");
        }
        assert!(find("segment.ms").unwrap().check(None).is_err() && find("segment").is_err());
    }
}
