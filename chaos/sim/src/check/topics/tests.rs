//! The checker against a passing run that is then falsified. Deliberate bugs test its other rules.

use starling_clock::Stamp;

use super::*;
use crate::history::{Deletion, History, Outcome};
use crate::trials::TRIALS;

fn run(name: &str) -> History {
    (TRIALS.iter().find(|trial| trial.name == name).unwrap().run)(1)
}

/// A topic with two batches of three records, and a third one that was refused.
fn passing() -> History {
    run("batches")
}

fn finds(history: &History, what: &str, change: impl FnOnce(&mut TopicHistory)) {
    let mut history = history.clone();
    change(history.topics.values_mut().next().unwrap());
    let found = check(&Facts::new(&history));
    assert!(found.iter().any(|it| it.what.contains(what)), "{what}: {found:?}");
}

#[test]
fn the_log_has_what_was_sent_where_the_answers_said() {
    let history = passing();
    assert_eq!(check(&Facts::new(&history)), []);
    finds(&history, "was refused", |it| it.writes[1].attempts[0].outcome = Outcome::Refused);
    finds(&history, "something else", |it| it.writes[1].records[2].value = None);
    finds(&run("key_away_from_home"), "another partition", |it| it.writes[0].partition ^= 1);
    let placed = |offset| Outcome::Placed { stamp: Stamp::ZERO, offset };
    finds(&history, "has acknowledged", |it| it.writes[2].attempts[0].outcome = placed(Some(4)));
    finds(&history, "has offset 6", |it| it.writes[2].attempts[0].outcome = placed(Some(6)));
    finds(&history, "without its offset", |it| it.writes[2].attempts[0].outcome = placed(None));
}

#[test]
fn consumers_get_everything_that_is_not_deleted() {
    let history = passing();
    finds(&history, "for the offsets", |it| _ = it.stretches[0].entries.remove(1));
    finds(&history, "for no reason", |it| it.gaps.push(it.stretches[0].clone()));
    finds(&history, "has ended at offset 5", |it| it.endings[0].next = 5);
    let healed_us = history.healed_at_us.unwrap();
    finds(&history, "were deleted", |it| {
        it.deletions.push(Deletion { partition: 0, before: 1, from_us: 0, acked_us: Some(1) });
        it.stretches[0].during_us = healed_us..healed_us + 1;
    });
}
