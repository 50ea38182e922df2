//! [`Numbering`]: the generation numbers that belong to a coordinator's term.
//!
//! A coordinator that is cut off goes on making generations, and their members must not pass for
//! those of a successor. So no two terms share a number. Kafka's protocol has only 31 bits for it,
//! which leaves a term 256 numbers. A coordinator that has used them up needs a new term.
//!
//! The numbers come in *blocks*, which belong to 16 consecutive terms in turn. An *era* has all
//! numbers of these 16 terms. Releases 0.4 and 0.5 take the same turns, but ignore the eras.

/// How many numbers a block has.
const BLOCK: u32 = 16;
/// How many terms share an era.
const TERMS_PER_ERA: u64 = 16;
/// How many numbers an era has.
const ERA: u32 = 4096;
/// After this many eras, the numbers begin again at 1.
const ERAS: u32 = (1 << 31) / ERA;

/// The numbers of one term. The default is those of the first term.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbering {
    era: u32,
    /// The place of the term among those of its era.
    turn: u64,
}

impl Numbering {
    /// Terms count from 1.
    pub(super) fn of_term(term: u64) -> Self {
        let era = (term - 1) / TERMS_PER_ERA % u64::from(ERAS);
        let era = u32::try_from(era).expect("it is below ERAS");
        Self { era, turn: (term - 1) % TERMS_PER_ERA }
    }

    /// The number of the generation after `last`, unless the term has none left.
    pub(super) fn after(self, last: u32) -> Option<u32> {
        let (start, end) = (self.era * ERA, (self.era + 1) * ERA);
        let has_wrapped = (last / ERA).saturating_sub(self.era) > ERAS / 2;
        let least = if has_wrapped { 1 } else { last.saturating_add(1) };
        (least.max(start)..end)
            .find(|number| u64::from(number / BLOCK) % TERMS_PER_ERA == self.turn)
    }
}

/// The first term after `term` that has a number for the generation after `last`.
pub(super) fn next_term(term: u64, last: u32) -> u64 {
    let mut next = term + 1;
    while Numbering::of_term(next).after(last).is_none() {
        next += 1;
    }
    next
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::iter::successors;

    use super::*;

    fn numbers_of(term: u64) -> Vec<u32> {
        let numbering = Numbering::of_term(term);
        successors(numbering.after(0), |last| numbering.after(*last)).collect()
    }

    #[test]
    fn a_coordinator_that_is_cut_off_shares_no_generation_with_its_successors() {
        let mut all = BTreeSet::new();
        for term in 1..=100 {
            let numbers = numbers_of(term);
            assert!(numbers.len() >= 255 && numbers.is_sorted(), "term {term}");
            assert!(numbers.into_iter().all(|number| all.insert(number)), "term {term}");
        }
    }

    #[test]
    fn the_next_term_goes_on_from_any_number_even_where_the_numbers_wrap() {
        let last_term = u64::from(ERAS) * TERMS_PER_ERA;
        for term in (1..=40).chain([last_term]) {
            let last = *numbers_of(term).last().unwrap();
            assert!(last < 1 << 31);
            assert_eq!(next_term(term, last), term + 1);
        }
        assert_eq!(Numbering::of_term(last_term + 1).after((1 << 31) - 1), Some(1));
    }
}
