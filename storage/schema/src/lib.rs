//! [`Schema`]: the JSON Schema (2020-12) of a keyspace.
//!
//! ```text
//! expand    replaces references, and refuses what could reach out or run long
//! numbers   refuses numbers that a float cannot hold
//! patterns  what a regular expression may use, and what it costs
//! formats   the formats of strings that are checked
//! work      an upper bound of the work to check a value
//! explain   turns the validator's error into a violation
//! compare   whether a new version could break a reader or a writer
//! shape     the fields and their types, for people and for other systems
//! infer     proposes a schema from values
//! contract  the versions of a keyspace's schema, and its owner
//! ```
//!
//! Invariants:
//!
//! - A schema never loads a file or an address.
//! - The work to check a value is bounded by the value's size, and by [`WORK_MAX`].
//! - A violation quotes nothing of the value but the names that lead to the field.

mod compare;
mod contract;
mod expand;
mod explain;
mod formats;
mod infer;
mod keywords;
mod numbers;
mod patterns;
mod shape;
mod work;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use jsonschema::json::JsonText;
use jsonschema::{Draft, Validator};
use serde_json::Value;

pub use contract::{Contract, SchemaVersion};
pub use infer::Inference;
pub use shape::{Field, FieldInfo, Kind, Shape};
pub use starling_event::Violation;
pub use work::WORK_MAX;
use work::{Costs, Work};

/// The largest schema, in bytes without white space.
pub const SCHEMA_SIZE_MAX: usize = 64 << 10;
/// The largest text of a schema, in bytes with white space.
pub const SCHEMA_TEXT_SIZE_MAX: usize = 1 << 20;

/// Why a text is not accepted as a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the schema is invalid: {0}")]
pub struct SchemaError(String);

/// A JSON Schema (2020-12) that a keyspace can have. Clones are cheap.
#[derive(Clone)]
pub struct Schema(Arc<Compiled>);

struct Compiled {
    text: String,
    /// The schema without references and unknown keywords. Everything below is derived from it.
    expanded: Value,
    validator: Validator<JsonText>,
    costs: Costs,
    shape: Shape,
}

impl Schema {
    /// Reads a schema from its JSON.
    ///
    /// # Errors
    /// The text is not a JSON Schema, refers to another document or to itself, or is too large.
    pub fn parse(text: &str) -> Result<Self, SchemaError> {
        let too_large = || SchemaError("it has more than 64 KiB, without white space".into());
        if SCHEMA_TEXT_SIZE_MAX < text.len() {
            return Err(too_large());
        }
        let document: Value = serde_json::from_str(text)
            .map_err(|error| SchemaError(format!("it is not JSON: {error}")))?;
        numbers::check(text).map_err(SchemaError)?;
        let text = document.to_string();
        if SCHEMA_SIZE_MAX < text.len() {
            return Err(too_large());
        }
        let expanded = expand::expand(&document).map_err(SchemaError)?;
        let costs = Costs::of(&expanded).map_err(SchemaError)?;
        let validator = compile(&expanded)?;
        let shape = Shape::of(&expanded);
        Ok(Self(Arc::new(Compiled { text, expanded, validator, costs, shape })))
    }

    /// Its JSON, without white space.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The type and the fields of the values that fit.
    pub fn shape(&self) -> &Shape {
        &self.0.shape
    }

    /// All fields, with each nested one after its parent.
    pub fn fields(&self) -> Vec<FieldInfo> {
        self.0.shape.list_fields()
    }

    /// Checks that a value is JSON that fits.
    ///
    /// # Errors
    /// The first rule that the value breaks.
    pub fn check(&self, value: &[u8]) -> Result<(), Violation> {
        self.check_counting(value, &mut 0)
    }

    /// As [`Self::check`], and adds this check's steps, at most [`WORK_MAX`], to `total`.
    ///
    /// # Errors
    /// The same as for [`Self::check`].
    #[doc(hidden)] // for nodes
    pub fn check_counting(&self, value: &[u8], total: &mut u64) -> Result<(), Violation> {
        let document = JsonText::parse(value).map_err(|error| explain::unreadable(&error))?;
        let mut work = Work::allowed_for(value.len());
        let is_affordable = work.add(&self.0.costs, &document.root()).is_some();
        *total += work.steps();
        if !is_affordable {
            return Err(explain::too_much_work());
        }
        if self.0.validator.is_valid(document.root()) {
            return Ok(());
        }
        if !work.allows_explanation() {
            return Err(explain::unexplained());
        }
        self.0.validator.validate(document.root()).map_err(|error| explain::violation(&error))
    }

    /// Checks that replacing this schema with `next` can break no reader and no writer, provided
    /// that the stored values fit `next`.
    ///
    /// # Errors
    /// The first change that could break one, in words.
    pub fn check_successor(&self, next: &Self) -> Result<(), String> {
        compare::check(&self.0.expanded, &next.0.expanded)
    }
}

fn compile(expanded: &Value) -> Result<Validator<JsonText>, SchemaError> {
    let mut options = jsonschema::options_for::<JsonText>()
        .with_draft(Draft::Draft202012)
        .offline()
        .with_pattern_options(patterns::options())
        .should_validate_formats(true);
    for (name, is_valid) in formats::CHECKED {
        options = options.with_format(name, is_valid);
    }
    options.build(expanded).map_err(|error| {
        let mut problem = error.to_string();
        problem.truncate(problem.floor_char_boundary(300));
        SchemaError(format!("at #{}: {problem}", error.instance_path()))
    })
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

impl Eq for Schema {}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema").field(&self.text()).finish()
    }
}
