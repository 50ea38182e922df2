//! Tests the tripwire in a program of its own: it notices requests for the system's time and
//! randomness inside a simulation, and a normal run makes none.
//!
//! The test makes such requests in the writer that receives the trace, which is called inside the
//! simulation, like a core or a dependency.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_methods, reason = "this is what must be noticed")]

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use starling_sim::Settings;
use starling_sim::plan::Profile;

#[path = "../src/tripwire.rs"]
mod tripwire;

/// Receives a trace and calls a function for each write.
struct Listener(fn());

impl Write for Listener {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Number of calls noticed in a short run that calls `listen` at every event, and number of events.
fn trips(listen: fn()) -> (u64, u64) {
    let settings = Settings {
        nodes: 3,
        duration_us: 200_000,
        profile: Profile::Calm,
        operations_per_second: 50,
        ..Settings::new(1)
    };
    assert_eq!(tripwire::take(), 0, "nothing was noticed outside");
    let run = starling_sim::run(&settings, Some(Box::new(Listener(listen))));
    assert!(run.events > 100);
    (tripwire::take(), run.events)
}

#[test]
fn a_run_asks_the_system_for_nothing() {
    assert_eq!(trips(|| {}).0, 0);
}

#[test]
fn no_profile_asks_the_system_for_anything() {
    for &profile in Profile::value_variants() {
        // Only a thread's first hash map reads the system's randomness, so each profile runs on a
        // new thread.
        let run = std::thread::spawn(move || {
            let settings = Settings {
                duration_us: 2_000_000,
                profile,
                operations_per_second: 50,
                ..Settings::new(1)
            };
            starling_sim::run(&settings, None);
            tripwire::take()
        });
        assert_eq!(run.join().unwrap(), 0, "{profile}");
    }
}

#[test]
fn whoever_asks_for_the_time_is_noticed() {
    let (noticed, events) = trips(|| {
        assert!(SystemTime::UNIX_EPOCH < SystemTime::now());
    });
    assert_eq!(noticed, events);
    let (noticed, events) = trips(|| {
        let now = Instant::now();
        assert!(now <= Instant::now());
    });
    assert_eq!(noticed, 2 * events);
}

#[test]
fn whoever_asks_for_chance_is_noticed() {
    // A thread draws the keys of its hashers only once.
    let (noticed, _) = trips(|| {
        RandomState::new().hash_one(1);
    });
    assert!(noticed > 0);
}

#[test]
fn outside_of_a_run_the_system_answers() {
    let before = SystemTime::now();
    let year_2020 = SystemTime::UNIX_EPOCH + Duration::from_hours(24 * 18_262);
    assert!(year_2020 < before && before <= SystemTime::now());
    assert_ne!(RandomState::new().hash_one(1), RandomState::new().hash_one(1));
    assert_eq!(tripwire::take(), 0);
}
