use proptest::prelude::*;
use starling_event::Operator::{
    self, Add, Append, Exists, IfEqual, IfNotEqual, Include, Initial, Max, Merge, Min, Remove,
};
use starling_event::RejectionReason;

use super::{Field, Number, Parser, Patch};

fn patch(steps: &[(Operator, &str, &str)]) -> Result<Patch, &'static str> {
    Patch::decode(&Patch::encode(steps, 200))
}

fn apply(value: &str, steps: &[(Operator, &str, &str)]) -> Result<String, RejectionReason> {
    patch(steps)
        .unwrap()
        .apply(Some(value.as_bytes()), &mut Parser::default())
        .map_err(|it| it.reason)
}

#[test]
fn a_merge_changes_only_what_it_names() {
    for (value, merge, new) in [
        (
            r#"{"z": 1.10, "id": 123456789012345678901234567890, "l": [1e2, "\u00e9"]}"#,
            r#"{"y":2.50,"b":1}"#,
            r#"{"z":1.10,"id":123456789012345678901234567890,"l":[1e2, "\u00e9"],"y":2.50,"b":1}"#,
        ),
        (
            r#"{"a":{"x":1,"y":2},"b":3}"#,
            r#"{"a":{"x":null,"z":[null]},"b":null}"#,
            r#"{"a":{"y":2,"z":[null]}}"#,
        ),
        (r#"{"a":7,"n":null}"#, r#"{"a":{"b":{"c":null}}}"#, r#"{"a":{"b":{}},"n":null}"#),
        ("\u{feff} {\"q\\\"\":1}\r\n", "\u{feff}{}\n", r#"{"q\"":1}"#),
    ] {
        assert_eq!(apply(value, &[(Merge, "", merge)]).unwrap(), new);
    }
}

#[test]
fn sums_are_exact() {
    let nines = "9".repeat(38);
    for (number, amount, sum) in [
        ("0.1", "0.2", Some("0.3")),
        ("19.90", "1", Some("20.90")),
        ("0.05", "-0.1", Some("-0.05")),
        ("1e3", "-25E-1", Some("997.5")),
        ("-1", "1", Some("0")),
        ("18446744073709551615", "1", Some("18446744073709551616")),
        (&nines, "1", None),
        ("1e400", "1", None),
        ("100000000000000000000", "1e-18", None),
    ] {
        let new = sum.map(|sum| format!(r#"{{"n":{sum}}}"#)).ok_or(RejectionReason::Overflow);
        assert_eq!(apply(&format!(r#"{{"n":{number}}}"#), &[(Add, "n", amount)]), new);
    }
    let new = apply("{}", &[(Add, "a.b", "2"), (Add, "/c.d~1", "3")]);
    assert_eq!(new.unwrap(), r#"{"a":{"b":2},"c.d/":3}"#);
}

#[test]
fn a_residue_of_floats_makes_no_later_sum_overflow() {
    let sum = |number: &str, amount| apply(&format!(r#"{{"n":{number}}}"#), &[(Add, "n", amount)]);
    let residue = "5.551115123125783e-17";
    assert_eq!(sum("1", residue).unwrap(), r#"{"n":1.00000000000000005551115123125783}"#);
    assert_eq!(sum(residue, "1e19").unwrap(), r#"{"n":10000000000000000000.000000000000000056}"#);
    assert_eq!(sum("0e-2000000000", "-2").unwrap(), format!(r#"{{"n":-2.{}}}"#, "0".repeat(37)));
    assert_eq!(sum(residue, "1e20"), Err(RejectionReason::Overflow));
}

#[test]
fn conditions_compare_the_old_value_as_json() {
    let value = r#"{"state":"pl\u0061ced","n":1.0,"to":{"a":[1,2],"b":null}}"#;
    let holds = |step| match apply(value, &[(Merge, "", r#"{"state":"paid","n":2}"#), step]) {
        Err(reason) => reason != RejectionReason::ConditionFailed,
        Ok(_) => true,
    };
    for (field, operand, is_equal) in [
        ("state", r#""placed""#, true),
        ("state", r#""paid""#, false),
        ("n", " 1e0", true),
        ("n", r#""1.0""#, false),
        ("to", r#"{"b":null, "a":[1,2.0]}"#, true),
        ("to.a", "[2,1]", false),
        ("missing.x", "null", true),
        ("n.x", "null", true),
    ] {
        assert_eq!(holds((IfEqual, field, operand)), is_equal, "{field} {operand}");
        assert_eq!(holds((IfNotEqual, field, operand)), !is_equal, "{field} {operand}");
    }
}

#[test]
fn arrays_gain_and_lose_elements() {
    let value = r#"{"a":[1, 2.50, {"x":1,"y":2}, 1],"n":null,"s":"text"}"#;
    let changed = |step| {
        let new = apply(value, &[step])?;
        Ok(step.1.parse::<Field>().unwrap().find(new.as_bytes()).unwrap().to_owned())
    };
    assert_eq!(changed((Append, "a", "[1]")).unwrap(), r#"[1,2.50,{"x":1,"y":2},1,1]"#);
    assert_eq!(changed((Include, "a", "[2.5,3,3]")).unwrap(), r#"[1,2.50,{"x":1,"y":2},1,3]"#);
    assert_eq!(changed((Remove, "a", r#"[1.0,{"y":2,"x":1},7]"#)).unwrap(), "[2.50]");
    assert_eq!(changed((Append, "n", "[[]]")).unwrap(), "[[]]");
    assert_eq!(changed((Include, "b.c", "[true]")).unwrap(), "[true]");
    assert_eq!(changed((Remove, "s", "[1]")), Err(RejectionReason::NotArray));
    let replaced = apply("{}", &[(Append, "a", "[1]"), (Merge, "", r#"{"a":{"b":1}}"#)]);
    assert_eq!(replaced.unwrap(), r#"{"a":{"b":1}}"#);
}

#[test]
fn initial_fields_come_first_and_only_for_a_new_value() {
    let steps = [(Add, "n", "1"), (Initial, "", r#"{"n":10,"since":2026}"#)];
    assert_eq!(
        patch(&steps).unwrap().apply(None, &mut Parser::default()).unwrap(),
        r#"{"n":11,"since":2026}"#
    );
    assert_eq!(apply("{}", &steps).unwrap(), r#"{"n":1}"#);
}

#[test]
fn a_rejection_names_its_cause() {
    let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(190));
    for (value, step, reason) in [
        ("paid", (Add, "n", "1"), RejectionReason::NotJson),
        ("{} {}", (Add, "n", "1"), RejectionReason::NotJson),
        (r#"{"a":{"\ud800":1}}"#, (Merge, "", r#"{"a":{}}"#), RejectionReason::NotJson),
        ("[1]", (Merge, "", "{}"), RejectionReason::NotObject),
        (r#"{"a":[1]}"#, (Add, "a.0", "1"), RejectionReason::NotObject),
        (r#"{"n":"1"}"#, (Add, "n", "1"), RejectionReason::NotNumber),
        ("{}", (Min, "n", "0"), RejectionReason::NotNumber),
        (r#"{"n":1.01}"#, (Max, "n", "1"), RejectionReason::AboveMaximum),
        (&large, (Add, "n", "1"), RejectionReason::TooLarge),
    ] {
        assert_eq!(apply(value, &[step]), Err(reason), "{value}");
    }
    let sell = [(Min, "n", "0.0"), (Add, "n", "-1")];
    assert_eq!(apply(r#"{"n":1}"#, &sell).unwrap(), r#"{"n":0}"#);
    assert_eq!(apply(r#"{"n":0}"#, &sell), Err(RejectionReason::BelowMinimum));
    assert_eq!(
        patch(&[(Exists, "", "")]).unwrap().apply(None, &mut Parser::default()),
        Err(RejectionReason::NoValue.into())
    );
}

#[test]
fn many_steps_parse_no_more_of_a_large_value_than_one() {
    let value = format!(r#"{{"a":{{"n":{},"count":0}}}}"#, "9".repeat(50_000));
    let parsed = |steps: &[(Operator, &str, &str)]| {
        let patch = Patch::decode(&Patch::encode(steps, 1 << 20)).unwrap();
        let mut parser = Parser::default();
        patch.apply(Some(value.as_bytes()), &mut parser).unwrap();
        parser.bytes()
    };
    let steps = [
        (Min, "a.n", "1"),
        (Max, "/a/n", "1e50000"),
        (Add, "a.count", "1"),
        (Merge, "", r#"{"a":{"b":1}}"#),
    ];
    let once = parsed(&steps[..1]);
    assert!((2 * value.len()..3 * value.len()).contains(&once), "{once}");
    assert!(parsed(&steps.repeat(32)) < once + 100);
}

#[test]
fn each_bound_on_a_field_counts() {
    let steps = [(Min, "a", "1"), (Max, "b", "9"), (Max, "a", "5"), (Min, "/a", "5.01")];
    let rejected = patch(&steps)
        .unwrap()
        .apply(Some(br#"{"a":5,"b":7}"#), &mut Parser::default())
        .unwrap_err();
    assert_eq!((rejected.reason, rejected.step), (RejectionReason::BelowMinimum, Some(3)));
}

#[test]
fn malformed_steps_are_refused() {
    let deep = format!("{}1{}", r#"{"a":"#.repeat(10_000), "}".repeat(10_000));
    for step in [
        (Merge, "", "[]"),
        (Merge, "", "{"),
        (Merge, "", &deep),
        (Add, "n", "NaN"),
        (Add, "n", "1,5"),
        (Add, "a..b", "1"),
        (Add, "/~", "1"),
        (Min, "", "1"),
        (IfEqual, "a", "placed"),
        (Append, "a", "1"),
        (Initial, "", "[]"),
    ] {
        assert!(patch(&[step]).is_err(), "{step:?}");
    }
    assert!(patch(&[(Exists, "", ""); 129]).is_err());
    assert!("a.a".parse::<Field>().unwrap().find(deep.as_bytes()).is_some());
}

proptest! {
    #[test]
    fn sort_keys_are_in_the_order_of_their_numbers(pair in [(-120..120_i64, 0..4_u32), (-120..120_i64, 0..4_u32)]) {
        let [a, b] = pair.map(|(digits, zeros)| digits * 10_i64.pow(zeros));
        let [x, y] = pair.map(|(digits, zeros)| {
            Number::parse(&format!("{digits}.0e{}", i64::from(zeros) - 3)).unwrap().sort_key(9)
        });
        prop_assert_eq!(a.cmp(&b), x.cmp(&y));
        prop_assert_eq!(a == b, x.starts_with(&y));
    }
}
