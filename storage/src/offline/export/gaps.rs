//! [`Gaps`]: the damage found in one replica, and which events it may have cost.
//!
//! Invariant: a gap is never narrower than the loss. If there are too many to list, they cover
//! everything.

use std::ops::RangeInclusive;

use crate::Error;
use crate::error::reason;
use crate::offline::{Damage, FINDINGS_MAX};

/// What damage has cost.
pub(super) enum Cost {
    Nothing,
    /// Named values, such as the keyspaces.
    Names,
    Hints,
    /// Events with internal keys between these, inclusive.
    Between(Vec<u8>, Vec<u8>),
    /// Any events.
    Events,
    /// Any record of the write-ahead log.
    Anything,
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Gaps {
    /// At most [`FINDINGS_MAX`] places.
    pub damage: Vec<Damage>,
    /// Number of places beyond those.
    pub damage_more: u64,
    /// Whether named values may be missing or outdated.
    pub names: bool,
    /// Whether undelivered hints may be missing.
    pub hints: bool,
    everywhere: bool,
    keys: Vec<RangeInclusive<Vec<u8>>>,
}

impl Gaps {
    /// The partitions in which the replica's own events may be missing.
    pub fn partitions(&self) -> impl Iterator<Item = RangeInclusive<u32>> {
        let partition = |key: &Vec<u8>| key.first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
        let some =
            self.keys.iter().map(move |keys| partition(keys.start())..=partition(keys.end()));
        self.everywhere.then_some(0..=u32::MAX).into_iter().chain(some)
    }

    /// Whether the event with this internal key may be missing.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let is_within = |it: &RangeInclusive<Vec<u8>>| **it.start() <= *key && *key <= **it.end();
        self.everywhere || self.keys.iter().any(is_within)
    }

    pub(super) fn add(&mut self, file: &str, offset: u64, what: impl Into<String>, cost: Cost) {
        let consequence = match cost {
            Cost::Nothing => "no events are affected",
            Cost::Names => "its list of keyspaces may be incomplete",
            Cost::Hints => "writes that it held for other nodes are unreadable",
            Cost::Between(..) | Cost::Events | Cost::Anything => "events may be unreadable there",
        };
        if self.damage.len() < FINDINGS_MAX {
            let (file, what, consequence) = (file.to_owned(), what.into(), consequence.to_owned());
            self.damage.push(Damage { file, offset, what, consequence });
        } else {
            self.damage_more += 1;
        }
        self.widen(cost);
    }

    /// Records a file that could not be read.
    ///
    /// # Errors
    /// [`Error::NewerFormat`], which is no damage.
    pub(super) fn add_error(&mut self, file: &str, error: Error, cost: Cost) -> Result<(), Error> {
        let offset = match error {
            Error::NewerFormat { .. } => return Err(error),
            Error::Corrupt { offset, .. } => offset,
            _ => 0,
        };
        self.add(file, offset, reason(&error), cost);
        Ok(())
    }

    fn widen(&mut self, cost: Cost) {
        match cost {
            Cost::Nothing => {}
            Cost::Names => self.names = true,
            Cost::Hints => self.hints = true,
            Cost::Between(from, to) if self.keys.len() < FINDINGS_MAX => self.keys.push(from..=to),
            Cost::Between(..) | Cost::Events => self.everywhere = true,
            Cost::Anything => (self.everywhere, self.names, self.hints) = (true, true, true),
        }
    }
}
