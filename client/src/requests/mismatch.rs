//! [`TypeMismatch`]: explains an empty query whose bounds have another type than the indexed field.

use std::fmt;
use std::time::Duration;

use starling_wire::Scalar;

use super::{FieldValue, Query};

/// The time for each request. An explanation must not hold up the result for long.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A field of an index has no value of the type that a query asks for, but values of another type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeMismatch {
    /// The place of the field in the index, from 0.
    place: usize,
    wanted: Type,
    found: Type,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    String,
    Number,
    Bool,
}

impl Type {
    fn of(value: &Scalar) -> Self {
        match value {
            Scalar::String(_) => Self::String,
            Scalar::Number(_) => Self::Number,
            Scalar::Bool(_) => Self::Bool,
        }
    }

    fn least(self) -> FieldValue {
        match self {
            Self::String => "".into(),
            Self::Number => FieldValue::number(format!("-1e{}", i32::MAX)),
            Self::Bool => false.into(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Number => "number",
            Self::Bool => "boolean",
        }
    }
}

impl fmt::Display for TypeMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ordinal = ["", "second ", "third ", "fourth "].get(self.place).unwrap_or(&"");
        let advice = match (self.wanted, self.found) {
            (Type::Number, Type::String) => {
                "ask for a string in quotes, or store numbers (starling import --infer-types)"
            }
            _ => "ask for a value of that type",
        };
        let wanted = self.wanted.name();
        let found = self.found.name();
        write!(
            f,
            "the query asks for a {wanted}, but the index has {found}s and no {wanted} in its {ordinal}field: {advice}"
        )
    }
}

impl Query {
    /// Finds out whether the query is empty because a field has another type than the query's value
    /// or bounds. That takes a few small queries. `None` also if one of these fails.
    pub async fn type_mismatch(&self) -> Option<TypeMismatch> {
        let bound = self.wanted.lower.as_ref().or(self.wanted.upper.as_ref()).map(|it| &it.0);
        let mut probe = self.unbounded().wait(false).page_size(1).timeout(PROBE_TIMEOUT);
        for (place, value) in self.fixed.iter().chain(bound).enumerate() {
            let wanted = Type::of(value);
            if !has_type(&probe, wanted).await? {
                for found in [Type::String, Type::Number, Type::Bool] {
                    if found != wanted && has_type(&probe, found).await? {
                        return Some(TypeMismatch { place, wanted, found });
                    }
                }
                return None;
            }
            probe = probe.within(FieldValue(value.clone()));
        }
        None
    }
}

/// Whether the index has an entry with this type in the query's next field.
async fn has_type(query: &Query, wanted: Type) -> Option<bool> {
    let mut pages = query.clone().from(wanted.least()).pages();
    let rows = pages.next().await.ok()??;
    Some(!rows.is_empty() || pages.cursor().is_some())
}
