//! [`Receipts`]: the file that lists the written rows with their stamps.
//!
//! Invariant: an import that is continued keeps the receipts of the earlier runs, and adds none
//! twice.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::json;
use starling_client::Stamp;
use starling_node::json::{self, JsonStamp};

use super::Outcome;
use super::numbering::Numbering;
use super::writer::Taken;
use crate::Failure;
use crate::resume::Place;

/// See the module documentation.
pub(super) struct Receipts {
    path: PathBuf,
    file: BufWriter<File>,
    numbering: Numbering,
    /// Those of earlier runs whose rows this run repeats.
    earlier: BTreeSet<(u64, Stamp)>,
}

impl Receipts {
    /// Refuses a path that would replace one of the inputs, or be one when the import is continued.
    pub(super) fn check<'a>(
        path: &Path,
        inputs: impl Iterator<Item = &'a Path>,
    ) -> Result<(), Failure> {
        let place = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let folder = Path::new(".").join(path).parent().and_then(|it| fs::canonicalize(it).ok());
        let folder = folder.unwrap_or_default();
        let own: BTreeSet<_> = folder.ancestors().chain([path]).filter_map(place).collect();
        if inputs.filter_map(place).any(|input| own.contains(&input)) {
            let problem =
                "--receipts names a file to import, or one in a folder to import: choose another";
            return Err(Failure::Usage(problem.to_owned()));
        }
        Ok(())
    }

    /// Replaces the file, unless the import continues from `resume`.
    pub(super) fn open(
        path: &Path,
        resume: Option<Place>,
        numbering: &Numbering,
    ) -> Result<Self, Failure> {
        let opened = match resume {
            Some(place) if path.is_file() => reopen(path, place.first, numbering),
            _ => File::create(path).map(|file| (file, BTreeSet::new())),
        };
        let (file, earlier) = opened.map_err(Failure::file(path))?;
        let (path, numbering) = (path.to_owned(), numbering.clone());
        Ok(Self { path, file: BufWriter::new(file), numbering, earlier })
    }

    /// Adds a receipt if the row was written.
    pub(super) fn add(&mut self, outcome: &Outcome) -> Result<(), Failure> {
        let Ok(Taken { stamp, .. }) = outcome.result else { return Ok(()) };
        let Outcome { number, exported, .. } = *outcome;
        if self.earlier.remove(&(number, stamp)) {
            return Ok(());
        }
        let ((file, row), stamp) = (self.numbering.locate(number), stamp.to_string());
        let mut line = json!({ "row": row, "key": json::bytes(&outcome.key), "stamp": stamp });
        if let Some(file) = file {
            line["file"] = file.into();
        }
        if let Some(exported) = exported {
            line["exported_stamp"] = exported.to_string().into();
        }
        writeln!(self.file, "{line}").map_err(Failure::file(&self.path))
    }

    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.file.flush().map_err(Failure::file(&self.path))
    }
}

/// Opens the file to add to it, and finds its receipts from row `first` on.
fn reopen(
    path: &Path,
    first: u64,
    numbering: &Numbering,
) -> io::Result<(File, BTreeSet<(u64, Stamp)>)> {
    #[derive(Deserialize)]
    struct Receipt {
        file: Option<String>,
        row: u64,
        stamp: JsonStamp,
    }
    let file = OpenOptions::new().read(true).append(true).open(path)?;
    let (mut earlier, bases) = (BTreeSet::new(), numbering.bases());
    for line in BufReader::new(&file).split(b'\n') {
        let Ok(receipt) = serde_json::from_slice::<Receipt>(&line?) else { continue };
        let base = receipt.file.and_then(|name| bases.get(name.as_str()).copied());
        let number = receipt.row.saturating_add(base.unwrap_or(0));
        if first <= number {
            earlier.insert((number, receipt.stamp.0));
        }
    }
    Ok((file, earlier))
}
