//! G32: once a keyspace is read-only or ordered, its logs have every earlier write, and no other
//! write from before takes effect.

use bytes::Bytes;

use super::{Facts, Guarantee, Violation};
use crate::history::Sealed;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let Some(sealed) = facts.history.sealed.as_ref().filter(|_| facts.judges("a seal", None))
    else {
        return Vec::new();
    };
    let missing = missing(sealed).map(|key| (key, "was acknowledged, but a log lacked it"));
    let late = late(sealed).map(|key| (key, "took effect after the seal"));
    let refused = sealed.refused.iter().filter(|key| sealed.stored.contains_key(*key));
    let violation = |(key, problem): (&Bytes, &str)| Violation {
        guarantee: Guarantee::Seal,
        at_us: sealed.at_us,
        what: format!("the write of {key:?} {problem}"),
        evidence: sealed.logged.iter().map(|(node, log)| format!("node {node}: {log:?}")).collect(),
    };
    let refused = refused.map(|key| (key, "was refused, but is stored"));
    missing.chain(late).chain(refused).map(violation).collect()
}

/// The acknowledged keys that were not in the logs when the seal ended.
fn missing(sealed: &Sealed) -> impl Iterator<Item = &Bytes> {
    let is_missing = |(key, at_us): &(&Bytes, &u64)| {
        let mut logs = sealed.logged.values();
        if sealed.is_read_only {
            logs.any(|log| !log.contains_key(*key))
        } else {
            // An ordered write is acknowledged before all replicas have logged it.
            **at_us <= sealed.at_us && logs.all(|log| !log.contains_key(*key))
        }
    };
    sealed.acknowledged.iter().filter(is_missing).map(|(key, _)| key)
}

/// The keys that were stored after the seal. An ordered keyspace may store newer events.
fn late(sealed: &Sealed) -> impl Iterator<Item = &Bytes> {
    let newest = sealed.logged.values().flat_map(|log| log.values()).max();
    let is_new = |key: &Bytes| sealed.logged.values().all(|log| !log.contains_key(key));
    let stored = sealed.stored.iter().filter(move |(key, _)| is_new(key));
    stored.filter(move |(_, stamp)| sealed.is_read_only || Some(*stamp) < newest).map(|it| it.0)
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId, Stamp};

    use super::*;
    use crate::history::History;

    #[test]
    fn a_sealed_keyspace_has_its_acknowledged_writes_and_gets_no_older_ones() {
        let event = |key, ms| (Bytes::from(key), Stamp::new(HybridTime::new(ms, 0), NodeId(1)));
        let passes = |is_read_only, change: &dyn Fn(&mut Sealed)| {
            let mut sealed = Sealed {
                is_read_only,
                at_us: 10,
                acknowledged: [("a".into(), 5)].into(),
                refused: ["b".into()].into(),
                logged: [(NodeId(1), [event("a", 5)].into())].into(),
                stored: [event("a", 5)].into(),
            };
            change(&mut sealed);
            check(&Facts::new(&History { sealed: Some(sealed), ..History::default() })).is_empty()
        };
        for is_read_only in [true, false] {
            assert!(passes(is_read_only, &|_| {}));
            assert!(!passes(is_read_only, &|it| _ = it.acknowledged.insert("c".into(), 6)));
            assert!(!passes(is_read_only, &|it| it.stored.extend([event("b", 6)])));
            assert!(!passes(is_read_only, &|it| it.stored.extend([event("c", 4)])));
            assert_eq!(
                passes(is_read_only, &|it| it.stored.extend([event("c", 6)])),
                !is_read_only
            );
        }
    }
}
