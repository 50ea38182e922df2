//! G19 for appends of several keys: a transfer is in its log whole, once and where its answer said,
//! or not at all. The balances of a bank add up to 0 in every scan and range, so none shows a part of
//! one, and no transfer has happened over another version than it expected.
//!
//! Not judged:
//!
//! - Banks whose log may have been lost (G7), and offsets that no replica serves any more (G8).
//! - Whether a transfer is there once if a change log no longer has its beginning (G11).
//! - Reads at ONE once a change log has lost its beginning: a replica that has had a gap in its log
//!   may show a part until it has compared.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Event, LogId, Marks, RequestId, sibling};

use super::evidence::{attempts, seconds};
use super::local_log::RECOGNIZED_MS;
use super::logs::Log;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::accounts::{balance, bank_of};
use crate::history::{Attempt, Ledger, Outcome, Seen, Statement, Transfer};

/// A ledger, and the logs of all keyspaces.
struct Audit<'a> {
    facts: &'a Facts<'a>,
    ledger: &'a Ledger,
    logs: &'a BTreeMap<LogId, Log<'a>>,
}

pub(super) fn check(facts: &Facts<'_>, logs: &BTreeMap<LogId, Log<'_>>) -> Vec<Violation> {
    let Some(ledger) = &facts.history.ledger else { return Vec::new() };
    let audit = Audit { facts, ledger, logs };
    let mut places: BTreeMap<RequestId, Vec<(u64, Stamp)>> = BTreeMap::new();
    let own = logs.iter().filter(|(id, _)| facts.name(id.keyspace) == ledger.keyspace);
    for logged in own.flat_map(|(_, log)| log.iter()) {
        let Event { request, stamp, .. } = logged.change.event;
        places.entry(request).or_default().push((logged.offset, stamp));
    }
    let transfers = ledger.transfers.iter().find_map(|transfer| {
        let what =
            audit.misplaced(transfer, places.get(&transfer.request).map_or(&[], Vec::as_slice))?;
        let keys: Vec<_> = transfer.postings.iter().map(|it| &it.key).collect();
        let evidence =
            vec![format!("{:?} to {keys:?}: {}", transfer.request, attempts(&transfer.attempts))];
        Some(audit.violation(keys[0], facts.history.ended_us, what, evidence))
    });
    transfers
        .into_iter()
        .chain(ledger.statements.iter().find_map(|it| audit.unbalanced(it)))
        .collect()
}

impl Audit<'_> {
    fn log_of(&self, key: &[u8]) -> LogId {
        let keyspace = &self.facts.history.keyspaces[&self.ledger.keyspace];
        LogId { keyspace: keyspace.id, partition: keyspace.partitioning.ring_partition_of(key) }
    }

    fn violation(
        &self,
        key: &[u8],
        at_us: u64,
        what: String,
        mut evidence: Vec<String>,
    ) -> Violation {
        for (node, replica) in &self.facts.history.replicas {
            if let Some(slice) = replica.logs.get(&self.log_of(key)) {
                let (first, served, end) = (slice.first, slice.events.len(), slice.end.next);
                evidence.push(format!("node {node} serves {served} events from {first} of {end}"));
            }
        }
        evidence.extend(self.facts.incidents(&self.facts.all_homes(self.log_of(key)), at_us));
        Violation { guarantee: Guarantee::Append, at_us, what, evidence }
    }

    /// What is wrong with a transfer whose first event is at these offsets, with these stamps.
    fn misplaced(&self, transfer: &Transfer, places: &[(u64, Stamp)]) -> Option<String> {
        let (facts, id) = (self.facts, self.log_of(&transfer.postings[0].key));
        facts
            .judges("transfers", Excuse::LogLost.when(facts.lost_us(id).is_some()))
            .then_some(())?;
        let (log, is_trimmed) = (self.logs.get(&id), facts.has_trimmed_home(id, u64::MAX));
        let is_whole = |&(first, stamp): &(u64, Stamp)| {
            transfer.postings.iter().zip(0_u32..).all(|(posting, at)| {
                let logged = log.and_then(|log| log.events.get(&(first + u64::from(at))));
                logged.is_some_and(|(_, it)| {
                    let (event, balance) =
                        (&it.change.event, posting.balance.clone().unwrap_or_default());
                    (it.marks, event.stamp) == (Marks::NONE, sibling(stamp, i64::from(at)))
                        && (&event.key, &event.payload) == (&posting.key, &balance)
                })
            })
        };
        let is_untrue = |attempt: &Attempt| {
            let Outcome::Placed { stamp, offset } = attempt.outcome else { return false };
            let is_served = |offset| {
                log.is_some_and(|log| log.events.contains_key(&offset) || log.next <= offset)
            };
            let is_expired = facts.may_expire(id, facts.history.wall_ms, facts.history.ended_us)
                && !offset.is_some_and(is_served);
            facts.judges("answers to transfers", Excuse::Expired.when(is_expired))
                && !offset.is_some_and(|offset| places.contains(&(offset, stamp)))
        };
        let is_soon = |pair: &[(u64, Stamp)]| {
            pair[0].1.time.physical_ms().abs_diff(pair[1].1.time.physical_ms()) <= RECOGNIZED_MS
        };
        let why = if !places.is_empty() && !transfer.attempts.iter().any(Attempt::may_have_happened)
        {
            "was refused"
        } else if !places.iter().all(is_whole) {
            "lacks the rest of its events there"
        } else if !is_trimmed && places.windows(2).any(is_soon) {
            "has happened twice"
        } else if transfer.attempts.iter().any(is_untrue) {
            "was told another place"
        } else {
            return None;
        };
        Some(format!("a transfer is at {places:?} in {}, and {why}", facts.log_name(id)))
    }

    /// A bank whose balances do not add up in a read.
    fn unbalanced(&self, statement: &Statement) -> Option<Violation> {
        let mut banks: BTreeMap<Bytes, Vec<&(Bytes, Seen)>> = BTreeMap::new();
        for row in &statement.rows {
            banks.entry(bank_of(&row.0)).or_default().push(row);
        }
        banks.into_iter().find_map(|(bank, rows)| {
            let (facts, id, at_us) = (self.facts, self.log_of(&bank), statement.during_us.end);
            let may_have_gap =
                !statement.is_quorum && facts.may_expire(id, facts.history.wall_ms, at_us);
            let stages = facts.placement.stages(&self.ledger.keyspace, id.partition);
            let is_lost = facts.losses.of_stages(stages).iter().any(|it| *it.start() <= at_us);
            let excuse = Excuse::LogLost.when(is_lost).or(Excuse::NotPromised.when(may_have_gap));
            let sum: Option<i64> = rows.iter().map(|(_, seen)| balance(seen)).sum();
            (facts.judges("banks in reads", excuse) && sum != Some(0)).then(|| {
                let what = format!(
                    "a read shows a part of a transfer: the balances of {} add up to {sum:?}",
                    bank.escape_ascii()
                );
                let asked = format!(
                    "from {} to {}: {}",
                    seconds(statement.during_us.start),
                    seconds(at_us),
                    statement.asked
                );
                let rows =
                    rows.iter().map(|(key, seen)| format!("{}: {seen:?}", key.escape_ascii()));
                self.violation(&bank, at_us, what, [asked].into_iter().chain(rows).collect())
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::logs::served;
    use super::*;
    use crate::history::History;
    use crate::trials::TRIALS;

    /// What is found once a run with one transfer has been changed.
    fn found(change: impl FnOnce(&mut Ledger)) -> Vec<String> {
        let trial = TRIALS.iter().find(|trial| trial.name == "torn_transfer").unwrap();
        let mut history: History = (trial.run)(1);
        change(history.ledger.as_mut().unwrap());
        let facts = Facts::new(&history);
        check(&facts, &served(&facts)).into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn a_transfer_is_whole_and_where_its_answer_said() {
        assert_eq!(found(|_| ()), [""; 0]);
        let answered = |outcome| found(|it| it.transfers[0].attempts[0].outcome = outcome);
        assert!(answered(Outcome::Conflict(None))[0].ends_with("was refused"));
        let elsewhere = Outcome::Placed { stamp: Stamp::ZERO, offset: Some(0) };
        assert!(answered(elsewhere)[0].ends_with("was told another place"));
        let other = found(|it| it.transfers[0].postings[1].balance = None);
        assert!(other[0].contains("lacks the rest"), "{other:?}");
    }
}
