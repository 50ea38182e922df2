//! [`Ailment`]: why a member comes last for every duty.

/// What is wrong with a member that may still be reachable. The worse ailment is the greater one,
/// so sorting by `Option<Ailment>` puts the members in the order in which they get duties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ailment {
    /// Its disk is slow or stalled.
    Slow,
    /// It serves no clients, because it lacks the logins that the cluster requires.
    Closed,
    /// It has stopped answering this node, and may be dead.
    Silent,
}
