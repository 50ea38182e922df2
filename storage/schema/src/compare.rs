//! Decides whether a new version of a schema could break a reader or a writer.
//!
//! Old values stay stored and old writers keep running, so no rule may become stricter. Readers rely
//! on the rules, so none may become looser. That leaves two changes: a description, and a new optional
//! field. The comparison works on expanded schemas, so the names of definitions do not matter.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::keywords::{self, Holds};
use crate::shape::types_of;

type Keywords = Map<String, Value>;

/// Returns the first change that could break somebody, in words.
pub(crate) fn check(old: &Value, new: &Value) -> Result<(), String> {
    Place { field: String::new(), takes_new_fields: true }.compare(old, new)
}

/// Where two subschemas apply.
struct Place {
    /// As in `items[].count`; empty for the whole value.
    field: String,
    /// False where a new field would change which of the old values fit, as below `not` or `if`.
    takes_new_fields: bool,
}

impl Place {
    fn compare(&self, old: &Value, new: &Value) -> Result<(), String> {
        let empty = Keywords::new();
        let (Some(old), Some(new)) = (keywords_of(old, &empty), keywords_of(new, &empty)) else {
            return match (old, new) {
                _ if old == new => Ok(()),
                (Value::Bool(false), _) => Err(self.looser("it was forbidden")),
                _ => Err(self.stricter("it is forbidden")),
            };
        };
        // This rule applies to the fields that no subschema names, however deep that subschema is.
        let rest = old.get("unevaluatedProperties").and_then(Value::as_object);
        if self.takes_new_fields && rest.is_some_and(has_rules) {
            let place = Self { field: self.field.clone(), takes_new_fields: false };
            return place.compare_keywords(old, new);
        }
        self.compare_keywords(old, new)
    }

    fn compare_keywords(&self, old: &Keywords, new: &Keywords) -> Result<(), String> {
        self.compare_fields(old, new)?;
        let added = new.keys().filter(|keyword| !old.contains_key(*keyword));
        for keyword in old.keys().chain(added) {
            if !matches!(keyword.as_str(), "description" | "properties" | "required") {
                self.compare_keyword(keyword, old.get(keyword), new.get(keyword))?;
            }
        }
        Ok(())
    }

    fn compare_fields(&self, old: &Keywords, new: &Keywords) -> Result<(), String> {
        let empty = Keywords::new();
        let [old_fields, new_fields] =
            [old, new].map(|it| it.get("properties").and_then(Value::as_object).unwrap_or(&empty));
        let [old_required, new_required] = [old, new].map(|it| members(it.get("required")));
        for (name, schema) in old_fields {
            let field = self.member(name);
            let next = new_fields.get(name).ok_or_else(|| field.looser("it is removed"))?;
            field.compare(schema, next)?;
        }
        let named = |name: &Value| self.member(name.as_str().unwrap_or_default());
        if let Some(name) = new_required.iter().find(|name| !old_required.contains(name)) {
            return Err(named(name).stricter("it becomes required"));
        }
        if let Some(name) = old_required.iter().find(|name| !new_required.contains(name)) {
            return Err(named(name).looser("it is no longer required"));
        }
        let had_rule = ["additionalProperties", "patternProperties"]
            .iter()
            .any(|keyword| old.get(*keyword).and_then(Value::as_object).is_some_and(has_rules));
        match new_fields.keys().find(|name| !old_fields.contains_key(*name)) {
            Some(name) if had_rule || !self.takes_new_fields => {
                Err(self.member(name).other("it is added where other rules may depend on it"))
            }
            _ => Ok(()),
        }
    }

    fn compare_keyword(
        &self,
        keyword: &str,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), String> {
        let inner = self.below(keyword, old);
        let changes = || self.other(&format!("{keyword:?} changes"));
        match (keywords::holds(keyword), old, new) {
            // Leaving these out is the same as allowing anything.
            _ if matches!(keyword, "items" | "additionalProperties") => {
                inner.compare(old.unwrap_or(&Value::Bool(true)), new.unwrap_or(&Value::Bool(true)))
            }
            (_, None, _) => Err(self.stricter(&format!("it gets the rule {keyword:?}"))),
            (_, _, None) => Err(self.looser(&format!("it loses the rule {keyword:?}"))),
            (Some(Holds::Schema), Some(old), Some(new)) => inner.compare(old, new),
            (Some(Holds::Schemas), Some(Value::Array(old)), Some(Value::Array(new))) => {
                if old.len() != new.len() {
                    return Err(changes());
                }
                let [mut old, mut new] = [old, new].map(Vec::from_iter);
                if keyword != "prefixItems" {
                    // So `int | str` equals `str | int`.
                    old.sort_by_key(|schema| types_of(schema));
                    new.sort_by_key(|schema| types_of(schema));
                }
                old.into_iter().zip(new).try_for_each(|(old, new)| inner.compare(old, new))
            }
            (Some(Holds::NamedSchemas), Some(Value::Object(old)), Some(Value::Object(new))) => {
                if old.len() != new.len() {
                    return Err(changes());
                }
                (old.iter()).try_for_each(|(name, old)| {
                    inner.compare(old, new.get(name).ok_or_else(changes)?)
                })
            }
            (_, Some(old), Some(new)) => self.compare_data(keyword, old, new),
        }
    }

    fn compare_data(&self, keyword: &str, old: &Value, new: &Value) -> Result<(), String> {
        let change = || format!("{keyword:?} changes from {} to {}", excerpt(old), excerpt(new));
        if matches!(keyword, "type" | "enum") {
            let (old, new) = (members(Some(old)), members(Some(new)));
            let lost = old.iter().find(|it| !new.contains(it));
            let gained = new.iter().find(|it| !old.contains(it));
            return match (lost, gained) {
                (None, None) => Ok(()),
                (Some(lost), None) => {
                    Err(self.stricter(&format!("{keyword:?} loses {}", excerpt(lost))))
                }
                (None, Some(gained)) => {
                    Err(self.looser(&format!("{keyword:?} gains {}", excerpt(gained))))
                }
                (Some(_), Some(_)) => Err(self.other(&change())),
            };
        }
        // Libraries write the same bound as `0` or as `0.0`.
        let has_float = old.is_f64() || new.is_f64();
        if old == new || (has_float && old.as_f64() == new.as_f64()) {
            return Ok(());
        }
        let is_lower_bound = keyword.starts_with("min") || keyword == "exclusiveMinimum";
        let is_upper_bound = keyword.starts_with("max") || keyword == "exclusiveMaximum";
        if !is_lower_bound && !is_upper_bound {
            return Err(self.other(&change()));
        }
        let has_risen = old.as_f64() < new.as_f64();
        Err(if has_risen == is_lower_bound {
            self.stricter(&change())
        } else {
            self.looser(&change())
        })
    }

    fn member(&self, name: &str) -> Self {
        let separator = if self.field.is_empty() { "" } else { "." };
        Self { field: format!("{}{separator}{name}", self.field), ..*self }
    }

    /// Where the subschemas of a keyword apply.
    fn below(&self, keyword: &str, old: Option<&Value>) -> Self {
        let field = match keyword {
            "items" | "prefixItems" | "contains" | "unevaluatedItems" => {
                format!("{}[]", self.field)
            }
            "additionalProperties" | "patternProperties" | "unevaluatedProperties" => {
                self.member("*").field
            }
            _ => self.field.clone(),
        };
        // With a new field, a value could fit two alternatives, and so break `oneOf`.
        let may_overlap = keyword == "oneOf" && !exclude_each_other(members(old));
        let is_condition = may_overlap || matches!(keyword, "not" | "if" | "contains");
        Self { field, takes_new_fields: self.takes_new_fields && !is_condition }
    }

    fn stricter(&self, change: &str) -> String {
        self.describe(change, "old values and old writers may not fit")
    }

    fn looser(&self, change: &str) -> String {
        self.describe(change, "readers may rely on the old rule")
    }

    fn other(&self, change: &str) -> String {
        self.describe(change, "readers or writers may rely on the old rule")
    }

    fn describe(&self, change: &str, harm: &str) -> String {
        match self.field.as_str() {
            "" => format!("the whole value: {change}, and {harm}"),
            field => format!("field {}: {change}, and {harm}", excerpt(&field.into())),
        }
    }
}

/// The keywords of a subschema; `None` for the one that allows nothing.
fn keywords_of<'a>(schema: &'a Value, empty: &'a Keywords) -> Option<&'a Keywords> {
    if *schema == Value::Bool(true) { Some(empty) } else { schema.as_object() }
}

/// Whether at most one of these alternatives takes any given object, because a required field has
/// other constants in each.
fn exclude_each_other(alternatives: &[Value]) -> bool {
    let takes_objects = |schema: &&Value| {
        let types = types_of(schema);
        types.is_empty() || types.contains(&"object")
    };
    let objects: Vec<&Value> = alternatives.iter().filter(takes_objects).collect();
    let [first, _, ..] = objects[..] else { return true };
    members(first.get("required")).iter().any(|name| {
        let mut seen = BTreeSet::new();
        objects.iter().all(|schema| {
            let field = &schema["properties"][name.as_str().unwrap_or_default()];
            let tags = field.get("const").map_or(members(field.get("enum")), std::slice::from_ref);
            let is_required = members(schema.get("required")).contains(name);
            is_required && !tags.is_empty() && tags.iter().all(|tag| seen.insert(tag.to_string()))
        })
    })
}

fn has_rules(schema: &Keywords) -> bool {
    schema.keys().any(|keyword| keyword != "description")
}

/// The members of a keyword that holds a set, which may be written as its only member.
fn members(set: Option<&Value>) -> &[Value] {
    match set {
        Some(Value::Array(members)) => members,
        _ => set.map_or_default(std::slice::from_ref),
    }
}

fn excerpt(value: &Value) -> String {
    let text = value.to_string();
    let kept = &text[..text.floor_char_boundary(100)];
    if kept.len() < text.len() { format!("{kept}..") } else { text }
}
