//! [`OldValue`]: a stored value as conditions read it, those of an update or of a selection.
//!
//! A condition looks into the value only as deep as its operand goes. Values are equal as their
//! [`Identity`] says, but that of a whole object is never computed: conditions on the objects within
//! it would each compute theirs again.
//!
//! Invariant: however many conditions name a part of the value, that part is parsed once.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::identity::Identity;
use super::parser::Members;
use super::{DEPTH_MAX, Field, Parser};

/// Tells the parts of one text apart: the address and the length of a part.
type Place = (usize, usize);

/// One level of a JSON value.
enum Parsed<'a> {
    Object(Members<'a>),
    Array(Vec<&'a str>),
    /// Any other value, or one that cannot be taken apart.
    Scalar(Identity),
}

impl<'a> Parsed<'a> {
    fn of(text: &'a str, parser: &mut Parser) -> Self {
        let parts = match text.as_bytes().first() {
            Some(b'{') => parser.members(text).map(Self::Object),
            Some(b'[') => parser.elements(text).map(Self::Array),
            _ => None,
        };
        parts.unwrap_or_else(|| Self::Scalar(Identity::of(text, parser)))
    }
}

/// See the module documentation.
pub(super) struct OldValue<'a> {
    text: &'a str,
    parts: BTreeMap<Place, Rc<Parsed<'a>>>,
}

impl<'a> OldValue<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text: text.trim_start(), parts: BTreeMap::new() }
    }

    /// Whether a field has the value `wanted`. A missing field counts as `null`.
    pub(super) fn has(&mut self, field: &Field, wanted: &str, parser: &mut Parser) -> bool {
        let text = self.field(field, parser);
        self.equals(text, wanted, 0, parser)
    }

    /// The text of a field, which is `null` if the field is missing.
    pub(super) fn field(&mut self, field: &Field, parser: &mut Parser) -> &'a str {
        let mut text = self.text;
        for name in &field.0 {
            text = match &*self.parse(text, parser) {
                Parsed::Object(members) => members.get(name).copied().unwrap_or("null"),
                Parsed::Array(_) | Parsed::Scalar(_) => "null",
            };
        }
        text
    }

    fn parse(&mut self, part: &'a str, parser: &mut Parser) -> Rc<Parsed<'a>> {
        let known = self.parts.entry((part.as_ptr().addr(), part.len()));
        Rc::clone(known.or_insert_with(|| Rc::new(Parsed::of(part, parser))))
    }

    fn equals(&mut self, part: &'a str, wanted: &str, depth: usize, parser: &mut Parser) -> bool {
        let bracket = |text: &str| text.bytes().next().filter(|first| b"{[".contains(first));
        if DEPTH_MAX <= depth || bracket(part) != bracket(wanted) {
            return part == wanted;
        }
        let (found, wanted) = (self.parse(part, parser), Parsed::of(wanted, parser));
        let mut equals = |part, wanted| self.equals(part, wanted, depth + 1, parser);
        match (&*found, &wanted) {
            (Parsed::Object(found), Parsed::Object(wanted)) => {
                found.len() == wanted.len()
                    && found.keys().eq(wanted.keys())
                    && found.values().zip(wanted.values()).all(|(one, other)| equals(one, other))
            }
            (Parsed::Array(found), Parsed::Array(wanted)) => {
                found.len() == wanted.len()
                    && found.iter().zip(wanted).all(|(one, other)| equals(one, other))
            }
            (Parsed::Scalar(found), Parsed::Scalar(wanted)) => found == wanted,
            _ => false,
        }
    }
}
