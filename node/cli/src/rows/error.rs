//! [`RowError`]: why a row or a file cannot be imported, and what to do.
//!
//! Invariant: a message quotes little of the file, and nothing that a terminal would obey.

use starling_wire::KEY_SIZE_MAX;

use crate::output::printable;

/// Most characters that a message quotes at a time.
const EXCERPT_MAX: usize = 120;
/// Most names that a message lists.
pub(super) const LISTED_MAX: usize = 30;

const ENCODING: &str =
    "name the file's encoding, such as --encoding windows-1252, or convert it with iconv";

/// A row that cannot be imported, or an input that cannot be read. `number` is the row, and
/// `path` the key path.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages show what the fields are")]
pub enum RowError {
    /// The input could not be read.
    #[error("row {number}: cannot read the input: {source}")]
    Input { number: u64, source: std::io::Error },
    /// The row is longer than a payload may be.
    #[error(
        "row {number} is longer than {limit} bytes: raise --row-size-max, or split the row. If it has an array of rows in a field, name that with --rows"
    )]
    TooLong { number: u64, limit: usize },
    /// The row does not have the expected format.
    #[error("row {number} is not {format}: {reason}")]
    Malformed { number: u64, format: &'static str, reason: String },
    /// Like [`Self::Malformed`], but it is not known where the next row begins.
    #[error("row {number} is not {format}: {reason}")]
    Broken { number: u64, format: &'static str, reason: String },
    /// The input ends within quotes.
    #[error(
        "row {number} opens a quote that is never closed: the quote is missing, or the file is cut off. If quotes are text, add --format plain"
    )]
    OpenQuote { number: u64 },
    /// Quotes enclose more than the longest row.
    #[error(
        "row {number} opens a quote that is not closed within {limit} bytes: add the missing quote, or raise --row-size-max"
    )]
    LongQuote { number: u64, limit: usize },
    /// The row means different things, depending on the program that wrote it.
    #[error(
        "row {number} has quotes or backslashes whose meaning depends on the program that wrote the file: add {options}"
    )]
    Ambiguous { number: u64, options: String },
    /// Two separators give the first row the right number of fields.
    #[error("the fields of row 1 may be separated by {one:?} or by {other:?}: add --separator")]
    TwoSeparators { one: char, other: char },
    /// A JSON document lacks the array that `--rows` names.
    #[error("the file has no array in a field '{0}' at its top: check --rows")]
    NoRows(String),
    /// Every row was skipped.
    #[error("no row could be imported; the first: {0}")]
    AllBad(Box<Self>),
    /// The input ends before the place that `--resume` names.
    #[error(
        "the input ends before row {number}: to continue an import, give it the same input from its beginning"
    )]
    BeforePlace { number: u64 },
    /// The header has another encoding.
    #[error("the header is not UTF-8: {ENCODING}")]
    HeaderNotUtf8,
    /// The row has another encoding, which cannot be detected reliably.
    #[error("row {number} is not UTF-8: {ENCODING}")]
    NotUtf8 { number: u64 },
    /// The header has the same name twice: a row would lose one of the fields.
    #[error("the header names '{name}' twice: rename one")]
    TwiceInHeader { name: String },
    /// No column has the key's name.
    #[error(
        "the header (the first line) has no field '{path}': name one of its fields with --key ({names}), or remove the lines above the header. If there is no header, name the fields with --columns"
    )]
    NotInHeader { path: String, names: String },
    /// `--columns` does not have the key's name.
    #[error("--columns has no field '{path}': name one of its fields with --key ({names})")]
    NotInColumns { path: String, names: String },
    /// The row has nothing at the key path.
    #[error("row {number} has no field '{path}': {advice}")]
    NoKey { number: u64, path: String, advice: String },
    /// The value at the key path cannot be a key. `advice` is empty, or a colon and what to do.
    #[error(
        "row {number}: '{path}' is {found}, but a key must be a string of 1 to {KEY_SIZE_MAX} bytes, a number or a boolean{advice}"
    )]
    BadKey { number: u64, path: String, found: &'static str, advice: String },
    /// A field of the key, other than the last, has the separator in it.
    #[error(
        "row {number}: '{text}' has the '{separator}' that joins the fields of the key, so two rows could get one key: choose another --key-separator, for the keyspace if it has one, or else for the import"
    )]
    SeparatorInKey { number: u64, text: String, separator: char },
    /// The fields of the key are too long together.
    #[error("row {number}: its key would have {size} bytes, and the limit is {KEY_SIZE_MAX}")]
    LongKey { number: u64, size: usize },
    /// A cell does not fit the type of its column.
    #[error("row {number}: '{text}' in column '{column}' {problem}")]
    Cell { number: u64, column: String, text: String, problem: String },
    /// The row's value does not fit the keyspace's schema.
    #[error("row {number}: {violation}")]
    Misfit { number: u64, violation: String },
    /// `--type` names a column that the table does not have.
    #[error("the table has no column '{column}': name one of its columns with --type ({names})")]
    NoTypedColumn { column: String, names: String },
    /// An error in one of several files.
    #[error("{file}: {error}")]
    InFile { file: String, error: Box<Self> },
    /// The export ends before its last line.
    #[error("the export is cut off after row {number}: events are missing, export again")]
    CutOff { number: u64 },
    /// The export does not have the number of events that it declares.
    #[error(
        "the export should have {expected} events but has {found}: the file was edited or damaged"
    )]
    OtherCount { expected: u64, found: u64 },
    /// An event cannot keep its stamp.
    #[error("row {number} cannot keep its stamp: {reason}")]
    Unstamped { number: u64, reason: String },
    /// The records of kcat are of several topics.
    #[error(
        "row {number} is of another topic, '{topic}': import each topic by itself, from files of its own"
    )]
    OtherTopic { number: u64, topic: String },
    /// An export of another keyspace follows the first one.
    #[error(
        "row {number} starts another export, of keyspace '{keyspace}': import it from a file of its own"
    )]
    OtherKeyspace { number: u64, keyspace: String },
}

impl RowError {
    /// What is wrong, in whichever file.
    pub fn without_file(&self) -> &Self {
        match self {
            Self::InFile { error, .. } => error,
            other => other,
        }
    }

    /// Whether only this row is bad: `--skip-bad` continues with the next one.
    pub fn is_of_one_row(&self) -> bool {
        match self {
            Self::InFile { error, .. } => error.is_of_one_row(),
            Self::Input { .. }
            | Self::TooLong { .. }
            | Self::Broken { .. }
            | Self::OpenQuote { .. }
            | Self::LongQuote { .. }
            | Self::Ambiguous { .. }
            | Self::TwoSeparators { .. }
            | Self::NoRows(_)
            | Self::AllBad(_)
            | Self::BeforePlace { .. }
            | Self::HeaderNotUtf8
            | Self::NotInColumns { .. }
            | Self::NoTypedColumn { .. }
            | Self::OtherTopic { .. }
            | Self::TwiceInHeader { .. }
            | Self::NotInHeader { .. }
            | Self::CutOff { .. }
            | Self::OtherCount { .. }
            | Self::Unstamped { .. }
            | Self::OtherKeyspace { .. } => false,
            Self::Malformed { .. }
            | Self::NotUtf8 { .. }
            | Self::NoKey { .. }
            | Self::SeparatorInKey { .. }
            | Self::LongKey { .. }
            | Self::Cell { .. }
            | Self::Misfit { .. }
            | Self::BadKey { .. } => true,
        }
    }

    /// Whether an import can continue at this row, once the row or an option is corrected.
    pub fn can_resume(&self) -> bool {
        // The files before it are done, whatever is wrong with this one.
        matches!(self, Self::InFile { .. })
            || self.is_of_one_row()
            || matches!(self, Self::TooLong { .. } | Self::Ambiguous { .. } | Self::Broken { .. })
            || matches!(self, Self::OpenQuote { .. } | Self::LongQuote { .. })
    }
}

/// The beginning of a text from the file.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_MAX) {
        Some((end, _)) => printable(&text.as_bytes()[..end]) + "..",
        None => printable(text.as_bytes()),
    }
}

/// The first of these names.
pub(crate) fn listed(names: &[String]) -> String {
    let first: Vec<_> = names.iter().take(LISTED_MAX).map(|name| excerpt(name)).collect();
    first.join(", ") + if LISTED_MAX < names.len() { ", .." } else { "" }
}
