//! [`OldValue`]: the value before an update, as the update's conditions read it.
//!
//! Invariant: however many conditions name a part of the value, each object around that part is
//! parsed once.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::Field;
use super::field::members;
use super::identity::Identity;

/// See the module documentation. The maps' keys are the names that lead to a part.
pub(super) struct OldValue<'a> {
    text: &'a str,
    /// A part that is no object has no members.
    objects: BTreeMap<&'a [String], BTreeMap<String, &'a RawValue>>,
    identities: BTreeMap<&'a [String], Identity>,
}

impl<'a> OldValue<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, objects: BTreeMap::new(), identities: BTreeMap::new() }
    }

    /// The identity of a field's value. A missing field counts as `null`.
    pub(super) fn identity(&mut self, field: &'a Field, parsed: &mut usize) -> Identity {
        let mut text = self.text;
        for (depth, name) in field.0.iter().enumerate() {
            let object = self.objects.entry(&field.0[..depth]).or_insert_with(|| {
                *parsed += text.len();
                members(text).unwrap_or_default()
            });
            text = object.get(name).map_or("null", |value| value.get());
        }
        *self.identities.entry(&field.0).or_insert_with(|| Identity::of(text, parsed))
    }
}
