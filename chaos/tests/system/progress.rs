//! Requests to real processes end despite faults. This test allows five times the bounds of G26, so it
//! does not check them. The tier `soak` does, with every fault at every distance.

use std::time::Duration;

use starling_chaos::real::progress::{Fault, ProgressSettings, run};

#[test]
fn requests_end_eventually_while_a_node_is_killed_or_its_disk_stalls() {
    let settings = ProgressSettings {
        faults: vec![Fault::Killed, Fault::StalledDisk],
        round_trip: Duration::from_millis(10),
        // A fault lasts longer only while a request waits, so generous bounds cost no time.
        bounds_times: 5,
        program: None,
        keep: false,
        narrate: |_| (),
    };
    let outcome = run(&settings).unwrap();
    let violations: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    let table = outcome.table();
    assert!(violations.is_empty(), "{}\n{table}\n{:?}", violations.join("\n"), outcome.files);
    assert!(table.contains("a query by HTTP") && table.contains("an erasure"), "{table}");
}
