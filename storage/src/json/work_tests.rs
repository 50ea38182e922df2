//! The work of updates and indexes, compared with the sizes of the value and the request.

use proptest::prelude::*;
use starling_event::Operator;

use super::identity::Identity;
use super::{IndexedFields, Parser, Patch};

/// `inner` within this many objects, each of which has it as its member `a`.
fn nested(depth: usize, inner: &str) -> String {
    format!("{}{inner}{}", r#"{"a":"#.repeat(depth), "}".repeat(depth))
}

fn path(depth: usize) -> String {
    vec!["a"; depth].join(".")
}

/// A large value that is at most two levels deep.
fn large() -> impl Strategy<Value = String> {
    let array = |element: &str| format!("[{}]", [element; 1000].join(","));
    let scalars = [format!("{:?}", "x".repeat(5000)), "9".repeat(5000)];
    prop::sample::select([&["1", r#"{"a":1}"#, "[1]"].map(array)[..], &scalars].concat())
}

/// A step of any kind that a value of this depth may pass, or that at least ends no update before the
/// other steps have had their turn.
fn step(depth: usize) -> impl Strategy<Value = (Operator, String, String)> {
    let kinds = (prop::sample::select(Operator::ALL.to_vec()), 1..=depth, 0..=depth);
    kinds.prop_map(move |(operator, level, operand_depth)| {
        let (field, operand) = match operator {
            Operator::Merge | Operator::Initial => (String::new(), nested(level - 1, r#"{"b":1}"#)),
            Operator::IfEqual => (format!("{}.missing", path(level.min(15))), "null".to_owned()),
            Operator::IfNotEqual => (path(level), nested(operand_depth, "[0]")),
            Operator::Append | Operator::Include | Operator::Remove => {
                (path(depth), "[0]".to_owned())
            }
            Operator::Add => ("count".to_owned(), "1".to_owned()),
            Operator::Min => (path(depth), "0".to_owned()),
            Operator::Max => (path(depth), "1e9999".to_owned()),
            Operator::Exists | Operator::InitialTtl => (String::new(), String::new()),
        };
        (operator, field, operand)
    })
}

fn small_json() -> impl Strategy<Value = String> {
    let scalars = ["1", "1.0", "2", r#""a""#, r#""\u0061""#, "null", "true", "[]", "{}"];
    let scalar = prop::sample::select(scalars.to_vec()).prop_map(str::to_owned);
    scalar.prop_recursive(2, 4, 2, |inner| {
        (inner.clone(), inner, 0..4).prop_map(|(one, other, form)| match form {
            0 => format!("[{one}, {other}]"),
            1 => format!(r#"{{"a":{one},"b":{other}}}"#),
            2 => format!(r#"{{"b":{other}, "a":{one}}}"#),
            _ => format!(r#"{{"\ud800":{one}}}"#),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_update_passes_over_each_level_twice_whatever_its_steps(
        (depth, steps) in (1..=16_usize)
            .prop_flat_map(|depth| (Just(depth), prop::collection::vec(step(depth), 1..128))),
        inner in large(),
    ) {
        let value = nested(depth, &inner);
        let steps: Vec<_> = steps.iter().map(|(kind, field, operand)| (*kind, &field[..], &operand[..])).collect();
        let request = Patch::encode(&steps, 1 << 20);
        let mut parser = Parser::default();
        let patch = Patch::decode_with(&request, &mut parser).unwrap();
        // A rejected update has done its work too.
        drop(patch.apply(Some(value.as_bytes()), &mut parser));
        let levels = depth + 3;
        prop_assert!(parser.bytes() <= levels * (2 * value.len() + request.len()), "{parser:?}");
    }

    #[test]
    fn an_index_passes_over_each_level_once_for_each_field(
        depth in 1..=16_usize,
        levels in prop::collection::vec(1..=16_usize, 0..4),
        inner in large(),
    ) {
        let value = nested(depth, &inner);
        let mut fields: Vec<String> = levels.into_iter().map(path).collect();
        fields.push(format!("$.{}[*].a", path(depth)));
        let index = IndexedFields::parse(&fields.iter().map(String::as_str).collect::<Vec<_>>());
        let mut parser = Parser::default();
        index.unwrap().find_with(value.as_bytes(), &mut parser);
        prop_assert!(parser.bytes() <= fields.len() * (depth + 2) * value.len(), "{parser:?}");
    }

    #[test]
    fn a_condition_holds_for_the_values_that_an_array_takes_for_equal(
        one in small_json(),
        other in small_json(),
        depth in prop::sample::select(vec![0, 14, 15, 16]),
    ) {
        let respelled = one.replace("1.0", "1").replace(r"\u0061", "a").replace(", ", ",");
        for other in [other, respelled] {
            let [one, other] = [&one, &other].map(|inner| nested(depth, inner));
            let parser = &mut Parser::default();
            let patch = Patch::decode(&Patch::encode(&[(Operator::IfEqual, "a", &other)], 1 << 20));
            let holds = patch.unwrap().apply(Some(nested(1, &one).as_bytes()), parser).is_ok();
            prop_assert_eq!(holds, Identity::of(&one, parser) == Identity::of(&other, parser));
        }
    }
}
