//! [`Array`]: a JSON array that an update changes. Its elements keep their text.
//!
//! Invariant: however many steps search the array, each element's identity is computed once.

use std::collections::BTreeMap;

use super::Parser;
use super::identity::Identity;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Array<'a> {
    /// `None` in place of an element that was removed.
    elements: Vec<Option<&'a str>>,
    /// The positions of equal elements, among the first `indexed`.
    positions: BTreeMap<Identity, Vec<usize>>,
    indexed: usize,
}

impl<'a> Array<'a> {
    pub(super) fn new(elements: Vec<&'a str>) -> Self {
        Self { elements: elements.into_iter().map(Some).collect(), ..Self::default() }
    }

    pub(super) fn append(&mut self, elements: Vec<&'a str>) {
        self.elements.extend(elements.into_iter().map(Some));
    }

    /// Appends each of the `elements` unless an equal one is there.
    pub(super) fn include(&mut self, elements: Vec<&'a str>, parser: &mut Parser) {
        self.index(parser);
        for element in elements {
            self.positions.entry(Identity::of(element, parser)).or_insert_with(|| {
                self.elements.push(Some(element));
                vec![self.elements.len() - 1]
            });
        }
        self.indexed = self.elements.len();
    }

    /// Removes all elements that equal one of these.
    pub(super) fn remove(&mut self, elements: &[&str], parser: &mut Parser) {
        self.index(parser);
        for element in elements {
            let equal = self.positions.remove(&Identity::of(element, parser));
            equal.into_iter().flatten().for_each(|position| self.elements[position] = None);
        }
    }

    fn index(&mut self, parser: &mut Parser) {
        let new = (self.indexed..).zip(self.elements[self.indexed..].iter().flatten());
        for (position, element) in new {
            self.positions.entry(Identity::of(element, parser)).or_default().push(position);
        }
        self.indexed = self.elements.len();
    }

    pub(super) fn write(&self, out: &mut String) {
        out.push('[');
        for (at, element) in self.elements.iter().flatten().enumerate() {
            out.extend((at > 0).then_some(','));
            out.push_str(element);
        }
        out.push(']');
    }
}
