//! [`TRIALS`]: short runs that each aim at one kind of bug, for the tests of the checkers.
//!
//! An ordinary run has a few faults of all kinds, so a given bug shows in one seed of dozens, and
//! in another one after any change to the node. A trial repeats one kind of fault all the time
//! (`storms.rs`), or brings about one rare moment step by step (the other files), so many of its seeds
//! show the bug.
//!
//! Invariant: without a deliberate bug, every seed of every trial keeps all guarantees.

mod appends;
mod changing;
mod epochs;
mod erasing;
mod expiry;
mod handovers;
mod learners;
mod offers;
mod progress;
mod queues;
mod retention;
mod scripts;
mod seals;
mod storms;
mod topics;
mod transactions;

use crate::history::History;

/// A family of short runs.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// Its name.
    pub name: &'static str,
    /// Simulates the run with this seed.
    pub run: fn(u64) -> History,
}

macro_rules! trials {
    ($($module:ident::$name:ident,)*) => {
        &[$(Trial { name: stringify!($name), run: $module::$name },)*]
    };
}

/// All trials.
pub const TRIALS: &[Trial] = trials![
    storms::calm,
    storms::one_node,
    storms::full_queues,
    storms::partitions,
    storms::rough,
    storms::power,
    storms::io_errors,
    storms::flipped_bits,
    storms::two_proposers,
    storms::idle_and_away,
    storms::slow_syncs,
    storms::few_versions,
    storms::old_versions,
    storms::wrong_members,
    storms::clocks,
    storms::short_logs,
    storms::appends,
    storms::erasures,
    storms::jobs,
    storms::indexes,
    storms::moving_indexers,
    storms::transactions,
    storms::stalled_coordinators,
    storms::stalled_in_format_5,
    storms::forgotten_statuses,
    transactions::refused_then_stocked,
    transactions::refused_beside_open_attempt,
    transactions::repeated_without_status,
    transactions::repeated_while_finishing,
    transactions::write_amid_snapshot,
    transactions::keyspaces_made_anew,
    transactions::rivals_at_all_nodes,
    queues::killed_after_ack,
    queues::two_servers,
    appends::torn_append,
    appends::torn_transfer,
    topics::batches,
    topics::joined_batches,
    topics::power_after_batch,
    topics::repaired_record,
    topics::key_away_from_home,
    topics::compaction,
    expiry::at_deadline,
    expiry::late_under_expiry,
    expiry::renewal,
    expiry::jump_of_all_clocks,
    expiry::power_before_expiry,
    expiry::away_at_expiry,
    scripts::hint_alone,
    scripts::same_millisecond,
    scripts::restart_in_the_past,
    scripts::slow_clock,
    scripts::slow_repair,
    scripts::missed_delete,
    scripts::write_in_exile,
    scripts::moved_disk,
    scripts::many_buyers,
    scripts::decided_alone,
    scripts::lost_ack,
    offers::overlooked_write,
    offers::overlooked_by_condition,
    offers::lone_vote,
    offers::write_behind_draft,
    offers::lost_offer,
    offers::unsynced_write,
    scripts::missed_version,
    scripts::two_buyers,
    scripts::two_coordinators,
    scripts::new_disk_alone,
    scripts::lost_vote,
    handovers::one_side,
    handovers::one_to_three,
    handovers::overtaken_write,
    handovers::half_joint,
    handovers::stale_coordinator,
    handovers::half_switched,
    handovers::read_after_drop,
    handovers::forgotten_ballot,
    handovers::new_disk_before_switch,
    handovers::new_disk_after_switch,
    handovers::stranded_write,
    handovers::last_cut_missed,
    handovers::late_cancel,
    handovers::second_handover,
    handovers::hint_for_the_dead,
    learners::kept_log,
    learners::gap_after_copy,
    learners::put_without_delete,
    learners::merge_between_pages,
    learners::there_and_back,
    learners::idle_learner,
    learners::unrecorded_cancel,
    epochs::epoch_decided_alone,
    epochs::epoch_accepted_alone,
    epochs::stale_proposer,
    epochs::late_ballot,
    retention::busy_neighbour,
    retention::power_cut_after_handover,
    retention::full_disks,
    retention::healed_log,
    retention::last_copy_away,
    retention::moved_logs,
    retention::short_retention,
    retention::month_ahead,
    retention::upgrade,
    retention::counted_bytes,
    retention::damaged_archive,
    retention::status_while_lacking,
    erasing::erased_everywhere,
    erasing::erased_beside_stale,
    erasing::erased_slowly,
    erasing::away_at_erasure,
    erasing::power_after_erasure,
    erasing::copy_after_purge,
    erasing::erasures_amid_faults,
    erasing::erased_beside_stalled_disk,
    seals::seal_amid_faults,
    seals::seal_amid_slow_write,
    seals::seal_beside_hint,
    seals::ordered_write_after_seal,
    seals::seal_amid_transaction,
    seals::seal_with_pending_event,
    progress::silent_node,
    progress::stalled_disk,
    progress::purged_index_moves,
];
