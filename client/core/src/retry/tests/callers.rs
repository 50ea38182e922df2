//! Requests that a node makes for a client of HTTP, and the limits of changes that name no key.

use super::*;

fn packed(ms: u64) -> u64 {
    HybridTime::new(START_MS + ms, 0).packed()
}

fn for_caller(condition: Option<Condition>, caller: Caller) -> Rig {
    Rig::new(&put(condition), |options| {
        options.is_repeated = true;
        options.caller = Some(caller);
    })
}

#[test]
fn no_attempt_outlasts_the_limit_of_the_caller() {
    let mut rig = for_caller(None, Caller { until: packed(100), is_first: true });
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 81; wake at 80");
    assert_eq!(rig.at(80, SILENT), "hedge at 2: attempt 1, stamped 81 to 100; avoid 1");
    assert_eq!(rig.at(1080, SILENT), "unknown: node 1 stopped responding; avoid 1; refresh");

    let mut rig = for_caller(None, Caller { until: packed(100), is_first: true });
    rig.now = at(100);
    assert!(rig.tell(Event::Resume).starts_with("nothing: the time that the client allowed"));
}

#[test]
fn an_attempt_just_before_the_limit_still_waits_for_its_answer() {
    let mut rig = for_caller(None, Caller { until: packed(2), is_first: true });
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 0 to 2; wake at 80");
    assert_eq!(rig.at(80, SILENT), "wait until 160; avoid 1");
}

#[test]
fn a_node_that_wakes_up_after_the_limit_sends_no_hedge() {
    let mut rig = for_caller(None, Caller { until: packed(400), is_first: true });
    rig.round();
    assert_eq!(rig.at(2000, SILENT), "wait until 2080; avoid 1");
}

#[test]
fn a_caller_without_limits_gets_short_attempts_and_none_after_it_has_left() {
    let mut rig = for_caller(None, Caller::default());
    rig.resume();
    let slow = Event::Connected { usual_time: Duration::from_millis(800), progress: (0, 0) };
    assert_eq!(rig.tell(slow), "send attempt 1, stamped 0 to 1001; wake at 1000");
    rig.cluster.has_caller_left.set(true);
    assert!(rig.at(2000, error(Role::First, ErrorCode::Overloaded)).starts_with("unknown"));
}

#[test]
fn only_a_first_plain_write_skips_the_search_for_earlier_attempts() {
    let first = Caller { until: packed(400), is_first: true };
    assert!(for_caller(None, first).round().contains("attempt 0"));
    assert!(for_caller(None, Caller { is_first: false, ..first }).round().contains("attempt 1"));
    let mut conditional = for_caller(Some(Condition::Absent), first);
    assert!(conditional.round().contains("attempt 1"));
    assert!(conditional.at(400, error(Role::First, ErrorCode::Unavailable)).starts_with("nothing"));
}

#[test]
fn a_call_follows_the_attempts_that_an_earlier_call_has_left_open() {
    let mut rig = Rig::new(&put(None), |options| options.after = packed(601));
    assert_eq!(rig.resume(), "pause");
    assert_eq!(rig.round(), "connect 1, send attempt 0, stamped 601 to 682; wake at 681");
}

#[test]
fn a_long_change_gets_more_time_after_each_late_attempt_but_never_past_its_deadline() {
    let mut rig = Rig::new(&put(None), |options| {
        options.scope = Scope::Any;
        options.deadline = at(6000);
    });
    assert!(rig.round().contains("stamped 0 to 1001"));
    for (failed_at, window) in [(1100, 2000), (3300, 2700)] {
        rig.at(failed_at, error(Role::First, ErrorCode::Failed));
        rig.round();
        let Action::Send { header, .. } = rig.action else { panic!("{:?}", rig.action) };
        assert!(since_start(header.until).abs_diff(failed_at + window) < 10, "{header:?}");
    }
}
