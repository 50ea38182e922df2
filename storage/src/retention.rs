//! How much a keyspace keeps of its logs. This is the one place where the node's settings stand in for those
//! that a keyspace does not have.

use starling_mutation::{self as mutation, Mutation};

use crate::Config;

/// Bounds that a keyspace has set for each of its logs. An event goes once either allows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRetention {
    /// An event may go this many milliseconds after its stamp.
    pub age_ms: Option<u64>,
    /// An event may go once this many bytes follow it in its partition.
    pub bytes: Option<u64>,
}

/// Where the bounds of a keyspace's logs come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetentionRule {
    /// The age of the change log, and its size for the whole keyspace. Only these logs give way on a full disk.
    #[default]
    Default,
    /// The age of the change log, at any size.
    Topic,
    /// The keyspace's own bounds.
    Own(LogRetention),
    /// Its own bounds, some of which were set when those could only make a log longer. They remove only what
    /// `Default` would.
    Extended {
        /// All of them.
        own: LogRetention,
        /// The others.
        enforced: LogRetention,
    },
}

/// What may remove events from the logs of a keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPolicy {
    /// Its bounds.
    pub rule: RetentionRule,
    /// When it was filled with events that kept their stamps, in milliseconds; 0 if never. The node's age counts
    /// from here at the earliest, or a backup that is a week old would restore empty logs.
    pub filled_ms: u64,
    /// It waits for an undrop, and its space is used before any log gives way.
    pub is_dropped: bool,
}

/// What a log loses for other reasons than age and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogTrim {
    /// Consumers get no records before this offset.
    pub start: u64,
    /// If set, the log loses a record once a later one of its key is this old, in milliseconds.
    pub compaction_lag_ms: Option<u64>,
    /// If set, that happens within this many milliseconds. Otherwise it waits for the change log to drop them.
    pub compaction_lag_ms_max: Option<u64>,
}

/// Resolved bounds. They release an event once any of them is exceeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// Of each log.
    pub log: LogRetention,
    /// Of the archives of all the keyspace's logs at this node, in bytes.
    pub keyspace_bytes: Option<u64>,
    /// Ages count from this time at the earliest, in milliseconds.
    pub since_ms: u64,
}

impl From<LogRetention> for LogPolicy {
    fn from(own: LogRetention) -> Self {
        Self { rule: RetentionRule::Own(own), ..Self::default() }
    }
}

impl LogPolicy {
    /// An event goes only when all of these release it. The keyspace's own come first.
    pub(crate) fn bounds(self, config: &Config) -> Vec<LogBounds> {
        let node = LogBounds {
            log: LogRetention { age_ms: Some(config.change_age_ms_max), bytes: None },
            keyspace_bytes: Some(config.change_bytes_max),
            since_ms: self.filled_ms,
        };
        let own = |log| LogBounds { log, ..LogBounds::default() };
        match self.rule {
            RetentionRule::Default => vec![node],
            RetentionRule::Topic => vec![LogBounds { keyspace_bytes: None, ..node }],
            RetentionRule::Own(log) => vec![own(log)],
            RetentionRule::Extended { own: all, enforced } => {
                let age_ms = enforced.age_ms.into_iter().chain(node.log.age_ms).min();
                let since_ms = enforced.age_ms.map_or(node.since_ms, |_| 0);
                vec![
                    own(all),
                    LogBounds { log: LogRetention { age_ms, ..enforced }, since_ms, ..node },
                ]
            }
        }
    }

    /// Whether somebody has chosen its bounds.
    pub(crate) fn is_chosen(self) -> bool {
        matches!(self.rule, RetentionRule::Own(_) | RetentionRule::Extended { .. })
    }

    /// Whether it keeps more than its own bounds say.
    pub(crate) fn is_extended(self, config: &Config) -> bool {
        let RetentionRule::Extended { own, enforced } = self.rule else { return false };
        own.age_ms.xor(enforced.age_ms).is_some_and(|ms| ms < config.change_age_ms_max)
            || own.bytes.xor(enforced.bytes).is_some_and(|bytes| bytes < config.change_bytes_max)
    }
}

impl LogBounds {
    /// Events that are stamped before this millisecond are too old.
    pub(crate) fn cutoff_ms(self, now_ms: u64) -> u64 {
        let cutoff_ms = self.log.age_ms.map(|age_ms| now_ms.saturating_sub(age_ms));
        cutoff_ms
            .filter(|ms| self.since_ms < *ms && !mutation::is(Mutation::AgeIgnored))
            .unwrap_or(0)
    }
}
