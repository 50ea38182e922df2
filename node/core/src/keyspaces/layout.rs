//! The [`Layout`] of a keyspace and the starts of its logs: validation, changes, and encoding.
//!
//! If a keyspace has either, which takes data format 3, these fields precede its settings:
//!
//! | field | size | meaning |
//! |---|---|---|
//! | version | 1 | 3 |
//! | flags | 1 | bit 0: a topic, bit 1: with a key index, bit 2: compacted. From data format 4 on, see [`Enforced`]: bit 3: age, bit 4: size, bit 5: deadline |
//! | separator | 1 | or 0 |
//! | partitions | 8, if bit 0 | how many it has (4), and began with (4) |
//! | lag | 8, if bit 2 | milliseconds before a record is compacted away |
//! | deadline | 8, if bit 5 | milliseconds within which it is |
//! | starts | 4, and 12 each | their number; partition (4) and offset (8), by partition |

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::Stamp;
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_wire::{KeyspaceSetting, KeyspaceSettings, Layout, LogRetention, Topic};

use super::{Enforced, Keyspace, Keyspaces, complete, is_system, settings};
use crate::error::Refusal;
use crate::fields::{Reader, Writer};
use crate::limits::{OFFSET_MAX, STARTS_MAX};

const VERSION: u8 = 3;
const TOPIC: u8 = 1;
const INDEXED: u8 = 2;
const COMPACTED: u8 = 4;
const AGE: u8 = 8;
const BYTES: u8 = 16;
const DEADLINE: u8 = 32;

/// The most that the fields of all keyspaces take, in bytes.
pub(super) const fn all_size_max(keyspaces: usize) -> usize {
    31 * keyspaces + 12 * STARTS_MAX
}

/// By partition, the offset before which its records were deleted.
pub type Starts = BTreeMap<u32, u64>;

/// A change of a layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutStep {
    /// Give a topic this many partitions.
    Grow(u32),
    /// Compact a topic, or no longer.
    Compact {
        /// See [`Topic::compaction_lag_ms`].
        lag_ms: Option<u64>,
        /// The bound of its history, unless it has one.
        history_ms: u64,
    },
    /// Set [`Enforced::compaction_lag_ms_max`].
    CompactWithin(Option<u64>),
    /// Let the log of this partition begin at this offset.
    DeleteRecords(u32, u64),
}

impl Keyspace {
    /// Whether records stay in the partitions that producers send them to.
    #[must_use]
    pub fn is_topic(&self) -> bool {
        self.layout.topic.is_some()
    }

    /// The number of partitions that may have records.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.layout.partitions(&self.settings)
    }

    /// Checks that its keys can be read.
    pub(crate) fn check_key_index(&self) -> Result<(), Refusal> {
        if self.layout.has_key_index() {
            return Ok(());
        }
        Err(Refusal::Life(format!(
            "keyspace {:?} is a topic without a key index: produce to it with a client of Kafka, and read its changes",
            self.settings.name.0
        )))
    }

    /// Checks that a client may write this key.
    pub(crate) fn check_written(&self, key: &[u8]) -> Result<(), Refusal> {
        self.check_key_index()?;
        if self.is_topic()
            && (key == KEYLESS_MARKER || key.starts_with(RecordKeys::of_keyspace(self.id).prefix()))
        {
            return Err(Refusal::OutOfBounds(
                "the key stands for a record without one, which cannot be changed",
            ));
        }
        Ok(())
    }

    /// These changes, and what follows from them: a topic's history is as long as its logs, unless
    /// it was given another length. `node_ms` is how long nodes keep their changes.
    pub(crate) fn with_history(
        &self,
        mut changes: Vec<KeyspaceSetting>,
        node_ms: u64,
    ) -> Vec<KeyspaceSetting> {
        let Ok(altered) = settings::alter(&self.settings, &changes) else { return changes };
        let [before, after] =
            [&self.settings, &altered].map(|it| history_ms(it, self.layout, node_ms));
        let is_named = changes.iter().any(|it| matches!(it, KeyspaceSetting::HistoryAgeMsMax(_)));
        if self.is_topic()
            && !is_named
            && before != after
            && self.settings.history_age_ms_max == before
        {
            changes.push(KeyspaceSetting::HistoryAgeMsMax(after));
        }
        changes
    }
}

/// How long a topic keeps replaced versions by default.
pub(crate) fn history_ms(settings: &KeyspaceSettings, layout: Layout, node_ms: u64) -> Option<u64> {
    let topic = layout.topic?;
    let is_bounded = topic.compaction_lag_ms.is_some()
        || settings.log_bytes.is_some_and(|bytes| bytes < OFFSET_MAX);
    match settings.log_retention {
        LogRetention::AgeMs(ms) => Some(ms),
        LogRetention::Forever if !is_bounded => None,
        LogRetention::Forever | LogRetention::Node => Some(node_ms),
    }
}

/// As [`complete`], for a new keyspace with a layout.
///
/// # Errors
/// A [`Refusal`] that says what is wrong with them.
pub fn complete_with(
    settings: &KeyspaceSettings,
    mut layout: Layout,
    members: usize,
) -> Result<(KeyspaceSettings, Layout), Refusal> {
    let mut settings = settings.clone();
    if let Some(topic @ Topic { partitions: 1.., .. }) = layout.topic {
        settings.partitions = topic.partitions.checked_next_power_of_two().unwrap_or(u32::MAX);
    }
    let settings = complete(&settings, members)?;
    if let Some(topic) = &mut layout.topic {
        topic.partitions =
            if topic.partitions == 0 { settings.partitions } else { topic.partitions };
        topic.first_partitions = topic.partitions;
    }
    check(&settings, layout).map(|()| (settings, layout))
}

pub(super) fn check(settings: &KeyspaceSettings, layout: Layout) -> Result<(), Refusal> {
    let Layout { separator, topic } = layout;
    let rules = [
        (
            separator.is_none_or(|it| it.is_ascii_punctuation()),
            "a key separator is one ASCII punctuation mark",
        ),
        (
            topic.is_none() || separator.is_none(),
            "a topic has no key separator: producers pick its partitions",
        ),
        (topic.is_none() || !settings.conditional_only, "a topic cannot be conditional-only"),
        (
            layout == Layout::default() || !is_system(&settings.name),
            "the cluster's own keyspaces place records by their keys",
        ),
        (layout.fits(settings), "the numbers of partitions do not fit together"),
    ];
    rules
        .into_iter()
        .find(|(holds, _)| !holds)
        .map_or(Ok(()), |(_, rule)| Err(Refusal::KeyspaceSettingsInvalid(rule)))
}

/// Describes how the existing layout differs from the requested one; `None` if they are equal.
pub(super) fn difference(stands: Layout, wanted: Layout) -> Option<String> {
    let describe = |layout: Layout| match layout {
        Layout { topic: Some(topic), .. } => format!(
            "a topic of {} partitions{}{}",
            topic.partitions,
            if topic.has_key_index { "" } else { " without a key index" },
            topic
                .compaction_lag_ms
                .map(|ms| format!(", compacted after {ms} ms"))
                .unwrap_or_default(),
        ),
        Layout { separator: Some(separator), .. } => {
            format!("placed by what precedes {:?}", char::from(separator))
        }
        Layout { .. } => "placed by whole keys".to_owned(),
    };
    let (stands, wanted) = (describe(stands), describe(wanted));
    (stands != wanted).then(|| format!("{stands}, not {wanted}"))
}

impl Keyspaces {
    /// Applies a step to a keyspace that is live.
    pub(super) fn change_layout(
        &mut self,
        known: &Keyspace,
        step: LayoutStep,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let refuse =
            |why: &str| Err(Refusal::Life(format!("keyspace {:?} {why}", known.settings.name.0)));
        let mut next = known.clone();
        match (step, &mut next.layout.topic) {
            (LayoutStep::DeleteRecords(partition, before), _) => {
                if known.partitions() <= partition || OFFSET_MAX < before {
                    return refuse("has no such partition or offset");
                }
                if known.starts.get(&partition).copied().unwrap_or(0) < before {
                    next.starts.insert(partition, before);
                }
                let all: usize = self.by_id.values().map(|it| it.starts.len()).sum();
                if STARTS_MAX <= all && known.starts.len() < next.starts.len() {
                    return refuse(
                        "cannot lose records: the cluster has 3,072 partitions with deleted records. Shorten its retention instead",
                    );
                }
            }
            (_, None) => return refuse("is no topic: it places records by their keys"),
            (LayoutStep::Grow(count), Some(topic)) => {
                if count < topic.partitions {
                    return refuse("has more partitions already");
                }
                if count != topic.partitions
                    && self.ring().is_some_and(|ring| ring.target().is_some())
                {
                    return refuse(
                        "cannot grow while the ring changes: try again once that has ended",
                    );
                }
                (topic.partitions, next.settings.partitions) = (count, count.next_power_of_two());
            }
            (LayoutStep::CompactWithin(ms), Some(_)) => next.enforced.compaction_lag_ms_max = ms,
            (LayoutStep::Compact { lag_ms, history_ms }, Some(topic)) => {
                let begins = topic.compaction_lag_ms.is_none() && lag_ms.is_some();
                topic.compaction_lag_ms = lag_ms;
                let age_ms = &mut next.settings.history_age_ms_max;
                *age_ms = age_ms.or(begins.then_some(history_ms));
            }
        }
        if next != *known {
            self.insert(Arc::new(Keyspace { changed: stamp, ..next }));
        }
        Ok(())
    }
}

/// Encodes settings with what precedes them.
pub fn encode(
    settings: &KeyspaceSettings,
    layout: Layout,
    starts: &Starts,
    enforced: Enforced,
) -> Vec<u8> {
    let mut out = Writer::default();
    if layout != Layout::default() || !starts.is_empty() || enforced != Enforced::default() {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = |it: Topic| {
            TOPIC
                | flag(it.has_key_index, INDEXED)
                | flag(it.compaction_lag_ms.is_some(), COMPACTED)
        };
        let Enforced { age, bytes, compaction_lag_ms_max: deadline_ms } = enforced;
        let enforced = flag(age, AGE) | flag(bytes, BYTES) | flag(deadline_ms.is_some(), DEADLINE);
        out.u8(VERSION)
            .u8(layout.topic.map_or(0, flags) | enforced)
            .u8(layout.separator.unwrap_or(0));
        if let Some(topic) = layout.topic {
            out.u32(topic.partitions).u32(topic.first_partitions);
        }
        for ms in
            layout.topic.and_then(|topic| topic.compaction_lag_ms).into_iter().chain(deadline_ms)
        {
            out.u64(ms);
        }
        out.list(starts.iter(), |out, (partition, offset)| _ = out.u32(*partition).u64(*offset));
    }
    [out.0, settings::encode(settings)].concat()
}

/// Decodes the settings and the layout of a keyspace, and the starts of its logs; `None` if they are
/// invalid.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<(KeyspaceSettings, Layout, Starts, Enforced)> {
    let [VERSION, flags @ 0..64, separator, rest @ ..] = bytes else {
        return Some((
            settings::decode(bytes)?,
            Layout::default(),
            Starts::new(),
            Enforced::default(),
        ));
    };
    let (mut from, mut layout) =
        (Reader(rest), Layout { separator: Some(*separator).filter(|it| *it != 0), topic: None });
    if flags & TOPIC != 0 {
        let (partitions, first_partitions) = (from.u32()?, from.u32()?);
        let compaction_lag_ms = if flags & COMPACTED == 0 { None } else { Some(from.u64()?) };
        layout.topic = Some(Topic {
            partitions,
            first_partitions,
            has_key_index: flags & INDEXED != 0,
            compaction_lag_ms,
        });
    }
    let enforced = Enforced {
        age: flags & AGE != 0,
        bytes: flags & BYTES != 0,
        compaction_lag_ms_max: if flags & DEADLINE == 0 { None } else { Some(from.u64()?) },
    };
    let starts: Starts = from.list(|from| Some((from.u32()?, from.u64()?)))?;
    let settings = settings::decode(from.0)?;
    let are_known = starts.keys().all(|partition| *partition < settings.partitions);
    (are_known && check(&settings, layout).is_ok()).then_some((settings, layout, starts, enforced))
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;
    use crate::keyspaces::{Change, LifeStep};

    fn stamp(ms: u64) -> Stamp {
        Stamp::new(HybridTime::new(ms, 0), NodeId(1))
    }

    fn create(keyspaces: &mut Keyspaces, layout: Layout) -> Result<(), Refusal> {
        let settings = KeyspaceSettings { name: "t".into(), ..KeyspaceSettings::default() };
        keyspaces.apply(&Change::Create(settings, layout, None), stamp(1), 3)
    }

    fn step(keyspaces: &mut Keyspaces, step: LayoutStep) -> Result<(), Refusal> {
        let id = keyspaces.get("t").unwrap().id;
        keyspaces.apply(
            &Change::Life { name: "t".into(), id, step: LifeStep::Layout(step) },
            stamp(2),
            3,
        )
    }

    #[test]
    fn a_topic_only_grows_and_its_logs_only_begin_later() {
        let (mut keyspaces, topic) =
            (Keyspaces::new(3), |count| Layout { separator: None, topic: Some(Topic::new(count)) });
        create(&mut keyspaces, topic(3)).unwrap();
        create(&mut keyspaces, topic(3)).unwrap();
        assert!(matches!(create(&mut keyspaces, topic(4)), Err(Refusal::KeyspaceExists { .. })));
        for refused in [
            LayoutStep::Grow(2),
            LayoutStep::DeleteRecords(3, 1),
            LayoutStep::DeleteRecords(0, u64::MAX),
        ] {
            assert!(step(&mut keyspaces, refused).is_err(), "{refused:?}");
        }
        let compact = LayoutStep::Compact { lag_ms: Some(5), history_ms: 6 };
        for taken in [
            LayoutStep::Grow(9),
            LayoutStep::DeleteRecords(8, 70),
            LayoutStep::DeleteRecords(8, 7),
            compact,
        ] {
            step(&mut keyspaces, taken).unwrap();
        }
        let known = keyspaces.get("t").unwrap();
        assert_eq!(
            (known.partitions(), known.settings.partitions, &known.starts),
            (9, 16, &[(8, 70)].into())
        );
        assert_eq!(known.settings.history_age_ms_max, Some(6));
        assert_eq!(Keyspaces::decode(&keyspaces.encode()), Some(keyspaces));
    }

    #[test]
    fn a_separator_is_punctuation_and_no_topic_has_one() {
        for (separator, topic) in [(b'a', None), (0, None), (b'#', Some(Topic::new(1)))] {
            let refused =
                create(&mut Keyspaces::new(3), Layout { separator: Some(separator), topic });
            assert!(matches!(refused, Err(Refusal::KeyspaceSettingsInvalid(_))));
        }
        let mut keyspaces = Keyspaces::new(3);
        create(&mut keyspaces, Layout { separator: Some(b'#'), topic: None }).unwrap();
        assert!(step(&mut keyspaces, LayoutStep::Grow(32)).is_err());
        assert_eq!(Keyspaces::decode(&keyspaces.encode()), Some(keyspaces));
    }
}
