//! [`Array`]: a JSON array that an update changes. Its elements keep their text.

use std::collections::BTreeSet;

use super::identity::{Identity, elements};

/// See the module documentation.
#[derive(Default)]
pub(super) struct Array<'a>(Vec<Element<'a>>);

struct Element<'a> {
    text: &'a str,
    /// `None` until the element is compared.
    identity: Option<Identity>,
}

impl Element<'_> {
    fn identity(&mut self, parsed: &mut usize) -> Identity {
        *parsed += 1;
        *self.identity.get_or_insert_with(|| Identity::of(self.text, parsed))
    }
}

impl<'a> Array<'a> {
    /// `None` unless the text is an array.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let elements = elements(text)?.into_iter();
        Some(Self(elements.map(|text| Element { text, identity: None }).collect()))
    }

    pub(super) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Appends each element of `other` unless an equal one is there.
    pub(super) fn include(&mut self, mut other: Self, parsed: &mut usize) {
        let mut missing = other.identities(parsed);
        for element in &mut self.0 {
            missing.remove(&element.identity(parsed));
        }
        other.0.retain_mut(|element| missing.remove(&element.identity(parsed)));
        self.append(other);
    }

    /// Removes all elements that equal one of `other`.
    pub(super) fn remove(&mut self, mut other: Self, parsed: &mut usize) {
        let unwanted = other.identities(parsed);
        self.0.retain_mut(|element| !unwanted.contains(&element.identity(parsed)));
    }

    fn identities(&mut self, parsed: &mut usize) -> BTreeSet<Identity> {
        self.0.iter_mut().map(|element| element.identity(parsed)).collect()
    }

    pub(super) fn write(&self, out: &mut String) {
        out.push('[');
        for (at, element) in self.0.iter().enumerate() {
            out.extend((0 < at).then_some(','));
            out.push_str(element.text);
        }
        out.push(']');
    }
}
