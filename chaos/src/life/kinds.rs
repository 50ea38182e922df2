//! [`Kind`]: the keyspaces of a life, with their first settings and their traffic.

use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use starling_client::{KeyspaceDefinition, KeyspaceSettings};

use super::retention::Retention;
use super::settings::name;

/// A keyspace. Topics are written by Kafka's protocol, the others through the library. In `payments`,
/// `profiles` and `brief`, the library also writes keys that the producer has placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Quiet, with small values and default settings.
    Orders,
    /// Busy, with small values and default settings.
    Metrics,
    /// Busy, with large values and one version of each.
    Photos,
    /// Busy, with large values and a log that is kept forever.
    Ledger,
    /// Quiet, with appends of several events.
    Streams,
    /// Quiet, with values that expire.
    Sessions,
    /// A quiet topic with a key index.
    Payments,
    /// A quiet topic without a key index.
    Audit,
    /// A busy topic without a key index.
    Clicks,
    /// A busy topic that is compacted.
    Profiles,
    /// A quiet topic that keeps a few seconds. With it, `alter` also sets short retentions.
    Brief,
    /// A busy topic that keeps 128 KiB of each partition.
    Capped,
    /// A quiet topic with records without keys, which is trimmed.
    Scratch,
    /// Busy, with JSON values that updates change, and an index.
    Stock,
    /// Quiet, with one version of each value, and a log that is compacted after a few seconds.
    Prices,
    /// Quiet, with a schema that gains fields, and with writes that it must refuse.
    Invoices,
}

impl Kind {
    pub(super) fn definition(self) -> KeyspaceDefinition {
        // The age of a compacted log only says when a replaced event goes.
        let retention = if self == Self::Prices { Retention::BRIEF } else { self.retention() };
        let (log_retention, log_bytes) = retention.settings();
        let plain = KeyspaceDefinition::new(KeyspaceSettings {
            name: name(&self).into(),
            partitions: if matches!(self, Self::Orders | Self::Audit) { 4 } else { 2 },
            history_versions_max: matches!(self, Self::Photos | Self::Prices).then_some(1),
            log_retention,
            log_bytes,
            ..KeyspaceSettings::default()
        });
        match self {
            Self::Orders
            | Self::Metrics
            | Self::Photos
            | Self::Ledger
            | Self::Streams
            | Self::Stock
            | Self::Invoices => plain,
            Self::Sessions => plain.with_ttl(self.ttl_ms().map(Duration::from_millis)),
            Self::Prices => plain.with_compacted_log(),
            Self::Payments | Self::Brief | Self::Scratch => plain.topic(),
            Self::Audit | Self::Clicks | Self::Capped => plain.without_key_index(),
            Self::Profiles => {
                let topic = plain.topic();
                let mut layout = topic.layout();
                layout.topic.as_mut().expect("it is a topic").compaction_lag_ms = Some(0);
                KeyspaceDefinition::with_layout(topic.settings().clone(), layout)
            }
        }
    }

    pub(super) fn retention(self) -> Retention {
        match self {
            Self::Ledger => Retention::Forever,
            Self::Profiles | Self::Prices => Retention::Compacted,
            Self::Brief => Retention::BRIEF,
            Self::Capped => Retention::CAPPED,
            _ => Retention::Default,
        }
    }

    pub(super) fn ttl_ms(self) -> Option<u64> {
        (self == Self::Sessions).then_some(5_000)
    }

    /// Its share of a flood; 0 if it is quiet.
    pub(super) fn share(self) -> usize {
        match self {
            Self::Profiles | Self::Capped | Self::Stock => 1,
            Self::Metrics | Self::Photos | Self::Ledger | Self::Clicks => 2,
            _ => 0,
        }
    }

    /// The sizes of its values in a flood.
    pub(super) fn flood_sizes(self) -> Range<usize> {
        if matches!(self, Self::Photos | Self::Ledger) { 20_000..120_000 } else { 100..6_000 }
    }
}
