//! [`Survey`]: what the cells of each column of a table look like.

use std::collections::BTreeMap;

use super::numeral::{
    DecimalMark, Numeral, has_symbols, looks_like_a_code, looks_like_an_address, proves_its_mark,
};
use super::words::{boolean_letter, boolean_word, is_missing};
use super::{Type, cells};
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

/// A cell that a message can point to.
#[derive(Clone, Debug)]
pub(super) struct Example {
    pub(super) row: u64,
    pub(super) text: String,
}

/// A cell that shows the decimal mark.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence<'a> {
    pub(super) mark: DecimalMark,
    pub(super) column: &'a str,
    pub(super) cell: &'a Example,
}

/// The cells of a column that are numbers only with one of the decimal marks.
#[derive(Debug, Default)]
struct Marked {
    first: Option<Example>,
    /// The first that can be nothing but a number.
    first_proof: Option<Example>,
}

/// Counts of the cells that have a value.
#[derive(Debug, Default)]
struct Column {
    numbers: u64,
    /// Those of the numbers that are also IP addresses.
    addresses: u64,
    booleans: u64,
    /// Whether a boolean is spelled out, and whether one is a mere `t`, or a mere `f`.
    has_word: bool,
    has_t: bool,
    has_f: bool,
    others: u64,
    /// Those of the others that are amounts of money, or percentages.
    amounts: u64,
    /// The first cell that is no number.
    first_other: Option<Example>,
    with_point: Marked,
    with_comma: Marked,
    /// The first cell whose value depends on the decimal mark.
    first_ambiguous: Option<Example>,
}

impl Column {
    fn add(&mut self, row: u64, text: &str) {
        let cell = || Example { row, text: excerpt(text) };
        let numeral = Numeral::parse(text);
        match numeral {
            Some(Numeral::Marked(mark, _)) => {
                let marked = match mark {
                    DecimalMark::Point => &mut self.with_point,
                    DecimalMark::Comma => &mut self.with_comma,
                };
                marked.first.get_or_insert_with(cell);
                if proves_its_mark(text, mark) {
                    marked.first_proof.get_or_insert_with(cell);
                }
            }
            Some(Numeral::Ambiguous { .. }) => _ = self.first_ambiguous.get_or_insert_with(cell),
            Some(Numeral::Plain(_)) | None => {}
        }
        if numeral.is_some() && !looks_like_a_code(text) {
            self.numbers += 1;
            self.addresses += u64::from(looks_like_an_address(text));
            return;
        }
        self.first_other.get_or_insert_with(cell);
        if let Some(value) = boolean_letter(text) {
            self.booleans += 1;
            self.has_t |= value;
            self.has_f |= !value;
        } else if boolean_word(text).is_some() {
            self.booleans += 1;
            self.has_word = true;
        } else {
            self.others += 1;
            self.amounts += u64::from(has_symbols(text));
        }
    }

    fn marked(&self, mark: DecimalMark) -> &Marked {
        match mark {
            DecimalMark::Point => &self.with_point,
            DecimalMark::Comma => &self.with_comma,
        }
    }

    fn inferred_type(&self, name: &str) -> Option<Type> {
        // A few of many large numbers look like addresses by chance.
        let has_codes = names_codes(name) || 2 * self.addresses >= self.numbers;
        // One letter alone may stand for anything, such as "female" or "Fahrenheit".
        let has_booleans = self.has_word || (self.has_t && self.has_f);
        match (self.numbers, self.booleans, self.others) {
            (1.., 0, 0) if !has_codes => Some(Type::Number),
            (0, 1.., 0) if has_booleans => Some(Type::Boolean),
            _ => None,
        }
    }

    fn is_mostly_numbers(&self) -> bool {
        self.others + self.booleans - self.amounts < self.numbers + self.amounts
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
            if !is_missing(&cell.text) {
                column.add(row.number, &cell.text);
            }
        }
    }

    /// The columns in which all cells are numbers, or all are booleans.
    pub(in crate::import) fn types(&self) -> BTreeMap<String, Type> {
        let type_of =
            |(name, column): (&String, &Column)| Some((name.clone(), column.inferred_type(name)?));
        self.columns.iter().filter_map(type_of).collect()
    }

    /// The columns that mostly have numbers or amounts, each with its first cell that is no number.
    pub(super) fn near_misses(&self) -> impl Iterator<Item = (&String, &Example)> {
        let near = self.columns.iter().filter(|(_, column)| column.is_mostly_numbers());
        near.filter_map(|(name, column)| Some((name, column.first_other.as_ref()?)))
    }

    /// The decimal mark that the cells of a column show, if they show one and no other.
    pub(super) fn own_mark(&self, name: &str) -> Option<Evidence<'_>> {
        self.evidence(&[name], |marked| marked.first.as_ref())
    }

    /// The decimal mark that a cell of these columns proves, if no cell of them shows the other. A
    /// column can be trusted less about others than about itself: it may not be meant as numbers.
    pub(super) fn common_mark(&self, names: &[&str]) -> Option<Evidence<'_>> {
        self.evidence(names, |marked| marked.first_proof.as_ref())
    }

    fn evidence(
        &self,
        names: &[&str],
        witness: fn(&Marked) -> Option<&Example>,
    ) -> Option<Evidence<'_>> {
        let columns = || names.iter().filter_map(|name| self.columns.get_key_value(*name));
        [DecimalMark::Point, DecimalMark::Comma].into_iter().find_map(|mark| {
            if columns().any(|(_, column)| column.marked(mark.other()).first.is_some()) {
                return None;
            }
            columns().find_map(|(name, column)| {
                Some(Evidence { mark, column: name, cell: witness(column.marked(mark))? })
            })
        })
    }

    /// The column's first cell whose value depends on the decimal mark.
    pub(super) fn first_ambiguous(&self, name: &str) -> Option<&Example> {
        self.columns.get(name)?.first_ambiguous.as_ref()
    }
}
