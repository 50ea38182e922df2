//! [`Health`]: how likely a node is to answer.

use starling_wire::Liveness;

/// How likely a node is to answer, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Alive, as far as is known.
    Good,
    /// Suspected, or not heard from yet.
    Doubtful,
    /// Considered dead, or failed recently.
    Bad,
}

impl Health {
    /// The health of a node that the cluster reports this way.
    pub fn of(liveness: Liveness) -> Self {
        match liveness {
            Liveness::Alive => Self::Good,
            Liveness::Suspect | Liveness::Unknown => Self::Doubtful,
            Liveness::Dead | Liveness::Left => Self::Bad,
        }
    }
}
