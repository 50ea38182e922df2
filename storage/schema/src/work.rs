//! An upper bound of the work to check a value, which is computed before the validator runs.
//!
//! The validator cannot be interrupted, and its work is the product of a value's size and the number
//! of subschemas that apply to each of its parts. So this module first walks the value as the validator
//! would at worst, through every alternative, and gives up once the value's allowance is spent.
//!
//! A *step* is about the work of applying one simple subschema to one part of a value.

use std::collections::{BTreeMap, BTreeSet};

use jsonschema::json::{Array, JsonTextNode, Node, Object};
use serde_json::Value;

use crate::keywords::{self, Holds};
use crate::patterns::PatternCost;

/// The most steps for one value.
pub const WORK_MAX: u64 = 2 << 20;
/// A value may take this many steps, and [`STEPS_PER_BYTE`] for each of its bytes. So the work for a
/// batch of values is bounded by the batch's size too.
const STEPS_PER_VALUE: u64 = 8 << 10;
const STEPS_PER_BYTE: u64 = 96;
/// To explain why a value fits none of several alternatives, the validator keeps an error for each
/// step in them. Above this many steps, that would take too much memory.
const EXPLAINED_STEPS_MAX: u64 = 100_000;
/// The cost of copying and hashing one part of a value.
const COPY_STEPS: u64 = 8;
/// The most different patterns in a schema. Compiling each takes up to some milliseconds.
const PATTERNS_MAX: usize = 64;

/// What applying a subschema costs, and which other subschemas it applies to what.
#[derive(Debug, Default)]
pub(crate) struct Costs {
    /// The steps for any value.
    steps: u64,
    /// How many names it looks up in an object.
    lookups: u64,
    /// How many times it may copy an array or an object to compare it.
    copies: u64,
    /// Whether it reads all of a string, as for its length or its format.
    reads_text: bool,
    pattern: Option<PatternCost>,
    /// Whether it applies its subschemas again, to find what they have not evaluated.
    repeats: bool,
    has_alternatives: bool,
    of_same_value: Vec<Self>,
    of_named_members: BTreeMap<String, Self>,
    of_other_members: Vec<Self>,
    of_all_members: Vec<Self>,
    /// Each name of an object is charged as a string under these subschemas.
    of_names: Vec<Self>,
    of_first_items: Vec<Self>,
    of_all_items: Vec<Self>,
}

impl Costs {
    /// The costs of an expanded schema, or the problem with one of its patterns.
    pub(crate) fn of(schema: &Value) -> Result<Self, String> {
        Self::of_subschema(schema, &mut BTreeSet::new())
    }

    fn of_subschema(schema: &Value, patterns: &mut BTreeSet<String>) -> Result<Self, String> {
        let mut costs = Self { steps: 1, ..Self::default() };
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            let subschemas: Vec<(&str, &Value)> = match (keywords::holds(keyword), value) {
                (Some(Holds::Schema), _) => vec![("", value)],
                (Some(Holds::Schemas), Value::Array(all)) => {
                    all.iter().map(|it| ("", it)).collect()
                }
                (Some(Holds::NamedSchemas), Value::Object(all)) => {
                    all.iter().map(|(name, it)| (name.as_str(), it)).collect()
                }
                _ => {
                    costs.add_rule(keyword, value, patterns)?;
                    continue;
                }
            };
            for (name, subschema) in subschemas {
                if keyword == "patternProperties" {
                    let pattern = Some(pattern_cost(name, patterns)?);
                    costs.of_names.push(Self { pattern, ..Self::default() });
                }
                costs.add_subschema(keyword, name, Self::of_subschema(subschema, patterns)?);
            }
        }
        Ok(costs)
    }

    fn add_rule(
        &mut self,
        keyword: &str,
        value: &Value,
        patterns: &mut BTreeSet<String>,
    ) -> Result<(), String> {
        let count = value.as_array().map_or(1, Vec::len) as u64;
        match (keyword, value) {
            ("pattern", Value::String(pattern)) => {
                self.pattern = Some(pattern_cost(pattern, patterns)?);
            }
            ("required", _) => self.lookups += count,
            ("dependentRequired", _) => self.lookups += value.to_string().len() as u64 / 4,
            ("enum", Value::Array(options)) => {
                // Strings are looked up in a set. Anything else is compared one by one.
                self.steps += if options.iter().all(Value::is_string) { 2 } else { count / 2 };
                self.copies += count;
            }
            ("const" | "uniqueItems", _) => self.copies += 1,
            ("minLength" | "maxLength" | "format", _) => self.reads_text = true,
            ("multipleOf", _) => self.steps += if value.is_u64() { 1 } else { 32 },
            _ => {}
        }
        Ok(())
    }

    fn add_subschema(&mut self, keyword: &str, name: &str, costs: Self) {
        self.has_alternatives |= matches!(keyword, "anyOf" | "oneOf");
        self.repeats |= keyword.starts_with("unevaluated");
        self.lookups += u64::from(keyword == "dependentSchemas");
        match keyword {
            "properties" => _ = self.of_named_members.insert(name.to_owned(), costs),
            "additionalProperties" | "unevaluatedProperties" => self.of_other_members.push(costs),
            "patternProperties" => self.of_all_members.push(costs),
            "propertyNames" => self.of_names.push(costs),
            "prefixItems" => self.of_first_items.push(costs),
            "items" | "contains" | "unevaluatedItems" => self.of_all_items.push(costs),
            _ => self.of_same_value.push(costs),
        }
    }

    /// The steps for a string of this many bytes, without those of other subschemas.
    fn steps_for_text(&self, size: usize) -> u64 {
        let reading = if self.reads_text { size as u64 / 8 } else { size as u64 / 64 };
        reading.saturating_add(self.pattern.map_or(0, |pattern| pattern.steps(size)))
    }
}

fn pattern_cost(pattern: &str, patterns: &mut BTreeSet<String>) -> Result<PatternCost, String> {
    patterns.insert(pattern.to_owned());
    if PATTERNS_MAX < patterns.len() {
        return Err(format!("it has more than {PATTERNS_MAX} different patterns"));
    }
    PatternCost::of(pattern)
}

/// Counts the steps for one value. Its methods return `None` once the allowance is spent.
#[derive(Debug)]
pub(crate) struct Work {
    allowed: u64,
    steps: u64,
    /// The most steps within one subschema that has alternatives.
    steps_in_alternatives: u64,
}

impl Work {
    /// The allowance of a value of this many bytes.
    pub(crate) fn allowed_for(size: usize) -> Self {
        let allowed = WORK_MAX.min(STEPS_PER_VALUE + STEPS_PER_BYTE * size as u64);
        Self { allowed, steps: 0, steps_in_alternatives: 0 }
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps.min(self.allowed)
    }

    /// Whether the validator may be asked why the value does not fit.
    pub(crate) fn allows_explanation(&self) -> bool {
        self.steps_in_alternatives <= EXPLAINED_STEPS_MAX
    }

    /// Adds the steps of applying a subschema to a part of the value.
    pub(crate) fn add(&mut self, costs: &Costs, part: &JsonTextNode<'_>) -> Option<()> {
        let before = self.steps;
        self.charge(costs.steps)?;
        for other in &costs.of_same_value {
            self.add(other, part)?;
        }
        if let Some(object) = part.as_object() {
            self.charge(costs.lookups * (8 + object.len() as u64) / 8)?;
            for (name, member) in object.members() {
                self.add_member(costs, name.as_ref(), &member)?;
            }
            self.add_copies(costs.copies, part)?;
        } else if let Some(array) = part.as_array() {
            self.add_items(costs, array.elements())?;
            self.add_copies(costs.copies, part)?;
        } else if let Some(text) = part.as_string() {
            self.charge(costs.steps_for_text(text.len()))?;
        }
        if costs.repeats {
            self.charge(2 * (self.steps - before))?;
        }
        if costs.has_alternatives {
            self.steps_in_alternatives = self.steps_in_alternatives.max(self.steps - before);
        }
        Some(())
    }

    fn add_member(&mut self, costs: &Costs, name: &str, member: &JsonTextNode<'_>) -> Option<()> {
        self.charge(1 + name.len() as u64 / 64)?;
        for other in &costs.of_names {
            self.add_name(other, name)?;
        }
        let named = costs.of_named_members.get(name).map(std::slice::from_ref);
        let applied = named.unwrap_or(&costs.of_other_members).iter().chain(&costs.of_all_members);
        applied.into_iter().try_for_each(|other| self.add(other, member))
    }

    fn add_name(&mut self, costs: &Costs, name: &str) -> Option<()> {
        self.charge(costs.steps.saturating_add(costs.steps_for_text(name.len())))?;
        costs.of_same_value.iter().try_for_each(|other| self.add_name(other, name))
    }

    fn add_items<'a>(
        &mut self,
        costs: &Costs,
        items: impl Iterator<Item = JsonTextNode<'a>>,
    ) -> Option<()> {
        let count =
            if costs.of_all_items.is_empty() { costs.of_first_items.len() } else { usize::MAX };
        for (index, item) in items.take(count).enumerate() {
            for other in costs.of_first_items.get(index).into_iter().chain(&costs.of_all_items) {
                self.add(other, &item)?;
            }
        }
        Some(())
    }

    /// Adds the steps of copying a part of the value, with all that it contains.
    fn add_copies(&mut self, copies: u64, part: &JsonTextNode<'_>) -> Option<()> {
        if copies == 0 {
            return Some(());
        }
        let size = part.as_string().map_or(0, |text| text.len() as u64);
        self.charge(copies * (COPY_STEPS + size / 16))?;
        if let Some(object) = part.as_object() {
            object.members().try_for_each(|(_, member)| self.add_copies(copies, &member))?;
        } else if let Some(array) = part.as_array() {
            array.elements().try_for_each(|item| self.add_copies(copies, &item))?;
        }
        Some(())
    }

    fn charge(&mut self, steps: u64) -> Option<()> {
        self.steps = self.steps.saturating_add(steps);
        (self.steps <= self.allowed).then_some(())
    }
}
