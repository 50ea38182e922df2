//! Judges whether transactions on [lists](crate::history::Lists) are strictly serializable.
//!
//! The longest value of each list gives the order of its appends. From that follows which transaction
//! must come before which: the earlier appender before the later one, an appender before those that
//! have read its element, a reader before the next appender, and a transaction that was answered before
//! all that began later. The history is strictly serializable if these dependencies have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::seconds;
use crate::history::{ListTransaction, ListValue, Lists};

/// The most transactions of a cycle that are shown.
const SHOWN_MAX: usize = 12;

/// What is wrong with a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// One sentence.
    pub what: String,
    /// The transactions that show it.
    pub evidence: Vec<String>,
}

/// The first anomaly of a history, if it has one.
pub fn find(lists: &Lists) -> Option<Anomaly> {
    let judge = Judge::new(lists);
    let found = judge.diverging().or_else(|| judge.impossible()).or_else(|| judge.missing());
    let found = found.or_else(|| judge.stale_get()).or_else(|| judge.stale_refusal());
    let (what, transactions) = found.or_else(|| judge.torn_past()).or_else(|| judge.cycle())?;
    let shown = transactions.into_iter().take(SHOWN_MAX);
    Some(Anomaly {
        what,
        evidence: shown.map(|it| describe(it, &lists.transactions[it])).collect(),
    })
}

fn describe(index: usize, transaction: &ListTransaction) -> String {
    let steps = transaction.steps.iter().map(|step| {
        let lengths: Vec<_> = step.seen.iter().map(|it| it.elements.len()).collect();
        let verb = if step.appends { "appends to" } else { "reads" };
        format!("{verb} list {} (lengths {lengths:?})", step.list)
    });
    let steps = steps.collect::<Vec<_>>().join(", ");
    let done = transaction.done_us.map(|us| format!(", done at {}", seconds(us)));
    let failed = transaction.failed_us.map(|us| format!(", failed at {}", seconds(us)));
    let ending: String = done.into_iter().chain(failed).collect();
    format!("transaction {index}, sent at {}{ending}: {steps}", seconds(transaction.from_us))
}

/// A sentence, and the transactions that it is about.
type Finding = Option<(String, Vec<usize>)>;

struct Judge<'a> {
    lists: &'a Lists,
    /// The longest value of each list.
    orders: BTreeMap<usize, &'a [usize]>,
}

impl<'a> Judge<'a> {
    fn new(lists: &'a Lists) -> Self {
        let mut judge = Self { lists, orders: BTreeMap::new() };
        for (list, value, _) in judge.sightings().collect::<Vec<_>>() {
            let order = judge.orders.entry(list).or_default();
            if order.len() < value.elements.len() {
                *order = &value.elements;
            }
        }
        judge
    }

    /// Every value that was returned, with its list, and its transaction unless it is from a get.
    fn sightings(&self) -> impl Iterator<Item = (usize, &'a ListValue, Option<usize>)> + use<'a> {
        let transactions = self.lists.transactions.iter().enumerate();
        let steps =
            transactions.flat_map(|(index, it)| it.steps.iter().map(move |step| (index, step)));
        let seen = steps
            .flat_map(|(index, step)| step.seen.iter().map(move |it| (step.list, it, Some(index))));
        let gets = self.lists.gets.iter().chain(self.lists.past_reads.iter().map(|(_, get)| get));
        seen.chain(gets.map(|get| (get.list, &get.value, None)))
    }

    fn order(&self, list: usize) -> &'a [usize] {
        self.orders.get(&list).copied().unwrap_or_default()
    }

    /// A value that is not a beginning of its list, or counts an append twice.
    fn diverging(&self) -> Finding {
        self.sightings().find_map(|(list, value, reader)| {
            let mut pairs = value.elements.iter().zip(self.order(list));
            if let Some((one, other)) = pairs.find(|(one, other)| one != other) {
                let what = format!("list {list} had {one} and {other} at the same place");
                return Some((what, [*one, *other].into_iter().chain(reader).collect()));
            }
            (value.count != value.elements.len()).then(|| {
                let what = format!("a transaction has appended twice to list {list}");
                (what, reader.into_iter().chain(value.elements.iter().rev().copied()).collect())
            })
        })
    }

    /// An element of a transaction that has failed, or answers that contradict each other.
    fn impossible(&self) -> Finding {
        let happened: BTreeSet<usize> = self.orders.values().copied().flatten().copied().collect();
        self.lists.transactions.iter().enumerate().find_map(|(index, it)| {
            let writes = it.steps.iter().any(|step| step.appends);
            let is_misplaced = |seen: &ListValue| seen.elements.last() != Some(&index);
            let what = if it.failed_us.is_some()
                && (it.done_us.is_some() || happened.contains(&index))
            {
                "a transaction has happened although its client was told that it has not"
            } else if writes
                && it.steps.iter().any(|step| step.seen.iter().any(|it| *it != step.seen[0]))
            {
                "a retry has got another answer than the first attempt"
            } else if it.steps.iter().any(|step| step.appends && step.seen.iter().any(is_misplaced))
            {
                "an update has returned a list that does not end with its own element"
            } else {
                return None;
            };
            Some((what.to_owned(), vec![index]))
        })
    }

    /// An append that the last read lacks, although its transaction was answered or has appended elsewhere.
    fn missing(&self) -> Finding {
        let last = &self.lists.transactions[self.lists.last?];
        let seen = last.steps.iter().filter_map(|step| Some((step.list, step.seen.first()?)));
        let ends: BTreeMap<usize, BTreeSet<usize>> =
            seen.map(|(list, value)| (list, value.elements.iter().copied().collect())).collect();
        self.lists.transactions.iter().enumerate().find_map(|(index, it)| {
            let appended = it.steps.iter().filter(|step| step.appends);
            let has = appended.filter_map(|step| Some(ends.get(&step.list)?.contains(&index)));
            let has: Vec<bool> = has.collect();
            let what = match (has.contains(&true), has.contains(&false)) {
                (true, true) => "only a part of a transaction has happened",
                (false, true) if it.done_us.is_some_and(|us| us < last.from_us) => {
                    "a transaction that was answered as done is lost"
                }
                _ => return None,
            };
            Some((what.to_owned(), vec![index]))
        })
    }

    /// A get that lacks the append of a transaction that was answered before the get began.
    fn stale_get(&self) -> Finding {
        self.lists.gets.iter().find_map(|get| {
            let is_done = |index: &&usize| {
                self.lists.transactions[**index].done_us.is_some_and(|us| us <= get.from_us)
            };
            let missed = self.order(get.list)[get.value.elements.len()..].iter().find(is_done)?;
            let (list, sent) = (get.list, seconds(get.from_us));
            Some((
                format!("a get of list {list} at {sent} misses an answered append"),
                vec![*missed],
            ))
        })
    }

    /// A call that was refused for a short list, although answered appends had made it long enough.
    fn stale_refusal(&self) -> Finding {
        self.lists.refusals.iter().find_map(|refusal| {
            let enough = *self.order(refusal.list).get(refusal.length_min.checked_sub(1)?)?;
            let done_us = self.lists.transactions[enough].done_us?;
            let what = "a transaction was refused although its condition held".to_owned();
            (done_us <= refusal.from_us).then(|| (what, vec![refusal.transaction, enough]))
        })
    }

    /// Reads of one past time that show a transaction in one list, but not in another.
    fn torn_past(&self) -> Finding {
        let mut by_time: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, get) in &self.lists.past_reads {
            by_time.entry(*at).or_default().push(get);
        }
        by_time.into_iter().find_map(|(at, gets)| {
            let shown: BTreeSet<usize> =
                gets.iter().flat_map(|get| get.value.elements.iter().copied()).collect();
            gets.iter().find_map(|get| {
                let later = &self.order(get.list)[get.value.elements.len()..];
                let torn = later.iter().find(|it| shown.contains(it))?;
                let what =
                    format!("reads at {at} show a transaction, but not in list {}", get.list);
                Some((what, vec![*torn]))
            })
        })
    }

    /// For each node, the nodes that must come after it. The first nodes are the transactions. The
    /// others stand for the moments of their answers, which keeps the number of edges linear.
    fn graph(&self) -> Vec<Vec<usize>> {
        let transactions = &self.lists.transactions;
        let mut answers: Vec<(u64, usize)> = transactions
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((it.done_us?, index)))
            .collect();
        answers.sort_unstable();
        let mut after = vec![Vec::new(); transactions.len() + answers.len()];
        let moment = |place: usize| transactions.len() + place;
        for (place, (_, index)) in answers.iter().enumerate() {
            after[*index].push(moment(place));
            after[moment(place)].extend((place + 1 < answers.len()).then(|| moment(place + 1)));
        }
        for pair in self.orders.values().flat_map(|order| order.windows(2)) {
            after[pair[0]].push(pair[1]);
        }
        for (index, it) in transactions.iter().enumerate() {
            let earlier = answers.partition_point(|(us, _)| *us < it.from_us);
            if let Some(place) = earlier.checked_sub(1) {
                after[moment(place)].push(index);
            }
            for step in it.steps.iter().filter(|step| !step.appends) {
                let Some(seen) = step.seen.first() else { continue };
                if let Some(last) = seen.elements.last() {
                    after[*last].push(index);
                }
                after[index].extend(self.order(step.list).get(seen.elements.len()));
            }
        }
        after
    }

    /// Transactions of which each must come before the next, and the last before the first.
    fn cycle(&self) -> Finding {
        let after = self.graph();
        let mut is_visited = vec![false; after.len()];
        let mut is_on_path = vec![false; after.len()];
        for root in 0..after.len() {
            // Each node of the path has the number of its edges that were followed.
            let mut path = Vec::from_iter((!is_visited[root]).then_some((root, 0)));
            while let Some((node, followed)) = path.last_mut() {
                is_visited[*node] = true;
                is_on_path[*node] = true;
                let Some(&next) = after[*node].get(*followed) else {
                    is_on_path[*node] = false;
                    path.pop();
                    continue;
                };
                *followed += 1;
                if is_on_path[next] {
                    let cycle = path.iter().map(|(node, _)| *node).skip_while(|node| *node != next);
                    let cycle = cycle.filter(|node| *node < self.lists.transactions.len());
                    let what = "each of these transactions must come before the next, in a circle";
                    return Some((what.to_owned(), cycle.collect()));
                }
                path.extend((!is_visited[next]).then_some((next, 0)));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ListStep;

    /// A transaction between two times. Each step has its list, whether it appends, and what it saw.
    fn done((from_us, done_us): (u64, u64), steps: &[(usize, bool, &[usize])]) -> ListTransaction {
        let step = |&(list, appends, seen): &(usize, bool, &[usize])| ListStep {
            list,
            appends,
            seen: vec![ListValue { elements: seen.to_vec(), count: seen.len() }],
        };
        let steps = steps.iter().map(step).collect();
        ListTransaction { steps, from_us, done_us: Some(done_us), failed_us: None }
    }

    fn has_cycle(transactions: Vec<ListTransaction>) -> bool {
        find(&Lists { transactions, ..Lists::default() })
            .is_some_and(|it| it.what.contains("circle"))
    }

    #[test]
    fn a_read_of_half_a_transaction_is_a_cycle() {
        let writer = || done((0, 9), &[(0, true, &[0]), (1, true, &[0])]);
        assert!(has_cycle(vec![writer(), done((1, 8), &[(0, false, &[0]), (1, false, &[])])]));
        assert!(!has_cycle(vec![writer(), done((1, 8), &[(0, false, &[]), (1, false, &[])])]));
    }

    #[test]
    fn write_skew_is_a_cycle() {
        let one = done((0, 9), &[(0, true, &[0]), (1, false, &[])]);
        assert!(has_cycle(vec![one, done((0, 9), &[(1, true, &[1]), (0, false, &[])])]));
    }

    #[test]
    fn a_stale_read_is_a_cycle_only_after_the_answer() {
        let stale = |from_us| {
            vec![done((0, 5), &[(0, true, &[0])]), done((from_us, 9), &[(0, false, &[])])]
        };
        assert!(has_cycle(stale(6)) && !has_cycle(stale(4)));
    }
}
