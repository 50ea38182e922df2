//! G27: a consumer that applies every event that it gets ends with what a scan shows, in whatever
//! order it reads the partitions. So the last event of a key in each partition must agree with the scan.
//!
//! Not judged:
//!
//! - Keyspaces of which a log may have been lost (G7).
//! - Topics whose replicas may have lost a record (G1). A write may then not find its key's partition.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::evidence::seconds;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::Sink;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    facts.history.sinks.iter().filter_map(|sink| difference(facts, sink)).collect()
}

fn difference(facts: &Facts<'_>, sink: &Sink) -> Option<Violation> {
    let table = sink.table.as_ref()?;
    let keyspace = sink.keyspace;
    let keys: BTreeSet<&Bytes> = table.keys().chain(sink.last.keys()).collect();
    let is_log_lost = facts.logs_of(keyspace).into_iter().any(|id| facts.lost_us(id).is_some());
    let may_be_misplaced = facts.history.is_topic(keyspace) && facts.may_have_lost(keyspace, 0, 0);
    let excuse = Excuse::LogLost.when(is_log_lost).or(Excuse::Lost.when(may_be_misplaced));
    facts.count("keys of sinks", excuse, keys.len());
    excuse.is_none().then_some(())?;
    let is_different = |key: &&Bytes| match sink.last.get(*key) {
        Some(last) => last.values().any(|value| value.as_ref() != table.get(*key)),
        None => true,
    };
    let key = keys.into_iter().find(is_different)?;
    Some(Violation {
        guarantee: Guarantee::Sink,
        at_us: facts.history.ended_us,
        what: format!(
            "a consumer of {keyspace} since {} does not end with what a scan shows of {}",
            seconds(sink.from_us),
            key.escape_ascii()
        ),
        evidence: vec![
            format!("its last values by partition are {:?}", sink.last.get(key)),
            format!("the scan shows {:?}", table.get(key)),
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;

    /// `last` has the value of a key's last event in each partition.
    fn passes(last: &[Option<&'static str>], shown: Option<&'static str>) -> bool {
        let key = Bytes::from("k");
        let mut sink = Sink { keyspace: "t", ..Sink::default() };
        for (partition, value) in (0..).zip(last) {
            sink.last.entry(key.clone()).or_default().insert(partition, value.map(Bytes::from));
        }
        sink.table = Some(shown.map(|value| (key, Bytes::from(value))).into_iter().collect());
        check(&Facts::new(&History { sinks: vec![sink], ..History::default() })).is_empty()
    }

    #[test]
    fn the_last_event_in_each_partition_is_what_a_scan_shows() {
        assert!(passes(&[Some("v")], Some("v")));
        assert!(passes(&[None, None], None));
        assert!(!passes(&[Some("old")], Some("v")));
        assert!(!passes(&[Some("erased")], None));
        assert!(!passes(&[], Some("v")));
        assert!(!passes(&[Some("v"), None], Some("v")));
    }
}
