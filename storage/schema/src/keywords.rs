//! The keywords of JSON Schema 2020-12 that decide whether a value fits, by what they hold.

/// What the value of a keyword is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    /// A subschema.
    Schema,
    /// An array of subschemas.
    Schemas,
    /// An object whose members are subschemas.
    NamedSchemas,
    /// Anything else, such as a bound.
    Data,
}

const SCHEMA: [&str; 10] = [
    "items",
    "contains",
    "additionalProperties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
    "not",
    "if",
    "then",
    "else",
];
const SCHEMAS: [&str; 4] = ["allOf", "anyOf", "oneOf", "prefixItems"];
const NAMED_SCHEMAS: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];
const DATA: [&str; 21] = [
    "type",
    "enum",
    "const",
    "format",
    "multipleOf",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "minLength",
    "maxLength",
    "pattern",
    "minItems",
    "maxItems",
    "uniqueItems",
    "minContains",
    "maxContains",
    "minProperties",
    "maxProperties",
    "required",
    "dependentRequired",
];

fn all() -> impl Iterator<Item = (&'static str, Holds)> {
    let lists: [(&'static [&'static str], Holds); 4] = [
        (&DATA, Holds::Data),
        (&SCHEMA, Holds::Schema),
        (&SCHEMAS, Holds::Schemas),
        (&NAMED_SCHEMAS, Holds::NamedSchemas),
    ];
    lists.into_iter().flat_map(|(names, holds)| names.iter().map(move |name| (*name, holds)))
}

/// What a keyword holds; `None` if it has no effect on values.
pub(crate) fn holds(keyword: &str) -> Option<Holds> {
    all().find(|(name, _)| *name == keyword).map(|(_, holds)| holds)
}

/// Advice for an unknown keyword that looks like a rule. The standard would ignore the keyword, and
/// its author would believe that the rule is enforced.
pub(crate) fn advice_for(keyword: &str) -> Option<String> {
    let advice = match keyword {
        "nullable" => "write \"type\": [\"string\", \"null\"]",
        "bsonType" => "write \"type\"",
        "additionalItems" => "write \"prefixItems\" and \"items\"",
        "dependencies" => "write \"dependentRequired\" or \"dependentSchemas\"",
        "$dynamicRef" | "$recursiveRef" => "write \"$ref\"",
        _ => {
            let (meant, _) = all().find(|(name, _)| is_misspelling(keyword, name))?;
            return Some(format!("write {meant:?}"));
        }
    };
    Some(advice.to_owned())
}

/// Whether `word` is `name` in another case or with other separators. A long name may also lack a letter,
/// or have two letters swapped.
pub(crate) fn is_misspelling(word: &str, name: &str) -> bool {
    let [word, name] =
        [word, name].map(|it| it.replace(['_', '-'], "").to_ascii_lowercase().into_bytes());
    let same = word.iter().zip(&name).take_while(|(left, right)| left == right).count();
    let is_long = name.len() >= 8;
    match (&word[same..], &name[same..]) {
        ([], []) => true,
        (rest, [_, name_rest @ ..]) if rest == name_rest => is_long,
        ([a, b, rest @ ..], [c, d, name_rest @ ..]) => is_long && (a, b, rest) == (d, c, name_rest),
        _ => false,
    }
}
