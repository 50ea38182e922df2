//! [`Survey`]: what the cells of each column of a table look like.

use std::collections::BTreeMap;

use super::numeral::{DecimalMark, Numeral, has_symbols, looks_like_a_code};
use super::{Type, boolean, cells};
use crate::rows::{Row, excerpt};

/// A column with one of these words in its name has codes, even if they look like numbers.
const NAMES_OF_CODES: [&str; 11] = [
    "zip",
    "zipcode",
    "postal",
    "postalcode",
    "postcode",
    "plz",
    "phone",
    "telephone",
    "tel",
    "mobile",
    "fax",
];

/// See the module documentation.
#[derive(Debug, Default)]
pub(in crate::import) struct Survey {
    columns: BTreeMap<String, Column>,
    rows: u64,
}

/// Counts of the cells that are not empty.
#[derive(Debug, Default)]
struct Column {
    numbers: u64,
    booleans: u64,
    others: u64,
    /// Those of the others that are amounts of money, or percentages.
    amounts: u64,
    /// The row and the text of the first cell that is no number.
    first_other: Option<(u64, String)>,
    /// Whether a cell is a number only with a decimal point, and whether one is so with a comma.
    has_point: bool,
    has_comma: bool,
    /// The row and the text of the first cell whose value depends on the decimal mark.
    first_ambiguous: Option<(u64, String)>,
}

impl Column {
    fn add(&mut self, row: u64, text: &str) {
        let cell = || (row, excerpt(text));
        let numeral = Numeral::parse(text);
        match &numeral {
            Some(Numeral::Marked(DecimalMark::Point, _)) => self.has_point = true,
            Some(Numeral::Marked(DecimalMark::Comma, _)) => self.has_comma = true,
            Some(Numeral::Ambiguous { .. }) => _ = self.first_ambiguous.get_or_insert_with(cell),
            Some(Numeral::Plain(_)) | None => {}
        }
        if numeral.is_some() && !looks_like_a_code(text) {
            self.numbers += 1;
        } else {
            *if boolean(text).is_some() { &mut self.booleans } else { &mut self.others } += 1;
            self.amounts += u64::from(has_symbols(text));
            self.first_other.get_or_insert_with(cell);
        }
    }
}

fn names_codes(name: &str) -> bool {
    let mut spaced = String::new();
    for (letter, before) in name.chars().zip(std::iter::once(' ').chain(name.chars())) {
        spaced.extend((before.is_lowercase() && letter.is_uppercase()).then_some(' '));
        spaced.extend(letter.to_lowercase());
    }
    spaced.split(|it: char| !it.is_alphabetic()).any(|word| NAMES_OF_CODES.contains(&word))
}

impl Survey {
    /// The number of rows so far.
    pub(in crate::import) fn rows(&self) -> u64 {
        self.rows
    }

    /// Adds a row of a table.
    pub(in crate::import) fn add(&mut self, row: &Row) {
        self.rows += 1;
        for cell in cells(row.payload.as_deref().unwrap_or_default()) {
            let column = self.columns.entry(cell.column).or_default();
            if !cell.text.is_empty() {
                column.add(row.number, &cell.text);
            }
        }
    }

    /// The columns in which all cells are numbers, or all are booleans.
    pub(in crate::import) fn types(&self) -> BTreeMap<String, Type> {
        let type_of = |(name, column): (&String, &Column)| {
            let found = match (column.numbers, column.booleans, column.others) {
                (1.., 0, 0) if !names_codes(name) => Type::Number,
                (0, 1.., 0) => Type::Boolean,
                _ => return None,
            };
            Some((name.clone(), found))
        };
        self.columns.iter().filter_map(type_of).collect()
    }

    /// The columns that mostly have numbers or amounts. Each comes with the row and the text of its
    /// first cell that is not a number.
    pub(super) fn near_misses(&self) -> impl Iterator<Item = (&String, &(u64, String))> {
        let near = self
            .columns
            .iter()
            .filter(|(_, it)| it.others + it.booleans - it.amounts < it.numbers + it.amounts);
        near.filter_map(|(name, column)| Some((name, column.first_other.as_ref()?)))
    }

    /// The decimal mark of these columns, if their cells show one and no other.
    pub(super) fn mark<'a>(&self, names: impl Iterator<Item = &'a String>) -> Option<DecimalMark> {
        let columns = names.filter_map(|name| self.columns.get(name));
        match columns.fold((false, false), |all, it| (all.0 || it.has_point, all.1 || it.has_comma))
        {
            (true, false) => Some(DecimalMark::Point),
            (false, true) => Some(DecimalMark::Comma),
            _ => None,
        }
    }

    /// The row and the text of the column's first cell whose value depends on the decimal mark.
    pub(super) fn first_ambiguous(&self, name: &str) -> Option<&(u64, String)> {
        self.columns.get(name)?.first_ambiguous.as_ref()
    }
}
