//! [`IndexedFields`]: the parts of a JSON value that a secondary index has.

use super::{Field, Parser};

/// Most fields of an index.
const FIELDS_MAX: usize = 4;
/// An index has the first this many elements of an array.
pub const ELEMENTS_MAX: usize = 100;

/// The fields of an index, in their order. At most one of them is in the elements of an array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedFields(Vec<Path>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Path {
    Single(Field),
    /// Each element of an array, or a field of each. It is written `$.tags[*]` or `$.items[*].sku`.
    Each {
        array: Field,
        within: Option<Field>,
    },
}

impl Path {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let Some((array, rest)) = text.strip_prefix("$.").and_then(|it| it.split_once("[*]"))
        else {
            return text.parse().map(Self::Single);
        };
        let within = match rest.strip_prefix('.') {
            _ if rest.is_empty() => None,
            Some(within) if !within.contains("[*]") => Some(within.parse()?),
            _ => return Err("the elements of an array are written $.tags[*] or $.items[*].sku"),
        };
        Ok(Self::Each { array: array.parse()?, within })
    }

    /// The texts at this path. A field has one, which is `null` if the field is missing.
    fn find<'a>(&self, value: &'a [u8], parser: &mut Parser) -> Vec<&'a str> {
        match self {
            Self::Single(field) => vec![field.find_with(value, parser).unwrap_or("null")],
            Self::Each { array, within } => {
                let array = array.find_with(value, parser).unwrap_or("null");
                // As in MongoDB, a single value counts as an array that has only this value.
                let found =
                    parser.elements(array).filter(|it| !it.is_empty()).unwrap_or(vec![array]);
                let inner = |element: &'a str| match within {
                    Some(field) => field.find_with(element.as_bytes(), parser).unwrap_or("null"),
                    None => element,
                };
                found.into_iter().take(ELEMENTS_MAX).map(inner).collect()
            }
        }
    }
}

impl IndexedFields {
    /// Reads the fields as users write them.
    ///
    /// # Errors
    /// What is wrong with them, for people.
    pub fn parse(fields: &[&str]) -> Result<Self, &'static str> {
        if !(1..=FIELDS_MAX).contains(&fields.len()) {
            return Err("an index has 1 to 4 fields");
        }
        let paths: Vec<Path> = fields.iter().map(|it| Path::parse(it)).collect::<Result<_, _>>()?;
        if 1 < paths.iter().filter(|it| matches!(it, Path::Each { .. })).count() {
            return Err("only one field of an index may be in the elements of an array");
        }
        Ok(Self(paths))
    }

    /// The number of fields.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether this is one field outside any array. Data format 4 has only such indexes.
    pub fn is_basic(&self) -> bool {
        matches!(self.0[..], [Path::Single(_)])
    }

    /// The JSON texts of the fields in a value: one row for each element of the array, or else one row.
    pub fn find<'a>(&self, value: &'a [u8]) -> Vec<Vec<&'a str>> {
        self.find_with(value, &mut Parser::default())
    }

    pub(super) fn find_with<'a>(&self, value: &'a [u8], parser: &mut Parser) -> Vec<Vec<&'a str>> {
        let columns: Vec<Vec<&str>> = self.0.iter().map(|path| path.find(value, parser)).collect();
        let rows = columns.iter().map(Vec::len).max().unwrap_or(0);
        let row = |at: usize| columns.iter().map(|texts| texts[at % texts.len()]).collect();
        (0..rows).map(row).collect()
    }

    /// Whether a value has elements that an index of these fields leaves out. `rows` is what
    /// [`Self::find`] has found in it.
    pub fn omits_elements(&self, value: &[u8], rows: &[Vec<&str>]) -> bool {
        let is_filled_array = |text: &&str| {
            text.strip_prefix('[').is_some_and(|rest| !rest.trim_start().starts_with(']'))
        };
        let is_too_long = |path: &Path| match path {
            Path::Single(_) => false,
            Path::Each { array, .. } => {
                let elements = array.find(value).and_then(|text| Parser::default().elements(text));
                elements.is_some_and(|all| all.len() > ELEMENTS_MAX)
            }
        };
        rows.iter().flatten().any(is_filled_array)
            || (rows.len() == ELEMENTS_MAX && self.0.iter().any(is_too_long))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_element_makes_a_row_with_the_other_fields() {
        let find = |fields: &[&str], value: &'static str| {
            let rows = IndexedFields::parse(fields).unwrap().find(value.as_bytes());
            rows.iter().map(|row| row.join(" ")).collect::<Vec<_>>().join(", ")
        };
        let order = r#"{"by":7,"tags":"a","none":[],"items":[{"sku":1},{},{"sku":2}]}"#;
        assert_eq!(find(&["by", "$.items[*].sku", "x"], order), "7 1 null, 7 null null, 7 2 null");
        assert_eq!(find(&["$.tags[*]"], order), r#""a""#);
        assert_eq!(find(&["by", "$.none[*]"], order), "7 []");
        assert_eq!(find(&["tags[*]"], r#"{"tags[*]":1}"#), "1");
    }

    #[test]
    fn malformed_fields_are_refused() {
        let two_arrays = ["$.a[*]", "$.b[*]"];
        for fields in [&[][..], &["a"; 5], &two_arrays, &["$.a"], &["$.a[*]b"], &["$.a[*].b[*]"]] {
            assert!(IndexedFields::parse(fields).is_err(), "{fields:?}");
        }
    }
}
