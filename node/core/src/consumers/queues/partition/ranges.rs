//! [`Ranges`]: a compact set of offsets, most of which are consecutive.

use std::collections::BTreeMap;
use std::ops::Range;

/// A set of offsets, as ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges {
    /// Maps the start of each range to its exclusive end.
    ends: BTreeMap<u64, u64>,
}

impl Ranges {
    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.next_absent(offset) != offset
    }

    /// Whether the offset or one of its neighbours is in the set, so that adding it adds no range.
    pub(crate) fn touches(&self, offset: u64) -> bool {
        self.next_present(offset.saturating_sub(1))
            .is_some_and(|next| next <= offset.saturating_add(1))
    }

    /// The first offset from this one on that is not in the set.
    pub(crate) fn next_absent(&self, offset: u64) -> u64 {
        self.ends.range(..=offset).next_back().map_or(offset, |(_, end)| offset.max(*end))
    }

    /// The first offset from this one on that is in the set.
    pub(crate) fn next_present(&self, offset: u64) -> Option<u64> {
        let next_start = || self.ends.range(offset..).next().map(|(start, _)| *start);
        if self.contains(offset) { Some(offset) } else { next_start() }
    }

    pub(crate) fn into_ranges(self) -> impl Iterator<Item = Range<u64>> {
        self.ends.into_iter().map(|(start, end)| start..end)
    }

    /// The offset after the last one in the set.
    pub(crate) fn end(&self) -> u64 {
        self.ends.last_key_value().map_or(0, |(_, end)| *end)
    }

    /// How many of the offsets before `end` are in the set.
    pub(crate) fn count_before(&self, end: u64) -> u64 {
        self.ends.range(..end).map(|(start, stop)| end.min(*stop) - start).sum()
    }

    /// Adds offsets, and returns how many of them are new.
    pub(crate) fn insert(&mut self, offsets: Range<u64>) -> u64 {
        if offsets.is_empty() {
            return 0;
        }
        let Range { mut start, mut end } = offsets;
        let mut known = 0;
        while let Some((&first, &stop)) = self.ends.range(..=end).next_back()
            && start <= stop
        {
            self.ends.remove(&first);
            known += stop - first;
            start = start.min(first);
            end = end.max(stop);
        }
        self.ends.insert(start, end);
        end - start - known
    }

    pub(crate) fn remove(&mut self, offset: u64) {
        let Some((&start, &end)) = self.ends.range(..=offset).next_back() else { return };
        if offset < end {
            self.ends.remove(&start);
            self.insert(start..offset);
            self.insert(offset + 1..end);
        }
    }

    /// Removes all offsets from this one on.
    pub(crate) fn truncate(&mut self, end: u64) {
        self.ends.split_off(&end);
        if let Some(mut last) = self.ends.last_entry() {
            last.insert(end.min(*last.get()));
        }
    }

    /// Encodes each range as its distance from the previous range and its length. Those numbers are
    /// small, so they take little space.
    pub(crate) fn to_steps(&self) -> Vec<(u64, u64)> {
        let mut before = 0;
        let step = |(&start, &end): (&u64, &u64)| {
            (start - std::mem::replace(&mut before, end), end - start)
        };
        self.ends.iter().map(step).collect()
    }

    /// Reverses [`Self::to_steps`]; `None` if an offset overflows.
    pub(crate) fn from_steps(steps: &[(u64, u64)]) -> Option<Self> {
        let mut ranges = Self::default();
        let mut end = 0_u64;
        for &(distance, length) in steps {
            let start = end.checked_add(distance)?;
            end = start.checked_add(length)?;
            ranges.insert(start..end);
        }
        Some(ranges)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_set_of_offsets(changes in prop::collection::vec((0..40_u64, 0..6_u64), 0..40)) {
            let mut ranges = Ranges::default();
            let mut model = BTreeSet::new();
            for (start, length) in changes {
                if length == 0 {
                    ranges.remove(start);
                    model.remove(&start);
                } else {
                    let new = (start..start + length).filter(|offset| model.insert(*offset)).count();
                    prop_assert_eq!(ranges.insert(start..start + length), new as u64);
                }
                for offset in 0..50 {
                    prop_assert_eq!(ranges.contains(offset), model.contains(&offset));
                    prop_assert_eq!(ranges.next_present(offset), model.range(offset..).next().copied());
                    prop_assert!(!model.contains(&ranges.next_absent(offset)));
                    prop_assert_eq!(ranges.count_before(offset), model.range(..offset).count() as u64);
                }
                prop_assert_eq!(ranges.end(), model.last().map_or(0, |last| last + 1));
                prop_assert_eq!(Ranges::from_steps(&ranges.to_steps()), Some(ranges.clone()));
            }
        }
    }
}
