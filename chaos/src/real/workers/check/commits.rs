//! G16: a group continues at the offset of an acknowledged commit or a later one, and passes over no
//! event. The group has one member, and its log has one partition without hidden events.
//!
//! Commits whose outcome is unknown need no record, and neither do the client's automatic ones: they
//! can only name offsets that the member has reached.

use starling_sim::check::{Guarantee, Violation};

use super::timeline;

/// What a session has learned.
#[derive(Clone, Copy, Debug)]
pub(in crate::real::workers) enum Fact {
    /// The member has received the event at this offset.
    Received(u64),
    /// The commit of this offset, which is that of the next event, was acknowledged.
    Committed(u64),
    /// The cluster says that the group continues at this offset.
    Stored(u64),
}

pub(in crate::real::workers) type Step = timeline::Step<Fact>;

/// Judges the steps of a group.
pub(in crate::real::workers) fn check(group: &str, steps: &[Step]) -> Option<Violation> {
    let mut committed = 0_u64;
    let mut reached = 0_u64;
    timeline::first_violation(Guarantee::Groups, steps, |fact| {
        match fact {
            Fact::Received(offset) | Fact::Stored(offset) if offset < committed => {
                return Err(format!(
                    "the group {group} went back to {offset} after {committed} was committed"
                ));
            }
            Fact::Received(offset) | Fact::Stored(offset) if reached < offset => {
                return Err(format!(
                    "the group {group} is at {offset}, and has never received {reached}"
                ));
            }
            Fact::Received(offset) => reached = reached.max(offset + 1),
            Fact::Committed(offset) => committed = committed.max(offset),
            Fact::Stored(_) => {}
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::Fact::{Committed, Received, Stored};
    use super::*;

    /// Judges what follows three events, of which two are committed.
    fn after_a_commit(facts: &[Fact]) -> Option<String> {
        let before = [Received(0), Received(1), Committed(2), Received(2)];
        let all = before.iter().chain(facts);
        let steps: Vec<Step> = all.map(|&fact| Step { fact, at_us: 0 }).collect();
        check("billing", &steps).map(|violation| violation.what)
    }

    #[test]
    fn what_is_not_known_to_be_committed_may_come_again_or_not() {
        assert_eq!(after_a_commit(&[Stored(2), Received(2), Received(3)]), None);
        assert_eq!(after_a_commit(&[Stored(3), Received(3)]), None);
    }

    #[test]
    fn a_group_does_not_go_back() {
        for fact in [Stored(1), Received(1)] {
            let what = after_a_commit(&[fact]).unwrap();
            assert_eq!(what, "the group billing went back to 1 after 2 was committed");
        }
    }

    #[test]
    fn a_group_passes_over_nothing() {
        for fact in [Stored(4), Received(4)] {
            let what = after_a_commit(&[fact]).unwrap();
            assert_eq!(what, "the group billing is at 4, and has never received 3");
        }
    }
}
