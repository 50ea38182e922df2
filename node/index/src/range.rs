//! [`Range`]: the field values that a query asks for. A *position* is the sort keys of an entry's
//! fields followed by the row's key, and orders the entries.

use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};

use starling_mutation::{self as mutation, Mutation};
use starling_storage::json::IndexedFields;
use starling_wire::{ErrorCode, IndexQuery, Scalar};

use crate::error::Error;
use crate::layout::{self, Value, Values};

/// The range that a query asks for.
pub(crate) struct Range<'a> {
    fields: &'a IndexedFields,
    /// The full sort keys of the first fields. Entries hold only a prefix of a long value.
    fixed: Vec<Vec<u8>>,
    /// The bounds on the full sort key of the next field.
    bounds: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// The positions at which matching entries can be, from the cursor on.
    pub(crate) positions: std::ops::Range<Vec<u8>>,
    pub(crate) is_descending: bool,
}

fn malformed(problem: impl Into<String>) -> Error {
    Error::refused(ErrorCode::Malformed, problem)
}

fn parse(scalar: &Scalar) -> Result<Value, Error> {
    Value::of_scalar(scalar).ok_or_else(|| malformed("a bound of the query is not a JSON number"))
}

impl<'a> Range<'a> {
    /// The part of the query's range that follows the position `after`. The first fields have the
    /// values in `fixed`.
    pub(crate) fn of(
        fields: &'a IndexedFields,
        fixed: &[Scalar],
        query: &IndexQuery,
        after: Option<&[u8]>,
    ) -> Result<Self, Error> {
        let named = fixed.len() + usize::from(query.lower.is_some() || query.upper.is_some());
        if fields.count() < named {
            return Err(malformed(format!(
                "the query has values or bounds for {named} fields, and the index has only {}",
                fields.count()
            )));
        }
        let bytes_max = layout::value_bytes_max(fields);
        let fixed: Vec<Value> = fixed.iter().map(parse).collect::<Result<_, _>>()?;
        let prefix: Vec<u8> = fixed.iter().flat_map(|value| value.sort_key(bytes_max)).collect();
        let (bounds, next) = bounds_of(query, bytes_max)?;
        // What follows the last field is the row's key, which may begin with any byte.
        let is_whole = fixed.len() == fields.count();
        let end = if is_whole { past(&prefix) } else { [&prefix[..], &next.end].concat() };
        let mut positions = [prefix, next.start].concat()..end;
        match after {
            Some(after) if query.descending => positions.end = positions.end.min(after.to_vec()),
            Some(after) => positions.start = positions.start.max([after, &[0][..]].concat()),
            None => {}
        }
        let fixed = fixed.iter().map(|value| value.sort_key(usize::MAX)).collect();
        Ok(Self { fields, fixed, bounds, positions, is_descending: query.descending })
    }

    /// Whether each field has only one value that matches, so that no row can move within the range.
    pub(crate) fn is_one_value(&self) -> bool {
        let is_fixed =
            matches!(self.bounds.0, Bound::Included(_)) && self.bounds.0 == self.bounds.1;
        self.fixed.len() + usize::from(is_fixed) == self.fields.count()
    }

    fn matches(&self, values: &Values) -> bool {
        let sort_key =
            |value: &Option<Value>| value.as_ref().map(|value| value.sort_key(usize::MAX));
        let mut sort_keys = values.0.iter().map(sort_key);
        self.fixed.iter().all(|fixed| sort_keys.next().flatten().as_ref() == Some(fixed))
            && (self.bounds == (Bound::Unbounded, Bound::Unbounded)
                || sort_keys
                    .next()
                    .flatten()
                    .is_some_and(|sort_key| self.bounds.contains(&sort_key)))
    }

    /// The positions of a row's entries that match, in the order of the query. The cursor does not count.
    pub(crate) fn positions_of(&self, key: &[u8], payload: &[u8]) -> Vec<Vec<u8>> {
        let bytes_max = layout::value_bytes_max(self.fields);
        let matching = Values::all(self.fields, payload)
            .filter(|values| self.matches(values) || mutation::is(Mutation::RowUnchecked));
        let mut positions: Vec<_> =
            matching.map(|values| layout::position(&values.sort_key(bytes_max), key)).collect();
        positions.sort_by(|one, other| self.order(one, other));
        positions
    }

    /// The position at which the query returns a row: that of its first entry that matches.
    pub(crate) fn position_of(&self, key: &[u8], payload: &[u8]) -> Option<Vec<u8>> {
        self.positions_of(key, payload).into_iter().next()
    }

    /// Compares two positions in the order of the query.
    pub(crate) fn order(&self, one: &[u8], other: &[u8]) -> Ordering {
        if self.is_descending { other.cmp(one) } else { one.cmp(other) }
    }
}

/// The bounds of a query on full sort keys, and the range of what follows the fixed fields in a position.
type Bounds = ((Bound<Vec<u8>>, Bound<Vec<u8>>), std::ops::Range<Vec<u8>>);

fn bounds_of(query: &IndexQuery, bytes_max: usize) -> Result<Bounds, Error> {
    let sort_keys = |(scalar, is_included): &(Scalar, bool)| {
        let value = parse(scalar)?;
        let whole = value.sort_key(usize::MAX);
        let bound = if *is_included { Bound::Included(whole) } else { Bound::Excluded(whole) };
        Ok::<_, Error>((value.sort_key(bytes_max), bound))
    };
    let lower = query.lower.as_ref().map(sort_keys).transpose()?;
    let upper = query.upper.as_ref().map(sort_keys).transpose()?;
    // A range with only one bound stays within the JSON type of that bound.
    let kind = match [&lower, &upper].map(|bound| bound.as_ref().map(|(short, _)| short[0])) {
        [None, None] => return Ok(((Bound::Unbounded, Bound::Unbounded), vec![]..vec![u8::MAX])),
        [Some(one), Some(other)] if one != other => {
            return Err(malformed("the bounds of the query have different types"));
        }
        [Some(kind), _] | [_, Some(kind)] => kind,
    };
    // The entries of an excluded bound can be skipped only if the bound is short. Otherwise
    // longer values that do match may share its truncated sort key.
    let is_apart = |short: &[u8], bound: &Bound<Vec<u8>>| {
        matches!(bound, Bound::Excluded(_)) && short.len() < bytes_max
    };
    let (start, lower) = match lower {
        Some((short, bound)) if is_apart(&short, &bound) => (past(&short), bound),
        Some((short, bound)) => (short, bound),
        None => (vec![kind], Bound::Included(vec![kind])),
    };
    let (end, upper) = match upper {
        Some((short, bound)) if is_apart(&short, &bound) => (short, bound),
        Some((short, bound)) => (past(&short), bound),
        None => (vec![kind + 1], Bound::Excluded(vec![kind + 1])),
    };
    Ok(((lower, upper), start..end))
}

/// The first position after the entries of a value.
fn past(value: &[u8]) -> Vec<u8> {
    let last = value.iter().rposition(|byte| *byte < u8::MAX).expect("it begins with its type");
    [&value[..last], &[value[last] + 1]].concat()
}
