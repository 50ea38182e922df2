//! G25: an erased value is in no answer, and after a purge on no disk. Every other value stays.

use super::evidence::seconds;
use super::{Facts, Guarantee, Violation};
use crate::history::{Erasing, KeyRequest, Look};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let Erasing { puts, looks, unpurged, .. } = &facts.history.erasing;
    let violation =
        |at_us, what, evidence| Violation { guarantee: Guarantee::Erasure, at_us, what, evidence };
    let judge = |look: &Look| {
        let (put, verb) = puts
            .iter()
            .enumerate()
            .find_map(|(index, put)| Some((put, wrong(facts, look, index, put)?)))?;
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

fn wrong(facts: &Facts<'_>, look: &Look, index: usize, put: &KeyRequest) -> Option<&'static str> {
    (put.is_acked && put.to_us <= look.from_us).then_some(())?;
    let mut erasures = facts.history.erasing.erasures.iter().filter(|it| it.key == put.key);
    if erasures.clone().any(|it| it.is_acked && put.to_us <= it.from_us && it.to_us <= look.from_us)
    {
        return (facts.judges("erased values", None) && look.values.contains(&index))
            .then_some("have the erased");
    }
    // An erasure that failed may have happened, and one that overlaps a put may come after it.
    let must_stay =
        look.is_whole && !erasures.any(|it| put.from_us < it.to_us && it.from_us <= look.from_us);
    (must_stay && facts.judges("other values", None) && !look.values.contains(&index))
        .then_some("lack the")
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::*;
    use crate::history::History;

    #[test]
    fn exactly_the_earlier_values_of_the_key_are_gone() {
        let request = |key: &str, from_us| KeyRequest {
            key: ("k", key.to_owned()),
            from_us,
            to_us: from_us + 1,
            is_acked: true,
        };
        let passes = |values: &[usize]| {
            let look = Look {
                from_us: 40,
                node: NodeId(1),
                place: "logs",
                is_whole: true,
                values: values.iter().copied().collect(),
            };
            let puts = vec![request("a", 10), request("b", 10), request("a", 30)];
            let erasing = Erasing {
                puts,
                erasures: vec![request("a", 20)],
                looks: vec![look],
                unpurged: None,
            };
            check(&Facts::new(&History { erasing, ..History::default() })).is_empty()
        };
        assert!(passes(&[1, 2]));
        assert!(!passes(&[0, 1, 2]) && !passes(&[1]) && !passes(&[2]));
    }
}
