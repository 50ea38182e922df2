//! G24: a query returns no row that does not match or is outdated, misses no row that matches throughout,
//! and returns a row once unless it is rewritten meanwhile. In a healed cluster, every query ends.
//!
//! A key's *candidates* are the writes that may be its newest one at some time during a query.
//!
//! Not judged:
//!
//! - Anything except that returned rows match, if replicas may have lost the keyspace or an index
//!   (G1, G7).
//! - Whether a range query finds a row that was rewritten by a write that may be `late`, or while
//!   retention may have removed the changes of that time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;

use super::evidence::seconds;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Incident, IncidentKind, IndexedWrite, Indexing, RecordedQuery, WriteOutcome};

/// Judges one query. Writes are named by their numbers in the history.
struct Judge<'a, 'b> {
    facts: &'a Facts<'b>,
    indexing: &'a Indexing,
    query: &'a RecordedQuery,
    lost: Option<Excuse>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let indexing = &facts.history.indexing;
    let is_lost = indexing.keyspaces.iter().any(|name| facts.may_have_lost(name, 0, 0));
    let lost = Excuse::Lost.when(is_lost);
    let mut writes_by_key = BTreeMap::<&Bytes, Vec<usize>>::new();
    for (number, write) in indexing.writes.iter().enumerate() {
        writes_by_key.entry(&write.key).or_default().push(number);
    }
    let mut violations = Vec::new();
    for query in &indexing.queries {
        let judge = Judge { facts, indexing, query, lost };
        for writes in writes_by_key.values() {
            violations.extend(judge.key(writes));
        }
        violations.extend(judge.final_rows());
    }
    violations.extend(unfinished(facts, lost));
    violations
}

/// Reports a healed cluster in which an index was not built, or a query did not end.
fn unfinished(facts: &Facts<'_>, lost: Option<Excuse>) -> Option<Violation> {
    let indexing = &facts.history.indexing;
    let excuse = Excuse::Unhealed.when(facts.history.healed_at_us.is_none()).or(lost);
    if indexing.writes.is_empty() || !facts.judges("queries that end", excuse) {
        return None;
    }
    let what = match indexing.queries.iter().find(|query| query.to_us.is_none()) {
        Some(query) => format!("{} did not end", describe_query(query)),
        None if indexing.queries.iter().any(|query| query.is_final) => return None,
        None => "the healed cluster could not be scanned, or an index was never created".to_owned(),
    };
    let at_us = facts.history.ended_us;
    Some(Violation { guarantee: Guarantee::Index, at_us, what, evidence: Vec::new() })
}

fn describe_query(query: &RecordedQuery) -> String {
    format!(
        "a query of index {} for {:?} from {}",
        query.index,
        query.range,
        seconds(query.from_us)
    )
}

/// The stamp of a write that every query after `before_us` must reflect.
fn settled_stamp(write: &IndexedWrite, before_us: u64) -> Option<Stamp> {
    match write.outcome {
        WriteOutcome::Acked { at_us, stamp, is_on_time: true } if at_us < before_us => Some(stamp),
        _ => None,
    }
}

impl Judge<'_, '_> {
    fn write(&self, number: usize) -> &IndexedWrite {
        &self.indexing.writes[number]
    }

    /// Judges what the query has returned of one key, which has these writes.
    fn key(&self, writes: &[usize]) -> Option<Violation> {
        let rows: Vec<usize> =
            self.query.rows.iter().copied().filter(|row| writes.contains(row)).collect();
        let stamps =
            writes.iter().filter_map(|it| settled_stamp(self.write(*it), self.query.from_us));
        let settled = stamps.max();
        let is_candidate = |number: &usize| self.is_candidate(self.write(*number), settled);
        let candidates: Vec<usize> = writes.iter().copied().filter(is_candidate).collect();
        let violation = |what: &str| Some(self.violation(what, writes[0], &rows, &candidates));
        for row in &rows {
            if self.facts.judges("returned rows", None) && !self.query.matches(self.write(*row)) {
                return violation("returned a row that does not match");
            }
            if self.facts.judges("ages of rows", self.lost) && !candidates.contains(row) {
                return violation("returned an outdated value");
            }
        }
        let matches_throughout =
            settled.is_some() && candidates.iter().all(|it| self.query.matches(self.write(*it)));
        if !matches_throughout || self.query.to_us.is_none() {
            return None;
        }
        if candidates.len() > 1 {
            let is_judged = self.facts.judges("rewritten rows", self.excuse_for_move(&candidates));
            return violation("missed a row that was rewritten")
                .filter(|_| is_judged && rows.is_empty());
        }
        match rows.len() {
            _ if !self.facts.judges("unchanged rows", self.lost) => None,
            0 => violation("missed a row"),
            1 => None,
            _ => violation("returned an unchanged row more than once"),
        }
    }

    /// `settled` is the stamp of the key's newest write that was settled when the query began.
    fn is_candidate(&self, write: &IndexedWrite, settled: Option<Stamp>) -> bool {
        let has_begun = self.query.to_us.is_none_or(|to_us| write.from_us <= to_us);
        has_begun
            && match write.outcome {
                WriteOutcome::Unknown => true,
                WriteOutcome::Refused => false,
                WriteOutcome::Acked { stamp, .. } => settled <= Some(stamp),
            }
    }

    /// Why the query may miss a row that these writes have moved within its range.
    fn excuse_for_move(&self, candidates: &[usize]) -> Option<Excuse> {
        let is_range = self.query.range.start() != self.query.range.end();
        let may_be_late =
            candidates.iter().any(|it| settled_stamp(self.write(*it), u64::MAX).is_none());
        self.lost
            .or(Excuse::NotPromised.when(is_range && may_be_late))
            .or(Excuse::Expired.when(is_range && self.may_outlast_log()))
    }

    /// Whether retention may have removed a change that was made during the query.
    fn may_outlast_log(&self) -> bool {
        let Some(age_ms) = self.indexing.log_age_ms else { return false };
        let took_us = self.query.to_us.map_or(u64::MAX, |to_us| to_us - self.query.from_us);
        // A wrong clock can make a change seem older than it is.
        let is_of_clock = |incident: &Incident| matches!(incident.what, IncidentKind::Clock { .. });
        took_us >= age_ms * 1000 || self.facts.history.incidents.iter().any(is_of_clock)
    }

    /// Once nothing is written any more, a query has exactly the matching values of a scan.
    fn final_rows(&self) -> Option<Violation> {
        let values = self.indexing.final_values.as_ref().filter(|_| self.query.is_final)?;
        self.query.to_us.filter(|_| self.facts.judges("final queries", self.lost))?;
        let matching = values.iter().copied().filter(|it| self.query.matches(self.write(*it)));
        let expected: BTreeSet<usize> = matching.collect();
        let returned: BTreeSet<usize> = self.query.rows.iter().copied().collect();
        let wrong = *expected.symmetric_difference(&returned).next()?;
        let listed =
            |set: &BTreeSet<usize>| set.get(&wrong).copied().into_iter().collect::<Vec<_>>();
        Some(self.violation("differs from a scan", wrong, &listed(&returned), &listed(&expected)))
    }

    /// `of_key` is any write of the key.
    fn violation(
        &self,
        what: &str,
        of_key: usize,
        rows: &[usize],
        candidates: &[usize],
    ) -> Violation {
        let line = |role: &str, number: usize| {
            let IndexedWrite { fields, from_us, outcome, .. } = self.write(number);
            let field = &fields[self.query.index];
            format!("{role} write {number} of {field:?} from {}: {outcome:?}", seconds(*from_us))
        };
        let returned = rows.iter().map(|row| line("returned", *row));
        let key = String::from_utf8_lossy(&self.write(of_key).key);
        Violation {
            guarantee: Guarantee::Index,
            at_us: self.query.to_us.unwrap_or(self.query.from_us),
            what: format!("{} {what}: {key}", describe_query(self.query)),
            evidence: returned.chain(candidates.iter().map(|it| line("possible:", *it))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;

    /// Writes of one key, each with its number and the time at which it is sent. All are on time.
    fn history(writes: &[(u32, u64)], rows: &[usize]) -> Builder {
        let write = |&(number, from_us): &(u32, u64)| IndexedWrite {
            key: "k".into(),
            fields: [vec![number], Vec::new()],
            from_us,
            outcome: WriteOutcome::Acked {
                at_us: from_us + 5,
                stamp: stamp(from_us, 1),
                is_on_time: true,
            },
        };
        let query = RecordedQuery {
            index: 0,
            range: 1..=5,
            from_us: 100,
            to_us: Some(200),
            rows: rows.to_vec(),
            is_final: true,
        };
        let mut builder = Builder::new();
        builder.history.indexing = Indexing {
            keyspaces: vec![KEYSPACE.to_owned()],
            writes: writes.iter().map(write).collect(),
            queries: vec![query],
            ..Indexing::default()
        };
        builder
    }

    #[test]
    fn a_row_that_matches_throughout_is_returned_once() {
        history(&[(3, 10)], &[0]).passes(check);
        history(&[(3, 10)], &[]).fails(check, Guarantee::Index, "missed a row");
        history(&[(3, 10)], &[0, 0]).fails(check, Guarantee::Index, "more than once");
    }

    #[test]
    fn a_returned_row_matches_and_is_current() {
        history(&[(9, 10)], &[0]).fails(check, Guarantee::Index, "does not match");
        history(&[(3, 10), (4, 20)], &[0]).fails(check, Guarantee::Index, "outdated");
    }

    #[test]
    fn a_rewritten_row_may_be_returned_twice_and_is_missed_only_if_it_leaves_the_range() {
        history(&[(3, 10), (2, 150)], &[0, 1]).passes(check);
        history(&[(3, 10), (9, 150)], &[]).passes(check);
        let mut moved = history(&[(3, 10), (2, 150)], &[]);
        moved.fails(check, Guarantee::Index, "was rewritten");
        moved.history.indexing.writes[1].outcome = WriteOutcome::Unknown;
        moved.passes(check);
    }

    #[test]
    fn a_short_log_excuses_only_a_query_that_outlasts_it() {
        let mut moved = history(&[(3, 10), (2, 150)], &[]);
        moved.history.indexing.log_age_ms = Some(1);
        moved.fails(check, Guarantee::Index, "was rewritten");
        moved.history.indexing.queries[0].to_us = Some(1100);
        moved.passes(check);
    }

    #[test]
    fn a_query_of_the_healed_cluster_ends_and_equals_a_scan() {
        let mut builder = history(&[(3, 10)], &[]);
        builder.history.indexing.writes[0].outcome = WriteOutcome::Unknown;
        builder.passes(check);
        builder.history.indexing.final_values = Some([0].into());
        builder.fails(check, Guarantee::Index, "differs from a scan");
        builder.history.indexing.queries[0].to_us = None;
        builder.fails(check, Guarantee::Index, "did not end");
    }
}
