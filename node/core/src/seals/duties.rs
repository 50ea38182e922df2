//! [`Duties`]: what one member does for a stage of a seal.
//!
//! Invariants:
//!
//! - A member confirms nothing before the stage is on its disk, so it keeps to the stage after a restart.
//! - Hints are flushed only after the last plain write has ended, because a write may leave a hint.

use starling_mutation::{self as mutation, Mutation};

use super::{Others, logs_of};
use crate::keyspaces::{Keyspace, SealStage};
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, Requester};
use crate::logs::sweep::{Goal, Sweep};
use crate::peer::{SealDuty, SealPoll};
use crate::runtime::kernel::Kernel;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Duties {
    /// The revision of the keyspaces in which this node first saw the stage.
    revision: u64,
    /// The writes from before the seal have ended, and the delivery of their hints has begun.
    has_flushed: bool,
    /// The current sweep, with the poll that it is for.
    sweep: Option<(SealPoll, Sweep)>,
}

impl Duties {
    pub(super) fn new(kernel: &Kernel) -> Self {
        Self { revision: kernel.keyspaces_revision, has_flushed: false, sweep: None }
    }

    /// Goes on with the duty of a poll, and returns whether it is done. `sweeps` counts all sweeps.
    pub(super) fn carry_out(
        &mut self,
        kernel: &Kernel,
        others: &mut Others<'_>,
        keyspace: &Keyspace,
        poll: SealPoll,
        sweeps: &mut u32,
    ) -> bool {
        if !others.agreement.has_kept(self.revision) {
            return false;
        }
        let is_draining = keyspace.lifecycle.seal.is_some_and(|it| it.stage == SealStage::Draining);
        let goal = match poll.duty {
            SealDuty::Quiet => return self.quiet(kernel, others, keyspace),
            _ if !is_draining => return false,
            SealDuty::Fence => return true,
            SealDuty::Drain(_) | SealDuty::CatchUp(_)
                if mutation::is(Mutation::SealWithoutDrain) =>
            {
                return true;
            }
            SealDuty::Drain(fence) => Goal::Drain(fence.0),
            SealDuty::CatchUp(fence) => Goal::CatchUp(fence.0),
        };
        self.sweep.take_if(|(swept_for, _)| *swept_for != poll);
        let (_, sweep) = self.sweep.get_or_insert_with(|| {
            *sweeps = sweeps.wrapping_add(1);
            let own = logs_of(kernel, keyspace).filter(|log| kernel.own_homes_of(*log).is_some());
            (poll, Sweep::new(kernel, Requester::Seal(*sweeps), goal, own.collect()))
        });
        sweep.ask(kernel, others.link);
        sweep.left() == 0 && others.comparisons.has_all(kernel)
    }

    pub(super) fn handle_answer(&mut self, kernel: &Kernel, cuts: &mut Cuts, answered: Answered) {
        if let Some((_, sweep)) = &mut self.sweep
            && sweep.requester == answered.requester
        {
            sweep.handle_answer(kernel, cuts, answered);
        }
    }

    /// Whether this node has neither a write of the keyspace from before the seal, nor a hint of one.
    fn quiet(&mut self, kernel: &Kernel, others: &mut Others<'_>, keyspace: &Keyspace) -> bool {
        if !self.has_flushed {
            // Wait for producers' batches, which the seal would leave half written, and for earlier
            // erasures, which may not check for locks.
            let is_busy = others.writes.has_plain_writes(keyspace.id)
                || others.erasing.is_erasing(keyspace.id)
                || (keyspace.settings.is_read_only && others.producers.is_writing(keyspace.id));
            if is_busy && !mutation::is(Mutation::SealWithWriteInFlight) {
                return false;
            }
            others.handoff.flush(kernel);
            self.has_flushed = true;
        }
        !others.handoff.is_readdressing() || mutation::is(Mutation::SealWithHint)
    }
}
