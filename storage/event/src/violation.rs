//! [`Violation`]: why a value does not fit the schema of its keyspace.

use std::fmt;

use bincode::{Decode, Encode};

/// How every message about a violation begins.
const LEAD: &str = "the value does not fit the schema: ";
/// The longest field and the longest problem, in bytes. Together they fit into any error message.
const TEXT_SIZE_MAX: usize = 200;

/// Why a value does not fit a schema. It never quotes the value, which may be erased later.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct Violation {
    /// The field, as in `address.city` or `items[2].count`. Empty for the whole value.
    pub field: String,
    /// The keyword of the schema that the field breaks, such as `minimum` or `required`. It is `json` if
    /// the value is not JSON, and `size` if checking it would take too long.
    pub rule: String,
    /// What is wrong with the field, such as `is less than 0`.
    pub problem: String,
}

impl Violation {
    /// Shortens long texts, and replaces the characters that would garble a message.
    #[doc(hidden)] // for nodes
    pub fn new(field: &str, rule: &str, problem: &str) -> Self {
        let clean = |text: &str| {
            let text = text.replace(|it: char| it.is_control() || it == '`', "\u{fffd}");
            let kept = &text[..text.floor_char_boundary(TEXT_SIZE_MAX)];
            if kept.len() < text.len() { format!("{kept}..") } else { text }
        };
        Self { field: clean(field), rule: clean(rule), problem: clean(problem) }
    }

    /// Finds the violation that an error message reports. The protocol's errors have only a code and
    /// a text, so this reverses the `Display` of this type.
    #[doc(hidden)] // for nodes
    pub fn reported_in(message: &str) -> Option<Self> {
        let (_, report) = message.split_once(LEAD)?;
        let (field, rest) = match report.strip_prefix("field `") {
            Some(named) => named.split_once("` ")?,
            None => ("", report.strip_prefix("it ")?),
        };
        let (problem, rest) = rest.split_once(" (rule `")?;
        let (rule, _) = rest.split_once('`')?;
        Some(Self { field: field.into(), rule: rule.into(), problem: problem.into() })
    }
}

// DO NOT CHANGE the wording: clients of other releases read it with `reported_in`.
impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { field, rule, problem } = self;
        if field.is_empty() {
            write!(f, "{LEAD}it {problem} (rule `{rule}`)")
        } else {
            write!(f, "{LEAD}field `{field}` {problem} (rule `{rule}`)")
        }
    }
}

impl std::error::Error for Violation {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_found_again_in_a_message_whatever_its_field_is_called() {
        let long = "ä".repeat(500);
        for field in ["", "a.b[2]", "x` (rule `y`)\n", LEAD, &long] {
            let violation = Violation::new(field, "pattern", "does not match \"`(a)\"");
            let message = format!("step 2: {violation}; nothing was written");
            assert!(message.len() < 512 && !message.contains('\n'));
            assert_eq!(Violation::reported_in(&message), Some(violation));
        }
        assert_eq!(
            Violation::new("total", "minimum", "is less than 0").to_string(),
            "the value does not fit the schema: field `total` is less than 0 (rule `minimum`)"
        );
        assert_eq!(Violation::reported_in("the key is empty"), None);
    }
}
