//! [`Changes`]: an update in JSON, as a step of a transaction and the body of a `PATCH` have it.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;
use starling_client::{Bytes, Update};
use starling_storage::json::{Field, Number};
use starling_wire::UPDATE_STEPS_MAX;

use super::JsonTtl;
use super::bounded::JsonText;
use super::fields::with_ttl;

/// What an update does. All but `merge`, `initial` and `initial_ttl` map fields to operands.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Changes {
    pub(crate) if_equal: JsonText,
    pub(crate) if_not_equal: JsonText,
    pub(crate) initial: JsonText,
    pub(crate) initial_ttl: Option<JsonTtl>,
    pub(crate) merge: JsonText,
    pub(crate) remove: JsonText,
    pub(crate) append: JsonText,
    pub(crate) include: JsonText,
    pub(crate) add: JsonText,
    pub(crate) min: JsonText,
    pub(crate) max: JsonText,
}

/// Adds a step with a field and an operand to an update.
type AddStep = fn(Update, &str, String) -> Update;

impl Changes {
    /// The members that map fields to operands, in the order in which they apply.
    fn by_field(&self) -> [(&'static str, &JsonText, AddStep); 8] {
        [
            ("if_equal", &self.if_equal, |it, field, json| it.if_equal(field, json)),
            ("if_not_equal", &self.if_not_equal, |it, field, json| it.if_not_equal(field, json)),
            ("remove", &self.remove, |it, field, json| it.remove(field, json)),
            ("append", &self.append, |it, field, json| it.append(field, json)),
            ("include", &self.include, |it, field, json| it.include(field, json)),
            ("add", &self.add, |it, field, json| it.add(field, json)),
            ("min", &self.min, |it, field, json| it.min(field, json)),
            ("max", &self.max, |it, field, json| it.max(field, json)),
        ]
    }

    /// The name of a member that is given, if there is one.
    pub(crate) fn any_name(&self) -> Option<&'static str> {
        let by_field = self.by_field().map(|(name, text, _)| (name, text.0.is_some()));
        let others = [
            ("merge", self.merge.0.is_some()),
            ("initial", self.initial.0.is_some()),
            ("initial_ttl", self.initial_ttl.is_some()),
        ];
        others.into_iter().chain(by_field).find(|(_, is_given)| *is_given).map(|(name, _)| name)
    }

    /// Adds the changes to an update. `has_ttl` says that the update sets a time to live already.
    ///
    /// # Errors
    /// What is wrong with them.
    pub(crate) fn apply(&self, mut update: Update, has_ttl: bool) -> Result<Update, String> {
        if let Some(JsonTtl(ttl)) = self.initial_ttl {
            if has_ttl {
                return Err("an update has either a time to live or an initial_ttl".to_owned());
            }
            update = with_ttl(update, Some(ttl)).ttl_only_if_new();
        }
        if let Some(patch) = &self.initial.0 {
            update = update.initial(patch.clone());
        }
        if let Some(patch) = &self.merge.0 {
            update = update.merge(patch.clone());
        }
        for (name, text, add_step) in self.by_field() {
            for (field, operand) in operands(name, text.0.as_ref())? {
                update = add_step(update, &field, operand.get().to_owned());
            }
        }
        Ok(update)
    }
}

/// The checked fields and operands of the member with this name.
pub(super) fn operands<'a>(
    name: &str,
    text: Option<&'a Bytes>,
) -> Result<BTreeMap<String, &'a RawValue>, String> {
    let Some(text) = text else { return Ok(BTreeMap::new()) };
    let (expected, fits): (&str, fn(&str) -> bool) = match name {
        "add" | "min" | "max" | "was_min" | "was_max" => {
            (r#"numbers, as {"stock":-1}"#, |it| Number::parse(it).is_some())
        }
        "if_equal" | "if_not_equal" | "was" | "was_not" | "became" => {
            (r#"values, as {"state":"placed"}"#, |_| true)
        }
        _ => (r#"arrays of elements, as {"tags":["red"]}"#, |it| it.starts_with('[')),
    };
    let wrong = || format!("{name} maps up to {UPDATE_STEPS_MAX} fields to {expected}");
    let mut parser = serde_json::Deserializer::from_slice(text);
    let operands =
        serde::Deserializer::deserialize_map(&mut parser, Operands).map_err(|_| wrong())?;
    for (field, operand) in &operands {
        field.parse::<Field>()?;
        fits(operand.get()).then_some(()).ok_or_else(wrong)?;
    }
    Ok(operands)
}

/// Reads an object, but not one with more members than an update has steps.
struct Operands;

impl<'de> serde::de::Visitor<'de> for Operands {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut operands = BTreeMap::new();
        while let Some((field, operand)) = map.next_entry()? {
            operands.insert(field, operand);
            if UPDATE_STEPS_MAX < operands.len() {
                return Err(serde::de::Error::custom("too many fields"));
            }
        }
        Ok(operands)
    }
}
