//! Rewrites a schema into its *expanded* form: each reference is replaced by its target, and only
//! descriptions and the keywords that affect values remain.
//!
//! The validator gets only this form. So it has nothing to load, and its work follows a finite tree.

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use crate::formats;
use crate::keywords::{self, Holds};

/// The most subschemas of an expanded schema.
const SUBSCHEMAS_MAX: usize = 4096;
/// The most bytes of names, bounds and descriptions in an expanded schema.
const DATA_SIZE_MAX: usize = 256 << 10;
/// How deep subschemas and references may be nested.
const DEPTH_MAX: usize = 48;
const DRAFT: &str = "json-schema.org/draft/2020-12/schema";
const TYPES: [&str; 7] = ["object", "array", "string", "number", "integer", "boolean", "null"];
/// Keywords that a schema may consist of without limiting its values.
const ANNOTATIONS: [&str; 6] = ["$schema", "$id", "$comment", "$defs", "title", "description"];

/// Returns the expanded form, or says what is wrong and where.
pub(crate) fn expand(document: &Value) -> Result<Value, String> {
    let mut expander =
        Expander { document, open_references: Vec::new(), subschemas: 0, data_size: 0 };
    let expanded = expander.schema(document, "#", 0)?;
    if let (Value::Object(given), Value::Object(kept)) = (document, &expanded)
        && kept.keys().all(|keyword| keyword == "description")
        && given.keys().any(|keyword| !ANNOTATIONS.contains(&keyword.as_str()))
    {
        let example = r#"{"type": "object", "properties": {"name": {"type": "string"}}}"#;
        return Err(format!("it has no rule of JSON Schema, as in {example}"));
    }
    Ok(expanded)
}

struct Expander<'a> {
    document: &'a Value,
    /// The references whose targets are being expanded.
    open_references: Vec<&'a str>,
    subschemas: usize,
    data_size: usize,
}

impl<'a> Expander<'a> {
    /// Expands the subschema at the JSON pointer `at`.
    fn schema(&mut self, schema: &'a Value, at: &str, depth: usize) -> Result<Value, String> {
        self.subschemas += 1;
        if SUBSCHEMAS_MAX < self.subschemas || DATA_SIZE_MAX < self.data_size {
            let limits = "4,096 subschemas or 256 KiB";
            return Err(format!("it has more than {limits} once its references are expanded"));
        }
        if DEPTH_MAX < depth {
            return Err(format!("it nests more than {DEPTH_MAX} subschemas and references"));
        }
        let given = match schema {
            Value::Bool(_) => return Ok(schema.clone()),
            Value::Object(given) => given,
            _ => return Err(format!("at {at}: a schema is an object or a boolean")),
        };
        let mut kept = Map::new();
        for (keyword, value) in given {
            check_keyword(keyword, value, depth)
                .map_err(|problem| format!("at {at}: {problem}"))?;
            let holds = match keyword.as_str() {
                "description" => Some(Holds::Data),
                "format" if !value.as_str().is_some_and(formats::is_checked) => None,
                _ => keywords::holds(keyword),
            };
            if let Some(holds) = holds {
                let value = self.keyword(holds, value, &format!("{at}/{keyword}"), depth + 1)?;
                kept.insert(keyword.clone(), value);
            }
        }
        match given.get("$ref") {
            Some(reference) => Ok(combine(self.target(reference, at, depth + 1)?, kept)),
            None => Ok(Value::Object(kept)),
        }
    }

    fn keyword(
        &mut self,
        holds: Holds,
        value: &'a Value,
        at: &str,
        depth: usize,
    ) -> Result<Value, String> {
        match (holds, value) {
            (Holds::Schema, _) => self.schema(value, at, depth),
            (Holds::Schemas, Value::Array(schemas)) => (schemas.iter().enumerate())
                .map(|(index, schema)| self.schema(schema, &format!("{at}/{index}"), depth))
                .collect(),
            (Holds::NamedSchemas, Value::Object(schemas)) => (schemas.iter())
                .map(|(name, schema)| {
                    self.data_size += name.len();
                    Ok((name.clone(), self.schema(schema, &format!("{at}/{name}"), depth)?))
                })
                .collect(),
            (Holds::Schemas, _) => Err(format!("at {at}: this must be an array of schemas")),
            (Holds::NamedSchemas, _) => Err(format!("at {at}: this must be an object of schemas")),
            (Holds::Data, _) => {
                self.data_size += value.to_string().len();
                Ok(value.clone())
            }
        }
    }

    /// Expands the subschema that a reference points to.
    fn target(&mut self, reference: &'a Value, at: &str, depth: usize) -> Result<Value, String> {
        let problem = |problem: &str| format!("at {at}: the reference {reference} {problem}");
        let text = reference.as_str().filter(|it| *it == "#" || it.starts_with("#/"));
        let text =
            text.ok_or_else(|| problem("must point into this schema, as in \"#/$defs/Name\""))?;
        if text == "#" || self.open_references.contains(&text) {
            return Err(problem("is recursive: give the innermost field a type without fields"));
        }
        let pointer = percent_decode_str(&text[1..]).decode_utf8_lossy();
        let target = self.document.pointer(&pointer).ok_or_else(|| problem("points to nothing"))?;
        self.open_references.push(text);
        let expanded = self.schema(target, text, depth);
        self.open_references.pop();
        expanded
    }
}

/// Refuses a keyword that would not have the effect that its author expects.
fn check_keyword(keyword: &str, value: &Value, depth: usize) -> Result<(), String> {
    let is_this_draft =
        || value.as_str().is_some_and(|it| it.trim_end_matches('#').ends_with(DRAFT));
    match keyword {
        "$schema" if !is_this_draft() => Err(format!("\"$schema\" must be \"https://{DRAFT}\"")),
        "$id" if depth > 0 => Err("only the whole schema may have an \"$id\"".into()),
        "type" if value.as_str().is_some_and(|name| !TYPES.contains(&name)) => {
            Err(format!("\"type\" must be one of {}", TYPES.join(", ")))
        }
        "format" if let Some(meant) = value.as_str().and_then(formats::meant_by) => {
            Err(format!("the format {value} would have no effect: write {meant:?}"))
        }
        _ if keywords::holds(keyword).is_some() => Ok(()),
        _ => match keywords::advice_for(keyword) {
            Some(advice) => Err(format!("the keyword {keyword:?} would have no effect: {advice}")),
            None => Ok(()),
        },
    }
}

/// Combines the target of a reference with the keywords beside that reference.
fn combine(target: Value, mut beside: Map<String, Value>) -> Value {
    let has_rules = beside.keys().any(|keyword| keyword != "description");
    match target {
        Value::Object(mut target) if !has_rules => {
            target.append(&mut beside);
            Value::Object(target)
        }
        target => {
            let all = beside.entry("allOf").or_insert_with(|| Value::Array(Vec::new()));
            all.as_array_mut().expect("it was expanded as an array").push(target);
            Value::Object(beside)
        }
    }
}
