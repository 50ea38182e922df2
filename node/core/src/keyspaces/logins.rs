//! [`Logins`]: whether the cluster requires every node to ask its clients who they are.
//!
//! The requirement is a part of [`Keyspaces`], because every node stores that value, and a node that
//! joins or has a new disk learns it first.

use starling_clock::Stamp;

use super::Keyspaces;

/// The latest decision about the requirement of logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Logins {
    /// When it was made; [`Stamp::ZERO`] if there was none. The later decision wins.
    pub decided: Stamp,
    /// Whether a node without `access.enabled` must refuse its clients.
    pub are_required: bool,
}

impl Default for Logins {
    fn default() -> Self {
        Self { decided: Stamp::ZERO, are_required: false }
    }
}

impl Logins {
    /// Whether they are required; `None` if that was never decided.
    pub fn decision(self) -> Option<bool> {
        (self != Self::default()).then_some(self.are_required)
    }
}

impl Keyspaces {
    /// Whether the cluster requires logins.
    pub fn logins(&self) -> Logins {
        self.logins
    }

    pub(super) fn require_logins(&mut self, are_required: bool, stamp: Stamp) {
        // Ballots may fall behind after a recovery, and this decision must still win.
        let after = Stamp::new(self.logins.decided.time.successor(), stamp.node);
        self.logins = Logins { decided: stamp.max(after), are_required };
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;
    use crate::keyspaces::Change;

    #[test]
    fn the_later_decision_about_logins_is_stored_and_wins() {
        let decide = |before: &Keyspaces, are_required, ms| {
            let mut after = before.clone();
            let stamp = Stamp::new(HybridTime::new(ms, 0), NodeId(1));
            after.apply(&Change::RequireLogins(are_required), stamp, 3).unwrap();
            assert_eq!(Keyspaces::decode(&after.encode()).as_ref(), Some(&after));
            after
        };
        let open = Keyspaces::new(3);
        let required = decide(&open, true, 9);
        let lifted = decide(&required, false, 5);
        let all = [open, required, lifted];
        let decisions = all.each_ref().map(|it| it.logins().decision());
        assert_eq!(decisions, [None, Some(true), Some(false)]);
        for (earlier, later) in [(0, 1), (1, 2), (0, 2)] {
            for (own, told) in [(earlier, later), (later, earlier)] {
                let mut merged = all[own].clone();
                merged.merge(&all[told]);
                assert_eq!(merged, all[later]);
            }
        }
    }
}
