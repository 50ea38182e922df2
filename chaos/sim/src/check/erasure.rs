//! G25: an erased value is in no answer, and after a purge on no disk. Every other value stays.
//!
//! Not judged:
//!
//! - Values that replicas may have lost, or whose erasures they may have lost (G1).
//! - Reads at ONE and logs during a run, unless the erasure ended before the first fault (G25: a node
//!   "that is cut off or frozen during an erasure still serves the erased values").

use super::evidence::seconds;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Erasing, KeyRequest, Look};

/// What has become of an acknowledged put.
struct Fate<'a> {
    /// Its index, by which looks name its value.
    index: usize,
    put: &'a KeyRequest,
    /// When the first erasure succeeded that began after the put.
    erased_us: Option<u64>,
    /// When the first erasure began that may cover the put. One that failed may have happened, and
    /// one that overlaps the put may come after it.
    doubted_us: Option<u64>,
    lost: Option<Excuse>,
}

impl<'a> Fate<'a> {
    fn of(facts: &Facts<'_>, index: usize, put: &'a KeyRequest) -> Self {
        let erasures = facts.history.erasing.erasures.iter().filter(|it| it.key == put.key);
        let later = erasures.clone().filter(|it| it.is_acked && put.to_us <= it.from_us);
        let possible = erasures.filter(|it| put.from_us < it.to_us);
        Self {
            index,
            put,
            erased_us: later.map(|it| it.to_us).min(),
            doubted_us: possible.map(|it| it.from_us).min(),
            lost: Excuse::Lost.when(facts.may_have_lost(put.key.0, put.from_us, put.to_us)),
        }
    }

    /// What is wrong about this put's value in a look.
    fn wrong(&self, facts: &Facts<'_>, look: &Look) -> Option<&'static str> {
        (self.put.to_us <= look.from_us).then_some(())?;
        let is_seen = look.values.contains(&self.index);
        if let Some(erased_us) = self.erased_us.filter(|at_us| *at_us <= look.from_us) {
            let may_be_missed =
                look.may_be_stale && facts.history.erasing.calm_until_us <= erased_us;
            let excuse = self.lost.or(Excuse::NotPromised.when(may_be_missed));
            return (facts.judges("erased values", excuse) && is_seen).then_some("have the erased");
        }
        let must_stay = look.is_whole
            && look.only_keys.as_ref().is_none_or(|keys| keys.contains(&self.put.key))
            && self.doubted_us.is_none_or(|at_us| look.from_us < at_us);
        (must_stay && facts.judges("other values", self.lost) && !is_seen).then_some("lack the")
    }
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let Erasing { puts, looks, unpurged, .. } = &facts.history.erasing;
    let acked = puts.iter().enumerate().filter(|(_, put)| put.is_acked);
    let fates: Vec<Fate<'_>> = acked.map(|(index, put)| Fate::of(facts, index, put)).collect();
    let violation =
        |at_us, what, evidence| Violation { guarantee: Guarantee::Erasure, at_us, what, evidence };
    let judge = |look: &Look| {
        let (put, verb) = fates.iter().find_map(|it| Some((it.put, it.wrong(facts, look)?)))?;
        let what = format!(
            "the {} of node {} {verb} value of {:?} from {}",
            look.place,
            look.node,
            put.key,
            seconds(put.from_us)
        );
        Some(violation(look.from_us, what, facts.incidents(&[look.node], look.from_us)))
    };
    let stuck = unpurged.iter().map(|said| {
        violation(
            facts.history.ended_us,
            "a hurried purge does not end".to_owned(),
            vec![said.clone()],
        )
    });
    looks.iter().filter_map(judge).chain(stuck).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;

    /// Key `a` is put at 10 and 30, and erased at 20. Key `b` is put at 10.
    fn passes(look: Look, calm_until_us: u64) -> bool {
        let request = |key: &str, from_us| KeyRequest {
            key: ("k", key.to_owned()),
            from_us,
            to_us: from_us + 1,
            is_acked: true,
        };
        let erasing = Erasing {
            puts: vec![request("a", 10), request("b", 10), request("a", 30)],
            erasures: vec![request("a", 20)],
            looks: vec![look],
            calm_until_us,
            ..Erasing::default()
        };
        check(&Facts::new(&History { erasing, ..History::default() })).is_empty()
    }

    fn whole(values: &[usize]) -> Look {
        let values = values.iter().copied().collect();
        Look { from_us: 40, place: "logs", is_whole: true, values, ..Look::default() }
    }

    #[test]
    fn exactly_the_earlier_values_of_the_key_are_gone() {
        assert!(passes(whole(&[1, 2]), 0));
        assert!(!passes(whole(&[0, 1, 2]), 0));
        assert!(!passes(whole(&[1]), 0) && !passes(whole(&[2]), 0));
        let of_a = |look: Look| Look { only_keys: Some([("k", "a".to_owned())].into()), ..look };
        assert!(passes(of_a(whole(&[2])), 0) && !passes(of_a(whole(&[])), 0));
    }

    #[test]
    fn a_single_replica_is_excused_only_if_a_fault_began_before_the_erasure_ended() {
        let stale = || Look { may_be_stale: true, ..whole(&[0, 1, 2]) };
        assert!(passes(stale(), 15));
        assert!(!passes(stale(), 25));
    }
}
