//! Plays the regression scenarios on real nodes.

#![expect(clippy::print_stderr, reason = "a scenario tells what it does")]

use starling_chaos::processes::HarnessError;
use starling_chaos::real::{Scenario, ScenarioError};

fn passes(scenario: Scenario) {
    if let Some(obstacle) = scenario.obstacle() {
        return eprintln!("skipped: {obstacle}");
    }
    match scenario.play(|line| eprintln!("{line}")) {
        Ok(seen) => eprintln!("{seen}"),
        // For example, no privilege to mount.
        Err(ScenarioError::Harness(HarnessError::Machine(what))) => eprintln!("skipped: {what}"),
        Err(error) => panic!("{error}"),
    }
}

macro_rules! scenarios {
    ($($name:ident: $scenario:ident,)*) => {
        // A new scenario does not compile until it is listed.
        const _: fn(Scenario) = |($(Scenario::$scenario)|*)| ();
        $(
            #[test]
            fn $name() {
                passes(Scenario::$scenario);
            }
        )*
    };
}

scenarios! {
    fast_clock: FastClock,
    clock_jump: ClockJump,
    old_cursor: OldCursor,
    lost_disk: LostDisk,
    full_disk: FullDisk,
    new_authority: NewAuthority,
    export_import: ExportImport,
    past_retention: PastRetention,
    keyspace_race: KeyspaceRace,
    many_keyspaces: ManyKeyspaces,
    one_event_a_write: OneEventAWrite,
    stuck_hints: StuckHints,
}
