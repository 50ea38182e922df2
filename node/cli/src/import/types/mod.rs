//! [`Typing`]: turns the cells of a table's columns into numbers, booleans, arrays and objects.
//!
//! Invariants:
//!
//! - `--type` overrides the keyspace's schema, and that overrides `--infer-types`.
//! - A number keeps its digits, and a cell that would lose a leading zero is no number.
//! - A cell such as 1,234 is read only if an option or other cells tell the decimal mark. In the
//!   second case, the user is told.

mod declared;
mod numeral;
mod survey;
mod words;

use std::collections::BTreeMap;
use std::ops::Range;

use clap::{Args, ValueEnum};
use serde_json::value::RawValue;

use super::numbering::Numbering;
use crate::rows::{Row, RowError, excerpt, listed};
pub(super) use declared::Declared;
use declared::EmptyCell;
use numeral::{DecimalMark, Numeral};
pub(super) use survey::Survey;
use survey::{Evidence, Example};

const NAME_THE_MARK: &str = "add --decimal-mark point or --decimal-mark comma";
/// The most columns about which the import makes the same kind of remark.
const REMARKS_MAX: usize = 10;

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Type {
    Text,
    Number,
    Boolean,
    /// An array or an object. Only a schema gives a column this type: `--type` does not offer it.
    #[value(skip)]
    Json,
}

/// The options about types.
#[derive(Clone, Debug, Args)]
pub(super) struct TypeOptions {
    /// Store a column of a table as a number, a boolean or text, such as price=number. In a number or
    /// a boolean, an empty cell, NA and NULL become null. A boolean may also be t, f, 1 or 0. Can be
    /// repeated [default: as the keyspace's schema says, else text].
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_type)]
    types: Vec<(String, Type)>,
    /// Store each column of a table as numbers or booleans if all its cells are such. Postal codes,
    /// phone numbers, IP addresses and long ids stay text. The files are read twice.
    #[arg(long)]
    pub(super) infer_types: bool,
    /// The decimal mark of a table's numbers [default: as its numbers show].
    #[arg(long, value_name = "MARK", ignore_case = true)]
    pub(super) decimal_mark: Option<DecimalMark>,
}

fn parse_type(text: &str) -> Result<(String, Type), &'static str> {
    const EXPECTED: &str = "expected a column and number, boolean or text, such as price=number";
    let (column, name) = text.rsplit_once('=').ok_or(EXPECTED)?;
    Ok((column.trim().to_owned(), Type::from_str(name.trim(), true).map_err(|_| EXPECTED)?))
}

impl TypeOptions {
    pub(super) fn are_given(&self) -> bool {
        self.infer_types || !self.types.is_empty()
    }
}

/// A cell of a row that a table's reader has made.
struct Cell {
    column: String,
    /// Without surrounding white space. Empty for a null.
    text: String,
    /// Where the cell is in the row's JSON.
    span: Range<usize>,
}

/// The cells of a row, in the order of their columns' names.
fn cells(payload: &[u8]) -> impl Iterator<Item = Cell> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(payload).unwrap_or_default();
    members.into_iter().map(|(column, json)| {
        let start = json.get().as_ptr().addr() - payload.as_ptr().addr();
        let text: String = serde_json::from_str(json.get()).unwrap_or_default();
        Cell { column, text: text.trim().to_owned(), span: start..start + json.get().len() }
    })
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub(super) struct Typing {
    /// The columns that `--type` names, which every table must have.
    named: Vec<String>,
    types: BTreeMap<String, Type>,
    empty_cells: BTreeMap<String, EmptyCell>,
    /// The decimal mark of each column of numbers, where it is known.
    marks: BTreeMap<String, DecimalMark>,
    /// Tells the user of each mark that was chosen without them, and on which a value depends.
    pub(super) choices: Vec<String>,
}

impl Typing {
    /// Decides the types. The survey has all rows, or none if the input can be read only once.
    ///
    /// # Errors
    /// The value of a cell depends on a decimal mark that nothing tells.
    pub(super) fn new(
        options: &TypeOptions,
        declared: Declared,
        survey: &Survey,
        numbering: &Numbering,
    ) -> Result<Self, RowError> {
        let mut types = if options.infer_types { survey.types() } else { BTreeMap::new() };
        types.extend(declared.types);
        types.extend(options.types.iter().cloned());
        let numbers = columns_of(&types, Type::Number);
        let numbers: Vec<&str> = numbers.iter().map(String::as_str).collect();
        let common = survey.common_mark(&numbers);
        let mut marks = BTreeMap::new();
        let mut choices = Vec::new();
        for column in numbers {
            let evidence = survey.own_mark(column).or(common);
            let ambiguous = survey.first_ambiguous(column);
            match (ambiguous.filter(|_| options.decimal_mark.is_none()), evidence) {
                (Some(Example { row, text }), None) => {
                    let problem =
                        format!("is a fraction or has a separator of thousands: {NAME_THE_MARK}");
                    let error = |number| misfit(number, column, text, problem);
                    return Err(numbering.error(*row, error));
                }
                (Some(cell), Some(evidence)) if choices.len() < REMARKS_MAX => {
                    choices.push(describe_choice(column, cell, evidence, numbering));
                }
                _ => {}
            }
            let mark = options.decimal_mark.or(evidence.map(|evidence| evidence.mark));
            marks.extend(mark.map(|mark| (column.to_owned(), mark)));
        }
        let named = options.types.iter().map(|(column, _)| column.clone()).collect();
        Ok(Self { named, types, empty_cells: declared.empty_cells, marks, choices })
    }

    /// Tells which columns get a type, and why a column that mostly has numbers gets none.
    pub(super) fn describe(&self, survey: &Survey, numbering: &Numbering) -> Vec<String> {
        let mut lines = Vec::new();
        for (wanted, name) in [(Type::Number, "numbers"), (Type::Boolean, "booleans")] {
            let columns = columns_of(&self.types, wanted);
            lines.extend(
                (!columns.is_empty()).then(|| format!("stored as {name}: {}", listed(&columns))),
            );
        }
        if lines.is_empty() {
            lines.push(
                "all columns are stored as text: none has only numbers, or only booleans"
                    .to_owned(),
            );
        }
        let misses = survey.near_misses().filter(|(column, _)| !self.types.contains_key(*column));
        lines.extend(misses.take(REMARKS_MAX).map(|(column, Example { row, text })| {
            format!(
                "column '{}' stays text, because {} has '{text}'",
                excerpt(column),
                numbering.name(*row)
            )
        }));
        lines
    }

    /// Gives the cells of a row their types.
    pub(super) fn apply(&self, row: Row) -> Result<Row, RowError> {
        let payload = row.payload.as_deref().unwrap_or_default();
        let mut cells: Vec<Cell> = cells(payload).collect();
        cells.sort_by_key(|cell| cell.span.start);
        let is_missing = |name: &&String| cells.iter().all(|cell| cell.column != **name);
        if let Some(column) = self.named.iter().find(is_missing) {
            let names: Vec<String> = cells.into_iter().map(|cell| cell.column).collect();
            return Err(RowError::NoTypedColumn { column: excerpt(column), names: listed(&names) });
        }
        let mut typed = Vec::with_capacity(payload.len());
        typed.push(b'{');
        for cell in cells {
            let written = &payload[cell.span.clone()];
            let json = match self.empty_cell_of(&cell, written) {
                Some(EmptyCell::LeftOut) => continue,
                Some(EmptyCell::Null) => Some("null".to_owned()),
                None => self.json_of(&cell).map_err(|problem| {
                    misfit(row.number, &cell.column, &excerpt(&cell.text), problem)
                })?,
            };
            typed.extend((1 < typed.len()).then_some(b','));
            serde_json::to_writer(&mut typed, &cell.column).expect("memory takes any text");
            typed.push(b':');
            typed.extend(json.as_ref().map_or(written, String::as_bytes));
        }
        typed.push(b'}');
        Ok(Row { payload: Some(typed.into()), ..row })
    }

    /// What the schema makes of a cell, if that has no value. `written` is the cell's JSON.
    fn empty_cell_of(&self, cell: &Cell, written: &[u8]) -> Option<EmptyCell> {
        let outcome = *self.empty_cells.get(&cell.column)?;
        let is_vacant = match self.types.get(&cell.column) {
            // `NA` may be Namibia.
            None | Some(Type::Text) => matches!(written, b"\"\"" | b"null"),
            Some(_) => words::is_missing(&cell.text),
        };
        is_vacant.then_some(outcome)
    }

    /// `None` if the cell stays text. The error says why the cell does not fit.
    fn json_of(&self, cell: &Cell) -> Result<Option<String>, String> {
        match self.types.get(&cell.column) {
            None | Some(Type::Text) => Ok(None),
            Some(_) if words::is_missing(&cell.text) => Ok(Some("null".to_owned())),
            Some(Type::Boolean) => {
                let value = words::boolean(&cell.text).ok_or("is neither true nor false")?;
                Ok(Some(value.to_string()))
            }
            Some(Type::Json) => match serde_json::from_str::<&RawValue>(&cell.text) {
                Ok(json) => Ok(Some(json.get().to_owned())),
                Err(_) => {
                    Err("is not JSON, but the schema asks for an array or an object".to_owned())
                }
            },
            Some(Type::Number) => {
                number(&cell.text, self.marks.get(&cell.column).copied()).map(Some)
            }
        }
    }
}

/// The names of the columns with this type.
pub(super) fn columns_of(types: &BTreeMap<String, Type>, wanted: Type) -> Vec<String> {
    types.iter().filter(|(_, it)| **it == wanted).map(|(name, _)| name.clone()).collect()
}

fn describe_choice(
    column: &str,
    ambiguous: &Example,
    evidence: Evidence<'_>,
    numbering: &Numbering,
) -> String {
    format!(
        "'{}' in column '{}' is read with a decimal {}, because {} has '{}' in column '{}'. If that is wrong, import again with --decimal-mark {}",
        ambiguous.text,
        excerpt(column),
        evidence.mark.name(),
        numbering.name(evidence.cell.row),
        evidence.cell.text,
        excerpt(evidence.column),
        evidence.mark.other().name(),
    )
}

fn number(text: &str, mark: Option<DecimalMark>) -> Result<String, String> {
    match (Numeral::parse(text), mark) {
        (Some(Numeral::Marked(found, _)), Some(wanted)) if found != wanted => {
            Err("has the other decimal mark: correct it, or --decimal-mark".to_owned())
        }
        (Some(Numeral::Plain(json) | Numeral::Marked(_, json)), _)
        | (Some(Numeral::Ambiguous { point: json, .. }), Some(DecimalMark::Point))
        | (Some(Numeral::Ambiguous { comma: json, .. }), Some(DecimalMark::Comma)) => Ok(json),
        (Some(Numeral::Ambiguous { point, comma }), None) => {
            Err(format!("may be {} or {}: {NAME_THE_MARK}", excerpt(&point), excerpt(&comma)))
        }
        (None, _) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Err("would lose its leading zero as a number: store the column as text".to_owned())
        }
        (None, _) => Err(
            "is not a number. Save the column without units, currencies and percent signs, or store it as text".to_owned(),
        ),
    }
}

fn misfit(number: u64, column: &str, text: &str, problem: String) -> RowError {
    RowError::Cell { number, column: excerpt(column), text: text.to_owned(), problem }
}
