//! Trials of values that expire.

use starling_core::peer::PeerMessage;
use starling_storage::Action;
use starling_wire::{Condition, Level};

use crate::Script;
use crate::expiry::Draft;
use crate::history::History;
use crate::plan::FaultKind;

const HOUR_MS: u64 = 3_600_000;

/// A key is read and taken just after its deadline, before any node has looked for what is due.
pub(super) fn at_deadline(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    script.declare_harmless();
    script.create_expiring();
    for key in 0..3 {
        script.write_timed(1, Draft::put(key, Some(200)));
        script.get_timed(2, key);
        script.run_ms(210);
        script.get_timed(3, key);
        script.write_timed(
            2,
            Draft { condition: Some(Condition::Absent), ..Draft::put(key, Some(100)) },
        );
    }
    script.finish()
}

/// A replica that is cut off takes a newer write, which reaches the others after the expiry.
pub(super) fn late_under_expiry(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let homes = script.create_expiring();
    script.write_timed(homes[0], Draft::put(0, Some(1_000)));
    script.run_ms(50);
    script.isolate(homes[2]);
    script.write_timed(homes[2], Draft { level: Level::One, ..Draft::put(0, None) });
    script.run_ms(4_000);
    script.finish()
}

/// The replica that proposes an expiry learns only with the cut that the value was renewed.
pub(super) fn renewal(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let homes = script.create_expiring();
    let proposer = homes[0];
    script.write_timed(proposer, Draft::put(0, Some(1_500)));
    script.run_ms(1_300);
    script.stall(move |_, to, message| match message {
        Some(PeerMessage::Write { .. }) => to == proposer,
        Some(PeerMessage::Logs { .. }) => true,
        _ => false,
    });
    script.write_timed(homes[1], Draft::put(0, None));
    script.run_ms(320 + 20 * (seed % 8));
    script.deliver_stalled();
    script.finish()
}

/// All clocks jump by a day. Some seconds later, all nodes restart.
pub(super) fn jump_of_all_clocks(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    script.create_expiring();
    script.write_timed(1, Draft::put(0, Some(HOUR_MS)));
    script.begin(FaultKind::SkewAll { skew_ms: 24 * HOUR_MS.cast_signed() });
    script.run_ms(4_000);
    script.get_timed(2, 0);
    script.nodes().for_each(|id| script.crash(id));
    script.nodes().for_each(|id| script.start(id));
    script.run_ms(2_000);
    script.finish()
}

/// The power of all nodes fails while a value is only in their write-ahead logs.
pub(super) fn power_before_expiry(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    script.create_expiring();
    script.write_timed(1, Draft::put(0, Some(1_000)));
    script.run_ms(100 * (seed % 4));
    script.nodes().for_each(|id| script.crash(id));
    script.nodes().for_each(|id| script.start(id));
    script.finish()
}

/// The floor passes a value. A replica is down while that expires, the others merge their tables, and
/// their logs drop the expiry. No floor rises after that.
pub(super) fn away_at_expiry(seed: u64) -> History {
    let mut script = Script::recorded_with(seed, 3, |settings| {
        let storage = &mut settings.storage;
        (storage.change_bytes_max, storage.change_segment_bytes_max) = (8 << 10, 2 << 10);
        (storage.memtable_bytes_max, storage.wal_segment_bytes_max) = (8 << 10, 16 << 10);
        storage.logs.expire_interval_ms = 500;
    });
    let homes = script.create_expiring();
    script.write_timed(homes[0], Draft::put(0, Some(6_000)));
    script.write_timed(homes[0], Draft { action: Action::Delete, ..Draft::put(1, None) });
    script.run_ms(5_500);
    script.crash(homes[2]);
    script.run_ms(2_000);
    // So slowly that the consumer misses nothing.
    for _ in 0..600 {
        script.write_timed(homes[0], Draft::put(2, None));
        script.run_ms(20);
    }
    script.merge(&homes[..2]);
    script.stop_floors();
    homes[..2].iter().for_each(|&id| script.crash(id));
    script.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_was_away_at_the_last_expiry_gets_it_without_floors() {
        let mut script =
            Script::recorded_with(1, 3, |settings| settings.limits.floor_interval_ms = None);
        let homes = script.create_expiring();
        script.write_timed(homes[0], Draft::put(0, Some(2_000)));
        script.run_ms(500);
        script.crash(homes[2]);
        script.run_ms(3_000);
        script.start(homes[2]);
        script.run_ms(4_000);
        let ends = |id| {
            let storage = script.storage(id);
            let logs = storage.log_sizes().unwrap().into_keys();
            logs.map(|log| storage.view().log_end(log).next).sum::<u64>()
        };
        assert_eq!((ends(homes[0]), ends(homes[2])), (2, 2));
    }
}
