//! [`Predicate`]: the conditions of updates, used to select values instead.
//!
//! A missing field counts as `null`. A value that is not a JSON object has no fields, nor does a
//! missing value. So evaluating a predicate never fails.

use std::collections::BTreeMap;

use starling_event::Operator;

use super::conditions::OldValue;
use super::{Field, Parser, text};

/// Conditions on the fields of a value, all of which must hold.
#[derive(Debug, Default)]
pub struct Predicate(Vec<(Field, Test)>);

#[derive(Debug)]
enum Test {
    /// The operand of these two is the text of a value.
    Equal(String),
    NotEqual(String),
    /// The operand of these two is the sort key of a number.
    Min(Vec<u8>),
    Max(Vec<u8>),
}

impl Predicate {
    /// Reads conditions, each of which is an operator, a field and an operand.
    ///
    /// # Errors
    /// What is wrong with them, for people.
    pub fn parse<'a>(
        conditions: impl IntoIterator<Item = (Operator, &'a str, &'a [u8])>,
    ) -> Result<Self, &'static str> {
        let condition = |(operator, field, operand): (Operator, &str, &[u8])| {
            let operand = text(operand).ok_or("JSON is UTF-8")?;
            let value = || {
                let expected = r#"expected a JSON value, such as 7 or "placed""#;
                Parser::default().value(operand).map(str::to_owned).ok_or(expected)
            };
            let number = || sort_key(operand).ok_or("expected a JSON number, such as 1, -2 or 0.5");
            let test = match operator {
                Operator::IfEqual => Test::Equal(value()?),
                Operator::IfNotEqual => Test::NotEqual(value()?),
                Operator::Min => Test::Min(number()?),
                Operator::Max => Test::Max(number()?),
                _ => return Err("a condition is if_equal, if_not_equal, min or max"),
            };
            Ok((field.parse()?, test))
        };
        conditions.into_iter().map(condition).collect::<Result<_, _>>().map(Self)
    }

    /// Whether there are no conditions, so that every value meets them.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions hold for a value. `None` stands for a key without a value.
    pub fn holds_for(&self, value: Option<&[u8]>) -> bool {
        if self.is_empty() {
            return true;
        }
        let parser = &mut Parser::default();
        let mut value = OldValue::new(value.and_then(text).unwrap_or("{}"));
        // A number may be megabytes long, so each is read only once.
        let mut numbers = BTreeMap::new();
        self.0.iter().all(|(field, test)| match test {
            Test::Equal(wanted) => value.has(field, wanted, parser),
            Test::NotEqual(unwanted) => !value.has(field, unwanted, parser),
            Test::Min(bound) | Test::Max(bound) => {
                let read = || sort_key(value.field(field, parser));
                numbers.entry(&field.0).or_insert_with(read).as_ref().is_some_and(|number| {
                    if matches!(test, Test::Min(_)) { bound <= number } else { number <= bound }
                })
            }
        })
    }
}

fn sort_key(json: &str) -> Option<Vec<u8>> {
    Some(Parser::default().number(json)?.sort_key(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(operator: Operator, field: &str, operand: &str, value: &[u8]) -> bool {
        Predicate::parse([(operator, field, operand.as_bytes())]).unwrap().holds_for(Some(value))
    }

    #[test]
    fn conditions_mean_what_they_mean_in_updates() {
        let value = br#" {"state":"paid","total":10.50,"to":{"city":"Oslo"},"id":"7"}"#;
        assert!(holds(Operator::IfEqual, "total", "10.5", value));
        assert!(holds(Operator::IfEqual, "to.city", r#""Oslo""#, value));
        assert!(holds(Operator::IfEqual, "to.zip", "null", value));
        assert!(!holds(Operator::IfNotEqual, "state", r#""paid""#, value));
        assert!(holds(Operator::Min, "total", "10.5", value));
        assert!(holds(Operator::Max, "total", "1.05e1", value));
        assert!(!holds(Operator::Min, "total", "10.51", value));
        assert!(!holds(Operator::Min, "id", "0", value), "a string is not a number");
        assert!(!holds(Operator::Max, "missing", "0", value));
    }

    #[test]
    fn a_value_that_is_not_an_object_has_no_fields() {
        for value in [&b""[..], b"paid", b"[1]", b"{\"state\":", b"\xff"] {
            assert!(holds(Operator::IfEqual, "state", "null", value));
            assert!(holds(Operator::IfNotEqual, "state", "1", value));
            assert!(!holds(Operator::Min, "state", "0", value));
        }
    }

    #[test]
    fn changes_and_malformed_operands_are_not_conditions() {
        for (operator, field, operand) in [
            (Operator::Add, "a", "1"),
            (Operator::Min, "a", "\"1\""),
            (Operator::IfEqual, "a", "paid"),
            (Operator::IfEqual, "a..b", "1"),
        ] {
            assert!(Predicate::parse([(operator, field, operand.as_bytes())]).is_err());
        }
    }
}
