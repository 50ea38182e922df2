//! [`Shape`]: the fields of a schema and their types, without its other rules.
//!
//! Where the schema allows several types, the shape says [`Kind::Any`]. Alternatives that are all objects
//! become one object with the fields of all. So a value that fits may still have another type in a field
//! that only some alternatives name.

use serde_json::Value;

/// The type of the values that fit a schema, or of one of their fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shape {
    /// The type, apart from `null`.
    pub kind: Kind,
    /// Whether the value may be `null`.
    pub is_nullable: bool,
    /// What the schema says about it.
    pub description: Option<String>,
}

/// A type of JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// A whole number of any size, which may be written as `1.0`.
    Integer,
    /// Any number.
    Number,
    /// A string.
    String {
        /// The string's format, such as `date-time`. Formats that nodes do not check are left out.
        format: Option<String>,
    },
    /// An array with items of this shape.
    Array(Box<Shape>),
    /// An object with these fields. It may have others too.
    Object(Vec<Field>),
    /// An object without named fields, whose members have this shape.
    Map(Box<Shape>),
    /// Several types.
    Any,
}

/// A named field of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// Its name.
    pub name: String,
    /// Whether every object has it.
    pub is_required: bool,
    /// Its type.
    pub shape: Shape,
}

/// A field at any depth, described for people.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldInfo {
    /// Its path, as in `address.city` or `items[].count`.
    pub name: String,
    /// Its type, as in `integer`, `string (date-time)` or `array of string`.
    pub type_name: String,
    /// Whether its object always has it.
    pub is_required: bool,
    /// Whether it may be `null`.
    pub is_nullable: bool,
    /// What the schema says about it.
    pub description: Option<String>,
}

impl Shape {
    const ANY: Self = Self { kind: Kind::Any, is_nullable: true, description: None };

    /// The named field of an object.
    pub fn field(&self, name: &str) -> Option<&Field> {
        let Kind::Object(fields) = &self.kind else { return None };
        fields.iter().find(|field| field.name == name)
    }

    /// Whether the schema lists the fields at this path of names, but not this one. Arrays are looked through.
    pub fn lacks(&self, path: &[&str]) -> bool {
        let [name, rest @ ..] = path else { return false };
        match &self.kind {
            Kind::Object(_) => self.field(name).is_none_or(|field| field.shape.lacks(rest)),
            Kind::Map(member) => member.lacks(rest),
            Kind::Array(item) => item.lacks(path),
            Kind::Any => false,
            Kind::Boolean | Kind::Integer | Kind::Number | Kind::String { .. } => true,
        }
    }

    /// The shape of an expanded schema.
    pub(crate) fn of(schema: &Value) -> Self {
        let own = Self::of_own_keywords(schema);
        let parts = list_of(schema, "allOf").iter().map(Self::of);
        let alternatives = ["anyOf", "oneOf"].map(|it| Self::of_any(list_of(schema, it)));
        parts.chain(alternatives.into_iter().flatten()).fold(own, Self::intersection)
    }

    fn of_own_keywords(schema: &Value) -> Self {
        let mut types = types_of(schema);
        let options = list_of(schema, "enum");
        let is_nullable = (types.is_empty() || types.contains(&"null"))
            && (options.is_empty() || options.contains(&Value::Null));
        types.retain(|name| *name != "null");
        let shape_of = |keyword| Box::new(schema.get(keyword).map_or(Self::ANY, Self::of));
        let has = |keyword| schema.get(keyword).is_some();
        let kind = match types[..] {
            ["boolean"] => Kind::Boolean,
            ["integer"] => Kind::Integer,
            ["number"] | ["integer", "number"] => Kind::Number,
            ["string"] => Kind::String { format: text_of(schema, "format") },
            ["array"] if has("prefixItems") => Kind::Array(Box::new(Self::ANY)),
            ["array"] => Kind::Array(shape_of("items")),
            // Strictly, a schema without a type allows other values too, but its author means objects.
            ["object"] | [] if has("properties") => Kind::Object(fields_of(schema)),
            ["object"] if has("patternProperties") => Kind::Map(Box::new(Self::ANY)),
            ["object"] => Kind::Map(shape_of("additionalProperties")),
            _ => Kind::Any,
        };
        Self { kind, is_nullable, description: text_of(schema, "description") }
    }

    /// The shape of the values that fit any of these schemas; `None` if there are none other than `null`.
    fn of_any(alternatives: &[Value]) -> Option<Self> {
        let is_null = |schema: &&Value| types_of(schema) == ["null"];
        let others = alternatives.iter().filter(|schema| !is_null(schema));
        let mut shape = others.map(Self::of).reduce(Self::union)?;
        shape.is_nullable |= alternatives.iter().any(|schema| is_null(&schema));
        Some(shape)
    }

    fn union(self, other: Self) -> Self {
        let kind = match (self.kind, other.kind) {
            (own, others) if own == others => own,
            (Kind::Integer | Kind::Number, Kind::Integer | Kind::Number) => Kind::Number,
            (Kind::String { .. }, Kind::String { .. }) => Kind::String { format: None },
            (Kind::Array(own), Kind::Array(others)) => Kind::Array(Box::new(own.union(*others))),
            (Kind::Object(mut own), Kind::Object(mut others)) => {
                let [required_in_own, required_in_others] = [&own, &others].map(|fields| {
                    let required = fields.iter().filter(|field| field.is_required);
                    required.map(|field| field.name.clone()).collect::<Vec<_>>()
                });
                for field in own.iter_mut().chain(&mut others) {
                    field.is_required = required_in_own.contains(&field.name)
                        && required_in_others.contains(&field.name);
                }
                Kind::Object(merge_fields(own, others, Self::union))
            }
            _ => Kind::Any,
        };
        let description = self.description.filter(|own| Some(own) == other.description.as_ref());
        Self { kind, is_nullable: self.is_nullable || other.is_nullable, description }
    }

    fn intersection(self, other: Self) -> Self {
        let kind = match (self.kind, other.kind) {
            (Kind::Object(own), Kind::Object(others)) => {
                Kind::Object(merge_fields(own, others, Self::intersection))
            }
            (Kind::Any, kind) | (Kind::Map(_), kind @ Kind::Object(_)) | (kind, _) => kind,
        };
        let description = self.description.or(other.description);
        Self { kind, is_nullable: self.is_nullable && other.is_nullable, description }
    }

    pub(crate) fn list_fields(&self) -> Vec<FieldInfo> {
        let mut list = Vec::new();
        self.add_fields("", &mut list);
        list
    }

    fn add_fields(&self, path: &str, list: &mut Vec<FieldInfo>) {
        let separator = if path.is_empty() { "" } else { "." };
        match &self.kind {
            Kind::Array(item) => item.add_fields(&format!("{path}[]"), list),
            Kind::Map(member) => member.add_fields(&format!("{path}{separator}*"), list),
            Kind::Object(fields) => {
                for Field { name, is_required, shape } in fields {
                    let name = format!("{path}{separator}{name}");
                    list.push(FieldInfo {
                        name: name.clone(),
                        type_name: shape.type_name(),
                        is_required: *is_required,
                        is_nullable: shape.is_nullable,
                        description: shape.description.clone(),
                    });
                    shape.add_fields(&name, list);
                }
            }
            _ => {}
        }
    }

    fn type_name(&self) -> String {
        match &self.kind {
            Kind::Boolean => "boolean".into(),
            Kind::Integer => "integer".into(),
            Kind::Number => "number".into(),
            Kind::String { format: None } => "string".into(),
            Kind::String { format: Some(format) } => format!("string ({format})"),
            Kind::Array(item) => format!("array of {}", item.type_name()),
            Kind::Object(_) => "object".into(),
            Kind::Map(member) => format!("map of {}", member.type_name()),
            Kind::Any => "any".into(),
        }
    }
}

/// The fields of both lists. `merge` gives the shape of a field that is in both.
fn merge_fields(
    mut own: Vec<Field>,
    others: Vec<Field>,
    merge: fn(Shape, Shape) -> Shape,
) -> Vec<Field> {
    for other in others {
        match own.iter_mut().find(|field| field.name == other.name) {
            Some(field) => {
                field.is_required |= other.is_required;
                field.shape = merge(std::mem::replace(&mut field.shape, Shape::ANY), other.shape);
            }
            None => own.push(other),
        }
    }
    own
}

fn fields_of(schema: &Value) -> Vec<Field> {
    let required = list_of(schema, "required");
    let fields = schema["properties"].as_object().into_iter().flatten();
    let field = |(name, schema): (&String, &Value)| Field {
        name: name.clone(),
        is_required: required.iter().any(|it| it == name),
        shape: Shape::of(schema),
    };
    fields.map(field).collect()
}

/// The sorted names of the types that a schema's own keywords allow. Empty if they allow all.
pub(crate) fn types_of(schema: &Value) -> Vec<&str> {
    let mut types: Vec<&str> = match (schema.get("type"), schema.get("const")) {
        (Some(Value::String(name)), _) => vec![name],
        (Some(Value::Array(names)), _) => names.iter().filter_map(Value::as_str).collect(),
        (_, Some(constant)) => vec![type_of(constant)],
        _ => list_of(schema, "enum").iter().map(type_of).collect(),
    };
    types.sort_unstable();
    types.dedup();
    types
}

/// The name of a value's type in JSON Schema.
pub(crate) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn list_of<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema.get(keyword).and_then(Value::as_array).map_or_default(Vec::as_slice)
}

fn text_of(schema: &Value, keyword: &str) -> Option<String> {
    Some(schema.get(keyword)?.as_str()?.to_owned())
}
