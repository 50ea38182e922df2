//! [`Receipts`]: the file that lists the written rows with their stamps.
//!
//! Invariant: an import that is continued keeps the receipts of the earlier runs, and adds none
//! twice.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::json;
use starling_client::{Stamp, Written};
use starling_node::json::{self, JsonStamp};

use crate::Failure;
use crate::resume::Place;

/// See the module documentation.
pub(super) struct Receipts {
    path: PathBuf,
    file: BufWriter<File>,
    /// Those of earlier runs whose rows this run repeats.
    earlier: BTreeSet<(u64, Stamp)>,
}

impl Receipts {
    /// Replaces the file, unless the import continues from `resume`.
    pub(super) fn open(path: &Path, resume: Option<Place>) -> Result<Self, Failure> {
        let opened = match resume {
            Some(place) if path.is_file() => reopen(path, place.first),
            _ => File::create(path).map(|file| (file, BTreeSet::new())),
        };
        let path = path.to_owned();
        match opened {
            Ok((file, earlier)) => Ok(Self { path, file: BufWriter::new(file), earlier }),
            Err(source) => Err(Failure::File { path, source }),
        }
    }

    pub(super) fn add(
        &mut self,
        row: u64,
        key: &[u8],
        exported: Option<Stamp>,
        written: &Written,
    ) -> Result<(), Failure> {
        if self.earlier.remove(&(row, written.stamp)) {
            return Ok(());
        }
        let stamp = written.stamp.to_string();
        let mut line = json!({ "row": row, "key": json::bytes(key), "stamp": stamp });
        if let Some(exported) = exported {
            line["exported_stamp"] = exported.to_string().into();
        }
        writeln!(self.file, "{line}")
            .map_err(|source| Failure::File { path: self.path.clone(), source })
    }

    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.file.flush().map_err(|source| Failure::File { path: self.path, source })
    }
}

/// Opens the file to add to it, and finds its receipts from row `first` on.
fn reopen(path: &Path, first: u64) -> io::Result<(File, BTreeSet<(u64, Stamp)>)> {
    #[derive(Deserialize)]
    struct Receipt {
        row: u64,
        stamp: JsonStamp,
    }
    let file = OpenOptions::new().read(true).append(true).open(path)?;
    let mut earlier = BTreeSet::new();
    for line in BufReader::new(&file).split(b'\n') {
        let receipt = serde_json::from_slice::<Receipt>(&line?).ok();
        earlier.extend(receipt.filter(|it| first <= it.row).map(|it| (it.row, it.stamp.0)));
    }
    Ok((file, earlier))
}
