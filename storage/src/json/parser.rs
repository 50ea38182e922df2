//! [`Parser`]: the one place that parses the JSON of values and of updates, and so measures that work.
//!
//! It parses one level at a time. So each object or array around a part of a value is another pass over
//! that part, and callers must keep what they have parsed.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::Number;

/// The members of an object, each with its text.
pub(super) type Members<'a> = BTreeMap<String, &'a str>;

/// The number of a step's operator, its field and its operand.
type EncodedStep = (usize, String, String);

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    bytes: usize,
}

impl Parser {
    /// The bytes that it has passed over.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts a text that is about to be parsed.
    fn count<'a>(&mut self, text: &'a str) -> &'a str {
        self.bytes += text.len();
        text
    }

    /// The text without the white space around it; `None` unless it is JSON.
    pub(super) fn value<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        serde_json::from_str(self.count(text)).ok().map(RawValue::get)
    }

    /// `None` unless it is an object. Of two members with one name, the last counts.
    pub(super) fn members<'a>(&mut self, object: &'a str) -> Option<Members<'a>> {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(self.count(object)).ok()?;
        Some(members.into_iter().map(|(name, value)| (name, value.get())).collect())
    }

    /// The text of each element; `None` unless it is an array.
    pub(super) fn elements<'a>(&mut self, array: &'a str) -> Option<Vec<&'a str>> {
        let elements: Vec<&RawValue> = serde_json::from_str(self.count(array)).ok()?;
        Some(elements.into_iter().map(RawValue::get).collect())
    }

    pub(super) fn string(&mut self, text: &str) -> Option<String> {
        serde_json::from_str(self.count(text)).ok()
    }

    pub(super) fn number(&mut self, text: &str) -> Option<Number> {
        Number::of_json(self.value(text)?)
    }

    /// The size limit and the steps of a patch, as [`Patch::encode`](super::Patch::encode) gives them.
    pub(super) fn steps(&mut self, bytes: &[u8]) -> Option<(usize, Vec<EncodedStep>)> {
        serde_json::from_str(self.count(str::from_utf8(bytes).ok()?)).ok()
    }
}
