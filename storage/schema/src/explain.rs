//! Turns the validator's error into a [`Violation`], which names a field and a rule, and quotes only
//! the schema.

use jsonschema::ValidationError;
use jsonschema::error::{TypeKind, ValidationErrorKind as Broken};
use jsonschema::paths::LocationSegment;
use starling_event::Violation;

type Errors = [ValidationError<'static>];

/// The violation of a value that the parser has refused.
pub(crate) fn unreadable(error: &serde_json::Error) -> Violation {
    // Only the parser's message tells its limits from bad syntax.
    let problem = match error.to_string() {
        text if text.starts_with("recursion limit") => "is nested more than 127 levels deep",
        text if text.starts_with("number out of range") => {
            "has a number that is too large for a float"
        }
        _ => "is not JSON",
    };
    Violation::new("", "json", problem)
}

pub(crate) fn too_much_work() -> Violation {
    let problem = "would take too long to check: split it, or simplify the schema's alternatives and patterns";
    Violation::new("", "size", problem)
}

/// The violation of a value that is too large for the validator to say more.
pub(crate) fn unexplained() -> Violation {
    Violation::new("", "size", "breaks a rule, and is too large to tell which: check a part of it")
}

pub(crate) fn violation(error: &ValidationError<'_>) -> Violation {
    if let Broken::AnyOf { context } | Broken::OneOfNotValid { context } = error.kind()
        && let Some(cause) = error_of_intended_alternative(error, context)
    {
        return violation(cause);
    }
    let mut field = String::new();
    for segment in error.instance_path() {
        match segment {
            LocationSegment::Property(name) => push_name(&mut field, &name),
            LocationSegment::Index(index) => field.push_str(&format!("[{index}]")),
        }
    }
    match error.kind() {
        Broken::Required { property } => push_name(&mut field, property.as_str().unwrap_or("?")),
        Broken::AdditionalProperties { unexpected }
        | Broken::UnevaluatedProperties { unexpected } => {
            push_name(&mut field, unexpected.first().map_or("?", String::as_str));
        }
        _ => {}
    }
    Violation::new(&field, error.kind().keyword(), &problem(error.kind()))
}

fn push_name(field: &mut String, name: &str) {
    if !field.is_empty() {
        field.push('.');
    }
    field.push_str(name);
}

/// Finds the only alternative that the writer can have meant, and returns its first error. The
/// others have another type, as `null` in an optional field, or another constant in their tag.
fn error_of_intended_alternative<'a>(
    error: &ValidationError<'_>,
    alternatives: &'a [Vec<ValidationError<'static>>],
) -> Option<&'a ValidationError<'static>> {
    let depth = error.instance_path().iter().count();
    let wanted_type = |errors: &Errors| {
        let here = errors.iter().filter(|it| it.instance_path().iter().count() == depth);
        here.map(ValidationError::kind).find_map(|broken| match broken {
            Broken::Type { kind } => Some(type_names(kind)),
            _ => None,
        })
    };
    let has_no_wrong_tag = |errors: &&'a Errors| {
        let is_member = |it: &ValidationError<'_>| it.instance_path().iter().count() == depth + 1;
        !errors.iter().any(|it| matches!(it.kind(), Broken::Constant { .. }) && is_member(it))
    };
    let mut candidates: Vec<&Errors> = alternatives.iter().map(Vec::as_slice).collect();
    // If no type is right, an optional field still reports the type that it has beside `null`.
    candidates.retain(|errors| wanted_type(errors).is_none_or(|name| name != "null"));
    if candidates.len() > 1 {
        candidates.retain(|errors| wanted_type(errors).is_none());
    }
    if candidates.len() > 1 {
        candidates.retain(has_no_wrong_tag);
    }
    if let [errors] = candidates[..] { errors.first() } else { None }
}

fn type_names(kind: &TypeKind) -> String {
    match kind {
        TypeKind::Single(name) => name.to_string(),
        TypeKind::Multiple(names) => {
            names.iter().map(|name| name.to_string()).collect::<Vec<_>>().join(" or ")
        }
    }
}

fn problem(broken: &Broken) -> String {
    match broken {
        Broken::Required { .. } => "is missing".into(),
        Broken::Type { kind } => format!("is not of type {}", type_names(kind)),
        Broken::AdditionalProperties { .. }
        | Broken::UnevaluatedProperties { .. }
        | Broken::FalseSchema => "is not allowed".into(),
        Broken::Constant { expected_value } => format!("is not {expected_value}"),
        Broken::Enum { options } => format!("is not one of {options}"),
        Broken::Minimum { limit } => format!("is less than {limit}"),
        Broken::Maximum { limit } => format!("is greater than {limit}"),
        Broken::ExclusiveMinimum { limit } => format!("is not greater than {limit}"),
        Broken::ExclusiveMaximum { limit } => format!("is not less than {limit}"),
        Broken::MultipleOf { multiple_of } => format!("is not a multiple of {multiple_of}"),
        Broken::MinLength { limit } => format!("has fewer than {limit} characters"),
        Broken::MaxLength { limit } => format!("has more than {limit} characters"),
        Broken::MinItems { limit } => format!("has fewer than {limit} items"),
        Broken::MaxItems { limit } => format!("has more than {limit} items"),
        Broken::MinProperties { limit } => format!("has fewer than {limit} fields"),
        Broken::MaxProperties { limit } => format!("has more than {limit} fields"),
        Broken::UniqueItems => "has equal items".into(),
        Broken::Format { format } => format!("does not have the format {format}"),
        Broken::Pattern { pattern } => format!("does not match {pattern}"),
        Broken::BacktrackLimitExceeded { .. } => {
            "is too long for a pattern with a lookaround".into()
        }
        Broken::PropertyNames { error } => format!("has a name that {}", problem(error.kind())),
        Broken::AnyOf { .. } | Broken::OneOfNotValid { .. } => {
            "fits none of the alternatives".into()
        }
        Broken::OneOfMultipleValid { .. } => "fits more than one of the alternatives".into(),
        _ => "breaks a rule".into(),
    }
}
