//! [`Numbering`]: one number for each row of an import, which tells its file and its row there.
//!
//! Invariant: a row's number does not depend on the lengths of other files, so an import can be
//! continued after one of them was corrected.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use crate::rows::RowError;

/// The numbers that each file has.
const ROWS_PER_FILE: u64 = 1_000_000_000_000;

/// See the module documentation. The default is that of a single file, which needs no name.
#[derive(Clone, Debug, Default)]
pub(super) struct Numbering {
    files: Arc<Vec<String>>,
}

impl Numbering {
    pub(super) fn new(files: &[PathBuf]) -> Self {
        Self { files: Arc::new(files.iter().map(|path| path.display().to_string()).collect()) }
    }

    /// What is added to the rows of the file with this index.
    pub(super) fn base(index: usize) -> u64 {
        index as u64 * ROWS_PER_FILE
    }

    /// The same for each file, by name.
    pub(super) fn bases(&self) -> BTreeMap<&str, u64> {
        self.files.iter().enumerate().map(|(at, file)| (file.as_str(), Self::base(at))).collect()
    }

    /// The file and the row in it.
    pub(super) fn locate(&self, number: u64) -> (Option<&str>, u64) {
        let file = usize::try_from(number / ROWS_PER_FILE).ok().and_then(|at| self.files.get(at));
        file.map_or((None, number), |file| (Some(file.as_str()), number % ROWS_PER_FILE))
    }

    /// A row for people: `row 7`, or `row 7 of a.csv`.
    pub(super) fn name(&self, number: u64) -> String {
        match self.locate(number) {
            (Some(file), row) => format!("row {row} of {file}"),
            (None, row) => format!("row {row}"),
        }
    }

    /// The error that `of_row` makes of the row in its file, with the name of that file.
    pub(super) fn error(&self, number: u64, of_row: impl FnOnce(u64) -> RowError) -> RowError {
        match self.locate(number) {
            (Some(file), row) => {
                RowError::InFile { file: file.to_owned(), error: Box::new(of_row(row)) }
            }
            (None, row) => of_row(row),
        }
    }
}
