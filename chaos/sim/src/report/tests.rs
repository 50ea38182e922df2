//! Tests of the whole page: untrusted text stays text, and the size is bounded.

use starling_storage::RequestId;

use super::*;
use crate::check::testing::Builder;
use crate::check::{Guarantee, check};
use crate::history::{Command, Operation, Reply};

const HOSTILE: &str = "</script><script>alert('1')</script><img src=x onerror=\"a\">&";
const PAGE_BYTES_MAX: usize = 4 << 20;

fn run(history: &History) -> Run<'_> {
    Run { history, faults: &[], nodes: &[], violations: &[], settings: "", replay: "" }
}

/// A read of a client.
pub(super) fn operation(from_us: u64, to_us: Option<u64>, reply: Reply) -> Operation {
    Operation {
        client: 1,
        request: RequestId::default(),
        attempt: 0,
        coordinator: NodeId(1),
        observed: 0,
        until: 0,
        keyspace: "ks".to_owned(),
        command: Command::Get { key: "k".into(), at: None, level: None },
        from_us,
        to_us,
        reply,
    }
}

/// The data behind the timeline.
fn data(page: &str) -> serde_json::Value {
    let (_, rest) = page.split_once("id=\"data\">").expect("there is data");
    let (json, _) = rest.split_once("</script>").expect("it ends");
    serde_json::from_str(json).expect("it is JSON")
}

#[test]
fn hostile_texts_stay_texts() {
    let mut builder = Builder::new();
    let first = builder.put(HOSTILE, 1, 0..10, 100);
    builder.put(HOSTILE, 2, 40..50, 200);
    builder.get(HOSTILE, 3, 60..70, Some(first));
    let history = builder.finish();
    let mut violations = check(&history);
    assert_ne!(violations, []);
    violations.push(Violation {
        guarantee: Guarantee::Disk,
        at_us: 7,
        what: HOSTILE.to_owned(),
        evidence: vec![HOSTILE.to_owned(), format!("op 0: {HOSTILE}")],
    });
    let what = HOSTILE.to_owned();
    let fault = FaultSpan { from_us: 0, to_us: 80, kind: "kill", nodes: vec![NodeId(1)], what };
    let page = render(&Run {
        faults: &[fault],
        violations: &violations,
        settings: HOSTILE,
        replay: HOSTILE,
        ..run(&history)
    });
    assert!(!page.contains("<img"));
    assert_eq!(page.matches("<script").count(), 2, "the data and the program");
    assert_eq!(data(&page)["faults"][0]["what"], HOSTILE);
}

#[test]
fn an_empty_history_gives_a_page() {
    let page = render(&run(&History::default()));
    assert!(page.contains("<title>All guarantees held</title>"));
    assert_eq!(data(&page)["violations"], serde_json::json!([]));
}

#[test]
fn a_violation_is_in_the_title_and_on_the_timeline() {
    let history = History { ended_us: 100, ..History::default() };
    let violation = |guarantee, at_us| Violation {
        guarantee,
        at_us,
        what: "a read is stale".to_owned(),
        evidence: Vec::new(),
    };
    let violations = [violation(Guarantee::Read, 50), violation(Guarantee::Ack, u64::MAX)];
    let page = render(&Run { violations: &violations, ..run(&history) });
    assert!(page.contains("<title>Broken: G3 Read and 1 other guarantee</title>"));
    let data = data(&page);
    assert_eq!(data["violations"][0]["at"], 50);
    assert_eq!(data["violations"][1]["at"], 100, "what shows after the end is at the end");
}

#[test]
fn a_long_run_gives_a_small_page() {
    let half_an_hour_us = 1_800_000_000;
    let long = "x".repeat(1 << 20);
    let mut history = History { ended_us: half_an_hour_us, ..History::default() };
    let codes = [
        starling_wire::ErrorCode::Timeout,
        starling_wire::ErrorCode::Unavailable,
        starling_wire::ErrorCode::Overloaded,
    ];
    let count = 200_000;
    for index in 0..count {
        let from_us = half_an_hour_us / count * index;
        let code = codes[usize::try_from(index).expect("it is small") % codes.len()];
        let is_error = index % 2 == 0;
        let reply =
            if is_error { Reply::Error { code, kind: code.kind() } } else { Reply::Value(None) };
        let to_us = from_us + 1_000_000 + index;
        history.operations.push(operation(from_us, Some(to_us), reply));
    }
    let fault = |index: u64| FaultSpan {
        from_us: index * 1_000,
        to_us: index * 2_000,
        kind: "partition",
        nodes: vec![NodeId(1)],
        what: "node 1 is cut off from all others".repeat(100),
    };
    let faults: Vec<FaultSpan> = (0..20_000).map(fault).collect();
    let states = [NodeState::Ready, NodeState::Paused];
    let sample = |index: u64| NodeSample {
        at_us: index / 9 * 100_000,
        node: NodeId(index % 9),
        state: states[usize::try_from(index / 9 % 2).expect("0 or 1")],
        memory_bytes: 100 << 20,
        cpu_percent: 100,
        open_files: 100,
        log_lines: index,
    };
    let nodes: Vec<NodeSample> = (0..160_000).map(sample).collect();
    let violation = Violation {
        guarantee: Guarantee::Read,
        at_us: 1,
        what: long.clone(),
        evidence: vec![long; 5],
    };
    let violations = vec![violation; 5];
    let run = Run { faults: &faults, nodes: &nodes, violations: &violations, ..run(&history) };
    let page = render(&run);
    assert!(page.len() < PAGE_BYTES_MAX, "{} bytes", page.len());
    assert_eq!(data(&page)["faults_left_out"], 17_000);
}
