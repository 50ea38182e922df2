//! The conditions of a scan or a query, and the filter of a queue, as JSON. Each kind of condition maps
//! fields to operands, as in an update.

use std::str::FromStr;

use serde::Deserialize;
use serde_json::{Map, Value};
use starling_client::{Bytes, Conditions, EventKind, JobFilter};
use starling_wire::Operator;

use super::JsonBytes;
use super::bounded::{JsonText, NoText};
use super::updates::operands;

const OPERATORS: [Operator; 4] =
    [Operator::IfEqual, Operator::IfNotEqual, Operator::Min, Operator::Max];
/// The names of those operators in conditions on a value, and on the value before an event.
const OF_VALUE: [&str; 4] = ["if_equal", "if_not_equal", "min", "max"];
const OF_PREVIOUS: [&str; 4] = ["was", "was_not", "was_min", "was_max"];

/// The conditions of a scan or a query, as the text of a JSON object.
#[derive(Debug)]
pub(crate) struct Where(pub(crate) Conditions);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WantedConditions {
    if_equal: JsonText,
    if_not_equal: JsonText,
    min: JsonText,
    max: JsonText,
}

impl FromStr for Where {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let NoText(WantedConditions { if_equal, if_not_equal, min, max }) =
            serde_json::from_str(text).map_err(|error| format!("expected conditions: {error}"))?;
        conditions(OF_VALUE, [if_equal, if_not_equal, min, max]).map(Self)
    }
}

/// The filter of a queue, as a request names it.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct WantedFilter {
    prefix: JsonBytes,
    kinds: NoText<Vec<String>>,
    if_equal: JsonText,
    if_not_equal: JsonText,
    min: JsonText,
    max: JsonText,
    was: JsonText,
    was_not: JsonText,
    was_min: JsonText,
    was_max: JsonText,
    became: JsonText,
}

impl WantedFilter {
    /// The error says what is wrong with the filter.
    pub(crate) fn into_filter(self) -> Result<JobFilter, String> {
        let kinds = self.kinds.0.iter().map(|kind| kind.parse());
        let kinds: Vec<EventKind> =
            kinds.collect::<Result<_, _>>().map_err(|why| format!("kinds: {why}"))?;
        let mut filter = JobFilter::new()
            .prefix(self.prefix.0)
            .kinds(kinds)
            .new_value(conditions(
                OF_VALUE,
                [self.if_equal, self.if_not_equal, self.min, self.max],
            )?)
            .previous_value(conditions(
                OF_PREVIOUS,
                [self.was, self.was_not, self.was_min, self.was_max],
            )?);
        for (field, operand) in operands("became", self.became.0.as_ref())? {
            filter = filter.became(&field, Bytes::from(operand.get().to_owned()));
        }
        Ok(filter)
    }
}

fn conditions(names: [&str; 4], texts: [JsonText; 4]) -> Result<Conditions, String> {
    let mut conditions = Conditions::new();
    for ((name, text), operator) in names.into_iter().zip(texts).zip(OPERATORS) {
        for (field, operand) in operands(name, text.0.as_ref())? {
            conditions = conditions.with(operator, &field, Bytes::from(operand.get().to_owned()));
        }
    }
    Ok(conditions)
}

/// The filter of a queue, with only the parts that it has.
pub fn filter(filter: &JobFilter) -> Value {
    let mut shown = Map::new();
    if !filter.prefix.is_empty() {
        shown.insert("prefix".to_owned(), super::bytes(&filter.prefix));
    }
    if !filter.kinds.is_empty() {
        shown.insert("kinds".to_owned(), filter.kinds.iter().map(|kind| kind.name()).collect());
    }
    let parts =
        [(OF_VALUE, &filter.new), (OF_PREVIOUS, &filter.previous), (["became"; 4], &filter.became)];
    for (names, conditions) in parts {
        for (operator, field, operand) in conditions.iter() {
            let name = names[OPERATORS.iter().position(|known| *known == operator).unwrap_or(0)];
            shown.entry(name).or_insert(Value::Null)[field] =
                serde_json::from_slice(operand).unwrap_or_default();
        }
    }
    shown.into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<JobFilter, String> {
        serde_json::from_str::<WantedFilter>(text).map_err(|error| error.to_string())?.into_filter()
    }

    #[test]
    fn a_filter_is_read_as_it_is_shown() {
        let shown = json!({
            "prefix": "a/", "kinds": ["put", "expire"], "if_not_equal": {"a.b": null}, "min": {"n": 1},
            "was": {"state": "new"}, "was_max": {"n": 2.5}, "became": {"state": "payé"},
        });
        let parsed = parse(&shown.to_string()).unwrap();
        assert_eq!(filter(&parsed), shown);
    }

    #[test]
    fn a_malformed_filter_is_refused_with_its_cause() {
        for (text, cause) in [
            (r#"{"kinds":["update"]}"#, "kinds: expected put"),
            (r#"{"was_min":{"n":"1"}}"#, "was_min maps"),
            (r#"{"became":"paid"}"#, "became maps"),
            (r#"{"equal":{}}"#, "unknown field"),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
