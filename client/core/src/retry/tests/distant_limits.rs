//! Writes whose limits are further away than the silence timeout, because the nodes have been slow.

use super::*;

/// A put whose first attempt was refused after four seconds, and whose second is on its way.
fn after_slow_refusal() -> Rig {
    let mut rig = Rig::new(&put(None), |options| options.deadline = at(60_000));
    rig.round();
    rig.at(4_000, error(Role::First, ErrorCode::Overloaded));
    assert_eq!(rig.round(), "connect 2, send attempt 0, stamped 0 to 12002; wake at 5001");
    rig
}

#[test]
fn a_silent_node_may_answer_for_as_long_as_no_other_attempt_could_begin() {
    let mut rig = after_slow_refusal();
    assert_eq!(rig.at(5_001, SILENT), "wait until 11901; avoid 2");
    assert_eq!(rig.at(5_200, written(Role::First, 4_100)), "answer from First");
}

#[test]
fn waiting_for_a_silent_node_does_not_delay_the_next_attempt() {
    let mut rig = after_slow_refusal();
    rig.at(5_001, SILENT);
    assert_eq!(rig.at(11_901, SILENT), "pause; avoid 2; refresh");
    assert!(rig.round().starts_with("connect 3, send attempt 1, stamped 12002 to"));
    assert!(rig.now < at(11_910));
}

#[test]
fn a_write_whose_limit_is_its_deadline_does_not_fail_early() {
    let mut rig = Rig::new(&put(Some(Condition::Absent)), |options| options.deadline = at(9_000));
    rig.round();
    rig.at(3_100, error(Role::First, ErrorCode::Overloaded));
    assert!(rig.round().contains("stamped 0 to 900"));
    assert_eq!(rig.at(4_101, SILENT), "wait until 8899; avoid 2");
    assert_eq!(rig.at(4_200, written(Role::First, 3_200)), "answer from First");
}
