//! G29: transactions are strictly serializable, happen whole and once, and leave no lock behind.
//!
//! Not judged: what clients are told after a disk was lost or damaged, if replicas may have lost a log
//! of the lists or of the statuses (G1, G7).

use starling_core::groups::records::GROUPS;

use super::{Excuse, Facts, Guarantee, Violation, serializable};
use crate::history::{IncidentKind, Lists};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let lists = &facts.history.lists;
    if lists.transactions.is_empty() {
        return Vec::new();
    }
    let violation = |what: String, evidence| Violation {
        guarantee: Guarantee::Transactions,
        at_us: facts.history.ended_us,
        what,
        evidence,
    };
    let lost_us = lost_from_us(facts, lists);
    let earlier = lost_us.map(|us| before(lists, us));
    let judged = earlier.as_ref().unwrap_or(lists);
    let answered =
        |lists: &Lists| lists.transactions.iter().filter(|it| it.done_us.is_some()).count();
    facts.count("transactions", None, answered(judged));
    facts.count("transactions", Some(Excuse::Lost), answered(lists) - answered(judged));
    let mut violations =
        Vec::from_iter(serializable::find(judged).map(|it| violation(it.what, it.evidence)));
    let excuse = Excuse::Unhealed.when(facts.history.healed_at_us.is_none());
    if facts.judges("last reads", excuse.or(Excuse::Lost.when(lost_us.is_some())))
        && lists.last.is_none()
    {
        let what = "no transaction can read all lists, although the cluster has healed";
        violations.push(violation(what.to_owned(), Vec::new()));
    }
    violations
}

fn lost_from_us(facts: &Facts<'_>, lists: &Lists) -> Option<u64> {
    let mut keyspaces = lists.keyspaces.iter().chain([&GROUPS]);
    keyspaces.any(|it| facts.may_have_lost(it, 0, 0)).then_some(())?;
    let first = facts.history.incidents.iter().find(|it| {
        matches!(
            it.what,
            IncidentKind::Wiped | IncidentKind::Damaged { .. } | IncidentKind::GivenUp { .. }
        )
    });
    Some(first.map_or(0, |it| it.at_us))
}

/// The history with only the first answers that came before this time.
fn before(lists: &Lists, until_us: u64) -> Lists {
    let mut transactions = lists.transactions.clone();
    for transaction in &mut transactions {
        transaction.failed_us.take_if(|us| until_us <= *us);
        transaction.done_us.take_if(|us| until_us <= *us);
        let answers = usize::from(transaction.done_us.is_some());
        transaction.steps.iter_mut().for_each(|step| step.seen.truncate(answers));
    }
    Lists { transactions, ..Lists::default() }
}
