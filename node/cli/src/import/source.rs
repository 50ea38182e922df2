//! [`Source`]: the files of an import, as one sequence of rows.
//!
//! Invariants:
//!
//! - The first line of every file is checked before a cluster is contacted.
//! - Each file has its own compression, format and header.
//! - One file is open at a time, besides pipes, which cannot be opened again.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use starling_client::Schema;

use super::folder::Listing;
use super::numbering::Numbering;
use super::options::{Opened, Options};
use super::types::{Declared, Survey, Type, Typing, columns_of};
use crate::Failure;
use crate::export_format::Head;
use crate::input::Text;
use crate::output::printable;
use crate::rows::{Row, RowError, Rows, listed};

/// Without types, this many rows of tables are examined for columns of numbers.
const SAMPLE_ROWS: u64 = 1000;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Source {
    options: Options,
    /// The files and folders as the user named them.
    named_paths: Vec<PathBuf>,
    waiting: VecDeque<Waiting>,
    pub(super) numbering: Numbering,
    /// The first line of the first export.
    pub(super) export: Option<Head>,
    /// The bytes of all files, if that is known.
    pub(super) size: Option<u64>,
    /// Whether it has the records of a topic.
    pub(super) has_records: bool,
    has_tables: bool,
    /// What the user may not expect.
    pub(super) warnings: BTreeSet<String>,
    typing: Option<Typing>,
    schema: Option<Schema>,
}

/// A file whose turn has not come.
#[derive(Debug)]
struct Waiting {
    path: PathBuf,
    base: u64,
    opened: Option<Opened>,
}

impl Source {
    /// Finds the files at these paths, and refuses what cannot be imported.
    pub(super) fn open(
        paths: &[PathBuf],
        options: &Options,
        needs_stamps: bool,
    ) -> Result<Self, Failure> {
        let source = Self::open_untyped(paths, options, needs_stamps)?;
        if options.types.infer_types && !source.can_be_read_twice() {
            return Err(Failure::Usage(
                "--infer-types reads its input twice, and so takes no pipe: save the input to a file, or use --type".to_owned(),
            ));
        }
        Ok(source)
    }

    fn can_be_read_twice(&self) -> bool {
        self.paths().all(|path| path != Path::new("-") && path.is_file())
    }

    /// Decides the types of columns, by the options and by the schema of the keyspace. Rows that do
    /// not fit the schema will be bad rows. This may read all files.
    pub(super) fn with_types(mut self, schema: Option<Schema>) -> Result<Self, Failure> {
        let options = &self.options.types;
        let declared = schema.as_ref().filter(|_| self.has_tables).map_or_default(Declared::of);
        self.schema = schema;
        if options.decimal_mark.is_some() && !options.are_given() && !declared.has_numbers() {
            return Err(Failure::Usage(
                "--decimal-mark is for a table with columns of numbers: add --type or --infer-types"
                    .to_owned(),
            ));
        }
        if !options.are_given() && declared.is_empty() {
            return Ok(self);
        }
        let needs_mark = declared.has_numbers() && options.decimal_mark.is_none();
        let mut survey = Survey::default();
        if (options.are_given() || needs_mark) && self.can_be_read_twice() {
            survey = Self::open_untyped(&self.named_paths, &self.options, false)?.survey();
        }
        let typing = Typing::new(options, declared, &survey, &self.numbering)?;
        if options.infer_types {
            self.warnings.extend(typing.describe(&survey, &self.numbering));
        }
        self.warnings.extend(typing.choices.iter().cloned());
        self.typing = Some(typing);
        Ok(self)
    }

    /// Reads all rows of tables. The import itself reports those that are bad.
    fn survey(self) -> Survey {
        let mut survey = Survey::default();
        let mut rows = self.rows(None, &ProgressBar::hidden());
        while let Some(row) = rows.next() {
            match row {
                Ok(row) if rows.is_in_table() => survey.add(&row),
                Err(error) if !error.is_of_one_row() => break,
                _ => {}
            }
        }
        survey
    }

    fn open_untyped(
        paths: &[PathBuf],
        options: &Options,
        needs_stamps: bool,
    ) -> Result<Self, Failure> {
        let listing = Listing::of(paths)?;
        let is_single = paths.len() == 1 && listing.files == paths;
        let mut source = Self {
            options: options.clone(),
            named_paths: paths.to_vec(),
            waiting: VecDeque::new(),
            numbering: if is_single {
                Numbering::default()
            } else {
                Numbering::new(&listing.files)
            },
            export: None,
            size: Some(0),
            has_records: false,
            has_tables: false,
            warnings: listing.warning().into_iter().collect(),
            typing: None,
            schema: None,
        };
        for (index, path) in listing.files.iter().enumerate() {
            let named = |failure| match failure {
                Failure::Usage(problem) if !is_single => {
                    Failure::Usage(format!("{}: {problem}", path.display()))
                }
                failure => failure,
            };
            let mut input = options.input(path).map_err(named)?;
            // The dump of an empty partition does not tell its format.
            let may_be_empty = !is_single && !needs_stamps && input.export.is_none();
            if may_be_empty && matches!(BufRead::fill_buf(&mut input.reader), Ok([])) {
                continue;
            }
            let opened = options.examine(path, input, needs_stamps).map_err(named)?;
            source.add(path, Numbering::base(index), opened).map_err(named)?;
        }
        Ok(source)
    }

    fn add(&mut self, path: &Path, base: u64, opened: Opened) -> Result<(), Failure> {
        if let Some(head) = &opened.input.export {
            let first = self.export.get_or_insert_with(|| head.clone());
            if first.keyspace != head.keyspace {
                return Err(Failure::Usage(format!(
                    "this is an export of keyspace '{}', and an earlier file one of '{}': import each keyspace by itself",
                    head.keyspace, first.keyspace
                )));
            }
        }
        self.size = self.size.zip(opened.input.size).map(|(before, size)| before + size);
        self.has_records |= opened.has_records();
        self.has_tables |= opened.is_table();
        self.warnings.extend(opened.warning().map(str::to_owned));
        let stays_open = self.waiting.is_empty() || path == Path::new("-") || !path.is_file();
        let opened = stays_open.then_some(opened);
        self.waiting.push_back(Waiting { path: path.to_owned(), base, opened });
        Ok(())
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.waiting.iter().map(|file| file.path.as_path())
    }

    /// Its rows, for a keyspace with this key separator.
    pub(super) fn rows(self, separator: Option<u8>, progress: &ProgressBar) -> SourceRows {
        SourceRows {
            source: self,
            separator,
            progress: progress.clone(),
            base: 0,
            rows: None,
            sample: Survey::default(),
        }
    }
}

/// The rows of all files, with the numbers of their [`Numbering`]. Its reader stops at an error that
/// is not of one row.
pub(super) struct SourceRows {
    source: Source,
    separator: Option<u8>,
    progress: ProgressBar,
    /// Those of the file that is being read.
    base: u64,
    rows: Option<Rows<Text>>,
    /// The first rows of tables, if their columns get no types.
    sample: Survey,
}

impl SourceRows {
    /// The number of the last row, good or bad.
    pub(super) fn number(&self) -> u64 {
        self.base + self.rows.as_ref().map_or(0, Rows::number)
    }

    pub(super) fn numbering(&self) -> &Numbering {
        &self.source.numbering
    }

    /// Names the columns that look like numbers, and were stored as text.
    pub(super) fn advice(&self) -> Option<String> {
        let columns = columns_of(&self.sample.types(), Type::Number);
        (!columns.is_empty()).then(|| {
            format!(
                "these columns look like numbers, but are stored as text: {}. To store numbers, add --infer-types or --type COLUMN=number",
                listed(&columns)
            )
        })
    }

    fn is_in_table(&self) -> bool {
        self.rows.as_ref().is_some_and(Rows::is_table)
    }

    /// The nodes would refuse a row that does not fit too, but then it could not be skipped.
    fn checked(&self, row: Row) -> Result<Row, RowError> {
        if let (Some(schema), Some(payload)) = (&self.source.schema, &row.payload) {
            schema.check(payload).map_err(|violation| RowError::Misfit {
                number: row.number,
                violation: printable(violation.to_string().as_bytes()),
            })?;
        }
        Ok(row)
    }

    fn typed(&mut self, row: Row) -> Result<Row, RowError> {
        if !self.is_in_table() {
            return Ok(row);
        }
        if let Some(typing) = &self.source.typing {
            return typing.apply(row);
        }
        if self.sample.rows() < SAMPLE_ROWS {
            self.sample.add(&row);
        }
        Ok(row)
    }

    fn begin(&mut self, Waiting { path, base, opened }: Waiting) -> Result<(), Failure> {
        let (options, earlier) = (&self.source.options, self.rows.take());
        self.base = base;
        let opened = match opened {
            Some(opened) => opened,
            None => options.examine(&path, options.input(&path)?, false)?,
        };
        let rows = self.rows.insert(options.rows(opened, self.separator, &self.progress));
        if let Some(earlier) = earlier {
            rows.follow(earlier);
        }
        Ok(())
    }
}

impl Iterator for SourceRows {
    type Item = Result<Row, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let error = loop {
            match self.rows.as_mut().and_then(Iterator::next) {
                Some(Ok(row)) => match self.typed(row).and_then(|row| self.checked(row)) {
                    Ok(row) => return Some(Ok(Row { number: self.base + row.number, ..row })),
                    Err(error) => break error,
                },
                Some(Err(error)) => break error,
                None => {}
            }
            let file = self.source.waiting.pop_front()?;
            if let Err(failure) = self.begin(file) {
                break RowError::Input { number: 1, source: io::Error::other(failure.to_string()) };
            }
        };
        Some(Err(self.numbering().error(self.base, |_| error)))
    }
}
