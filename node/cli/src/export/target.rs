//! [`Target`]: the file, device or pipe that an export writes to.
//!
//! Invariants:
//!
//! - A file appears complete or not at all: it is written under another name, synced and renamed.
//! - A device or a pipe is written to and never replaced, and neither is a link.
//! - A compressed file consists of blocks of whole lines, so that it can be continued after any of
//!   them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::Failure;
use crate::compression::Compression;
use crate::export_format::{self, Entry, Head, LINE_SIZE_MAX, Line};

/// Bytes that are collected before they are compressed or written.
const BLOCK_SIZE: usize = 256 << 10;

/// See the module documentation.
pub(super) struct Target {
    /// The file being written; `None`: standard output.
    path: Option<PathBuf>,
    /// The final name, if the file has another one until the end.
    rename_to: Option<PathBuf>,
    file: File,
    compression: Option<Compression>,
    block: Vec<u8>,
    /// Whether the file stays if the export fails.
    is_kept: bool,
}

/// What an interrupted export has written.
#[derive(Default)]
pub(super) struct Written {
    pub(super) rows: u64,
    pub(super) last: Option<Entry>,
    /// The time whose values the export has.
    pub(super) at: Option<starling_client::Stamp>,
}

impl Drop for Target {
    fn drop(&mut self) {
        if let (Some(partial), Some(_), false) = (&self.path, &self.rename_to, self.is_kept) {
            // The export has failed, and that is reported.
            let _ = fs::remove_file(partial);
        }
    }
}

/// The name of a file while it is written, and afterwards.
fn names(path: &Path) -> (PathBuf, PathBuf) {
    let linked = path.is_symlink().then(|| fs::canonicalize(path).ok()).flatten();
    let path = linked.unwrap_or_else(|| path.to_owned());
    (path.with_added_extension("partial"), path)
}

fn compression_of(path: &Path) -> Option<Compression> {
    Compression::of_name(&path.to_string_lossy()).0
}

impl Target {
    pub(super) fn create(path: Option<&Path>) -> Result<Self, Failure> {
        let compression = path.and_then(compression_of);
        let (path, rename_to) = match path {
            Some(path) if path.is_file() || !path.exists() => {
                let (partial, path) = names(path);
                (Some(partial), Some(path))
            }
            path => (path.map(Path::to_owned), None),
        };
        let file = match &path {
            None => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Some(path) => File::create(path),
        };
        let file = file.map_err(|source| failure(path.as_deref(), source))?;
        Ok(Self { path, rename_to, file, compression, block: Vec::new(), is_kept: false })
    }

    /// Opens the file of an interrupted export, and removes what is incomplete at its end. `None` if
    /// that is everything.
    pub(super) fn reopen(path: &Path, head: &Head) -> Result<Option<(Self, Written)>, Failure> {
        let (compression, (partial, path)) = (compression_of(path), names(path));
        let failed = |source| failure(Some(&partial), source);
        let file = OpenOptions::new().read(true).write(true).open(&partial).map_err(failed)?;
        let mut reader = BufReader::new(file);
        let (mut written, mut size) = (Written::default(), 0);
        while let Some(block) = read_block(&mut reader, compression).map_err(failed)? {
            let mut lines = block.split_inclusive(|&byte| byte == b'\n');
            if size == 0 {
                let found = lines.next().and_then(Head::of_line);
                written.at = found.as_ref().and_then(|found| found.at.as_ref()?.parse().ok());
                // The keyspace may have been altered since, and an age names another time by now.
                let comparable = |found: Head| Head {
                    settings: None,
                    schema: None,
                    owner: None,
                    at: head.at.clone(),
                    ..found
                };
                if found.map(comparable).as_ref() != Some(head)
                    || written.at.is_some() != head.at.is_some()
                {
                    return Err(Failure::Usage(format!(
                        "{} belongs to a different export: run it without --resume to start over",
                        partial.display()
                    )));
                }
            }
            let entry = |line| match export_format::decode(line) {
                Ok(Line::Entry(entry)) => Some(entry),
                _ => None,
            };
            let Some(mut entries) = lines.map(entry).collect::<Option<Vec<_>>>() else { break };
            let rows = written.rows + entries.len() as u64;
            written = Written { rows, last: entries.pop().or(written.last), at: written.at };
            size = reader.stream_position().map_err(failed)?;
        }
        if size == 0 {
            return Ok(None);
        }
        let mut file = reader.into_inner();
        file.set_len(size).and_then(|()| file.seek(SeekFrom::End(0))).map_err(failed)?;
        let (path, rename_to, block) = (Some(partial), Some(path), Vec::new());
        Ok(Some((Self { path, rename_to, file, compression, block, is_kept: true }, written)))
    }

    /// Whether a terminal shows what is written.
    pub(super) fn is_terminal(&self) -> bool {
        self.file.is_terminal()
    }

    /// Takes whole lines.
    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), Failure> {
        if BLOCK_SIZE <= self.block.len() {
            self.flush()?;
        }
        self.block.extend_from_slice(lines);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let block = std::mem::take(&mut self.block);
        let block = match self.compression {
            Some(compression) => compression.block(&block),
            None => Ok(block),
        };
        let written = block.and_then(|block| self.file.write_all(&block));
        written.map_err(|source| failure(self.path.as_deref(), source))
    }

    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.flush()?;
        let (Some(partial), Some(path)) = (&self.path, &self.rename_to) else { return Ok(()) };
        let renamed = self.file.sync_all().and_then(|()| fs::rename(partial, path));
        renamed.map_err(|source| failure(Some(path), source))?;
        self.rename_to = None;
        Ok(())
    }

    /// Keeps what was written, for `--resume`; returns `false` if nothing can continue from there.
    pub(super) fn keep(mut self) -> bool {
        if !self.block.is_empty() {
            // On a full disk this fails, and the export continues from an earlier line.
            let _ = self.flush();
        }
        self.is_kept = true;
        self.rename_to.is_some()
    }
}

/// The next line, or the lines of the next compressed block; `None` if they are incomplete.
fn read_block(
    reader: &mut impl BufRead,
    compression: Option<Compression>,
) -> io::Result<Option<Vec<u8>>> {
    let (mut block, size_max) = (Vec::new(), (BLOCK_SIZE + LINE_SIZE_MAX) as u64);
    if let Some(compression) = compression {
        block = compression.read_block(reader, size_max).unwrap_or_default();
    } else {
        reader.take(size_max).read_until(b'\n', &mut block)?;
    }
    Ok(block.ends_with(b"\n").then_some(block))
}

fn failure(path: Option<&Path>, source: io::Error) -> Failure {
    match path {
        None => Failure::Output(source),
        Some(path) => Failure::File { path: path.to_owned(), source },
    }
}
