//! [`Range`]: the field values that a query asks for. A *position* is the sort key of a field value
//! followed by the row's key, and orders the entries.

use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};

use starling_client::{ClientError, ErrorCode};
use starling_storage::json::Field;
use starling_wire::{IndexQuery, Scalar};

use super::layout::{self, VALUE_BYTES_MAX, Value};
use super::refused;

/// The range that a query asks for.
pub(super) struct Range {
    /// The bounds on the full sort keys. Entries hold only a prefix of a long value.
    values: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// The positions at which matching entries can be, from the cursor on.
    pub(super) positions: std::ops::Range<Vec<u8>>,
    pub(super) is_descending: bool,
}

impl Range {
    /// The part of the query's range that follows the position `after`.
    pub(super) fn of(query: &IndexQuery, after: Option<&[u8]>) -> Result<Self, ClientError> {
        let malformed = |problem| refused(ErrorCode::Malformed, problem);
        let parse = |(scalar, is_included): &(Scalar, bool)| {
            let value = Value::of_scalar(scalar)
                .ok_or_else(|| malformed("a bound of the query is not a JSON number"))?;
            let short = value.sort_key(VALUE_BYTES_MAX);
            let whole = value.sort_key(usize::MAX);
            Ok::<_, ClientError>((
                short,
                if *is_included { Bound::Included(whole) } else { Bound::Excluded(whole) },
            ))
        };
        let lower = query.lower.as_ref().map(parse).transpose()?;
        let upper = query.upper.as_ref().map(parse).transpose()?;
        // A range with only one bound stays within the JSON type of that bound.
        let mut positions = match [&lower, &upper].map(|it| it.as_ref().map(|(short, _)| short[0]))
        {
            [None, None] => vec![]..vec![u8::MAX],
            [Some(one), Some(other)] if one != other => {
                return Err(malformed("the bounds of the query have different types"));
            }
            [Some(kind), _] | [_, Some(kind)] => vec![kind]..vec![kind + 1],
        };
        // The entries of an excluded bound can be skipped only if the bound is short. Otherwise
        // longer values that do match may share its truncated sort key.
        let is_apart = |short: &[u8], bound: &Bound<Vec<u8>>| {
            matches!(bound, Bound::Excluded(_)) && short.len() < VALUE_BYTES_MAX
        };
        if let Some((short, bound)) = &lower {
            positions.start = if is_apart(short, bound) { past(short) } else { short.clone() };
        }
        if let Some((short, bound)) = &upper {
            positions.end = if is_apart(short, bound) { short.clone() } else { past(short) };
        }
        match after {
            Some(after) if query.descending => positions.end = positions.end.min(after.to_vec()),
            Some(after) => positions.start = positions.start.max([after, &[0][..]].concat()),
            None => {}
        }
        let [lower, upper] =
            [lower, upper].map(|it| it.map_or(Bound::Unbounded, |(_, bound)| bound));
        Ok(Self { values: (lower, upper), positions, is_descending: query.descending })
    }

    /// Whether only one value matches, so that no row can move within the range.
    pub(super) fn is_one_value(&self) -> bool {
        self.values.0 != Bound::Unbounded && self.values.0 == self.values.1
    }

    /// The position of a row, if its field is within the bounds. The cursor does not count.
    pub(super) fn position_of(&self, field: &Field, key: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
        let value = Value::of_field(field, payload)?;
        let matches = self.values.contains(&value.sort_key(usize::MAX));
        matches.then(|| layout::position(&value.sort_key(VALUE_BYTES_MAX), key))
    }

    /// Compares two positions in the order of the query.
    pub(super) fn order(&self, one: &[u8], other: &[u8]) -> Ordering {
        if self.is_descending { other.cmp(one) } else { one.cmp(other) }
    }
}

/// The first position after the entries of a value.
fn past(value: &[u8]) -> Vec<u8> {
    let last = value.iter().rposition(|byte| *byte < u8::MAX).expect("it begins with its type");
    [&value[..last], &[value[last] + 1]].concat()
}
