//! [`Inference`]: proposes a schema that a number of values fit.
//!
//! Invariants:
//!
//! - Every value that was added fits the proposal, and the proposal is small enough to be a schema.
//! - The proposal has names of fields, but nothing else from the values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::formats::{is_date, is_date_time};
use crate::shape::type_of;

/// An object whose values have more different names than this is a map, whose names are data.
const FIELDS_OF_OBJECT_MAX: usize = 200;
/// The same once the proposal is full, as it soon is if the members of a map are objects.
const FIELDS_IF_CROWDED_MAX: usize = 8;
/// How many fields a proposal may have at all depths.
const FIELDS_MAX: usize = 350;
const NAME_SIZE_MAX: usize = 48;
const DEPTH_MAX: usize = 8;

/// Collects the types and fields of values, in bounded memory.
#[derive(Debug, Default)]
pub struct Inference {
    root: Seen,
    /// The number of fields and array items that have been noted.
    parts: usize,
}

/// What was seen at one place in the values.
#[derive(Debug, Default)]
struct Seen {
    count: u64,
    types: BTreeSet<&'static str>,
    /// The formats of the strings, with `None` for a string that has none.
    formats: BTreeSet<Option<&'static str>>,
    objects: u64,
    /// Each field, with its rank in the order in which the fields first appeared.
    fields: BTreeMap<String, (usize, Self)>,
    items: Option<Box<Self>>,
    /// Whether its fields and items have become too many or too deep to note.
    has_overflowed: bool,
}

impl Inference {
    /// Takes a value into account. Returns `false` if it is not JSON.
    pub fn add(&mut self, value: &[u8]) -> bool {
        let Ok(value) = serde_json::from_slice(value) else { return false };
        self.root.add(&value, &mut self.parts, 0);
        true
    }

    /// The schema, as indented JSON.
    pub fn proposal(&self) -> String {
        let mut schema = Map::new();
        schema.insert("$schema".into(), "https://json-schema.org/draft/2020-12/schema".into());
        schema.extend(self.root.keywords());
        format!("{:#}", Value::Object(schema))
    }
}

impl Seen {
    fn add(&mut self, value: &Value, parts: &mut usize, depth: usize) {
        self.count += 1;
        self.types.insert(type_of(value));
        match value {
            Value::String(text) => _ = self.formats.insert(format_of(text)),
            Value::Array(items) => items.iter().for_each(|item| self.add_item(item, parts, depth)),
            Value::Object(members) => {
                self.objects += 1;
                for (name, member) in members {
                    self.add_member(name, member, parts, depth);
                }
            }
            _ => {}
        }
    }

    fn add_item(&mut self, item: &Value, parts: &mut usize, depth: usize) {
        if self.items.is_none() && self.claim_room(parts, depth) {
            self.items = Some(Box::default());
        }
        if let Some(items) = &mut self.items {
            items.add(item, parts, depth + 1);
        }
    }

    fn add_member(&mut self, name: &str, member: &Value, parts: &mut usize, depth: usize) {
        if !self.fields.contains_key(name) {
            let is_field = name.len() <= NAME_SIZE_MAX && !name.contains(char::is_control);
            let most = if FIELDS_MAX <= *parts && self.has_members_alike() {
                FIELDS_IF_CROWDED_MAX
            } else {
                FIELDS_OF_OBJECT_MAX
            };
            if most <= self.fields.len() {
                *parts -= self.fields.values().map(|(_, field)| field.parts()).sum::<usize>();
                self.fields.clear();
                self.has_overflowed = true;
            }
            if !is_field || !self.claim_room(parts, depth) {
                return;
            }
            self.fields.insert(name.to_owned(), (*parts, Self::default()));
        }
        if let Some((_, field)) = self.fields.get_mut(name) {
            field.add(member, parts, depth + 1);
        }
    }

    /// Whether all members have the same types, as those of a map do.
    fn has_members_alike(&self) -> bool {
        let mut types = self.fields.values().map(|(_, field)| &field.types);
        types.next().is_some_and(|first| types.all(|other| other == first))
    }

    /// The number of parts that this one counts for, with those within it.
    fn parts(&self) -> usize {
        let fields = self.fields.values().map(|(_, field)| field);
        1 + fields.chain(self.items.as_deref()).map(Self::parts).sum::<usize>()
    }

    /// Whether a new part may be noted here. A refusal is final, because a part that was noted later
    /// would not describe the earlier values.
    fn claim_room(&mut self, parts: &mut usize, depth: usize) -> bool {
        self.has_overflowed |= FIELDS_MAX <= *parts || DEPTH_MAX <= depth;
        *parts += usize::from(!self.has_overflowed);
        !self.has_overflowed
    }

    fn keywords(&self) -> Map<String, Value> {
        let mut types = self.types.clone();
        if types.contains("number") {
            types.remove("integer");
        }
        let mut keywords = Map::new();
        match Vec::from_iter(types)[..] {
            // A field that was always `null` may get any type.
            [] | ["null"] => {}
            [name] => _ = keywords.insert("type".into(), name.into()),
            ref names => _ = keywords.insert("type".into(), names.into()),
        }
        if let [Some(format)] = Vec::from_iter(self.formats.iter().copied())[..] {
            keywords.insert("format".into(), format.into());
        }
        if let Some(items) = &self.items {
            keywords.insert("items".into(), items.keywords().into());
        }
        let mut fields = Vec::from_iter(&self.fields);
        fields.sort_by_key(|(_, (rank, _))| *rank);
        if !fields.is_empty() {
            let properties =
                fields.iter().map(|(name, (_, field))| (*name, Value::from(field.keywords())));
            keywords.insert("properties".into(), properties.collect());
            fields.retain(|(_, (_, field))| field.count == self.objects);
            keywords.insert("required".into(), json!(Vec::from_iter(fields.iter().map(|it| it.0))));
        }
        keywords
    }
}

fn format_of(text: &str) -> Option<&'static str> {
    if is_date_time(text) { Some("date-time") } else { is_date(text).then_some("date") }
}
