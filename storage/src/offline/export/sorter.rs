//! [`Sorter`]: sorts any number of records in bounded memory, by an external merge sort.
//!
//! Invariants:
//!
//! - What fits into the buffer never touches the disk.
//! - Fewer than [`MERGE_WIDTH`] runs of each level exist, so their number grows only with the
//!   logarithm of the input.
//! - A run's file is removed with the run. It is never synced: no other process reads it.

use std::cell::Cell;
use std::io::{self, BufReader, BufWriter, Read, Write};

use crate::{Disk, DiskFile, Error};

/// Runs that are merged into one of the next level.
const MERGE_WIDTH: usize = 16;
/// Bytes of a run that are read or written at once.
const BUFFER_BYTES: usize = 64 << 10;
/// Memory of a record besides its bytes: two vectors, and what the allocator adds.
const RECORD_OVERHEAD: usize = 96;

/// A key and a value; ordered by both.
type Record = (Vec<u8>, Vec<u8>);

/// Where a merge keeps what does not fit into memory.
pub struct Scratch<D> {
    disk: D,
    buffer_bytes: usize,
    runs: Cell<u64>,
}

impl<D: Disk> Scratch<D> {
    /// Sorts up to `buffer_bytes` in memory, and more in files of `disk` named `sort-<number>`.
    pub fn new(disk: D, buffer_bytes: usize) -> Self {
        Self { disk, buffer_bytes, runs: Cell::new(0) }
    }

    /// The error for a record that is not what was written.
    pub(super) fn changed() -> Error {
        Error::corrupt("a temporary file", 0, "it was changed")
    }
}

/// See the module documentation.
pub(super) struct Sorter<'a, D: Disk> {
    scratch: &'a Scratch<D>,
    records: Vec<Record>,
    bytes: usize,
    /// With their levels, which never rise from one to the next.
    runs: Vec<(u32, Run<'a, D>)>,
}

impl<'a, D: Disk> Sorter<'a, D> {
    pub(super) fn new(scratch: &'a Scratch<D>) -> Self {
        Self { scratch, records: Vec::new(), bytes: 0, runs: Vec::new() }
    }

    pub(super) fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), Error> {
        self.bytes += key.capacity() + value.capacity() + RECORD_OVERHEAD;
        self.records.push((key, value));
        if self.bytes <= self.scratch.buffer_bytes {
            return Ok(());
        }
        self.bytes = 0;
        let records = Sorted::new(std::mem::take(&mut self.records), Vec::new())?;
        let (mut level, mut run) = (0, Run::write(self.scratch, records)?);
        loop {
            self.runs.push((level, run));
            let first = self.runs.len().checked_sub(MERGE_WIDTH);
            let Some(first) = first.filter(|&first| self.runs[first].0 == level) else {
                return Ok(());
            };
            let merged = Sorted::new(Vec::new(), self.runs.split_off(first))?;
            (level, run) = (level + 1, Run::write(self.scratch, merged)?);
        }
    }

    pub(super) fn finish(self) -> Result<Sorted<'a, D>, Error> {
        Sorted::new(self.records, self.runs)
    }
}

/// The records of a [`Sorter`], ascending.
pub(super) struct Sorted<'a, D: Disk> {
    /// The next one is the last.
    records: Vec<Record>,
    /// The runs that have not ended, each with its next record.
    runs: Vec<(Record, Run<'a, D>)>,
}

impl<'a, D: Disk> Sorted<'a, D> {
    fn new(mut records: Vec<Record>, written: Vec<(u32, Run<'a, D>)>) -> Result<Self, Error> {
        records.sort_unstable_by(|one, other| other.cmp(one));
        let mut runs = Vec::new();
        for (_, mut run) in written {
            runs.extend(run.read()?.map(|record| (record, run)));
        }
        Ok(Self { records, runs })
    }

    pub(super) fn next_record(&mut self) -> Result<Option<Record>, Error> {
        let least = (0..self.runs.len()).min_by_key(|&place| &self.runs[place].0);
        let is_first =
            |place: &usize| self.records.last().is_none_or(|it| self.runs[*place].0 < *it);
        let Some(place) = least.filter(is_first) else { return Ok(self.records.pop()) };
        let (record, run) = &mut self.runs[place];
        Ok(Some(match run.read()? {
            Some(next) => std::mem::replace(record, next),
            None => self.runs.swap_remove(place).0,
        }))
    }
}

/// Sorted records in a file. Key and value each follow their length (4 bytes).
struct Run<'a, D: Disk> {
    disk: &'a D,
    path: String,
    reader: BufReader<Stream<D::File>>,
    /// Records not read yet.
    left: u64,
}

impl<'a, D: Disk> Run<'a, D> {
    fn write(scratch: &'a Scratch<D>, mut records: Sorted<'a, D>) -> Result<Self, Error> {
        let path = format!("sort-{}", scratch.runs.replace(scratch.runs.get() + 1));
        let file = scratch.disk.create(&path).map_err(Error::io("create", &path))?;
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, Stream { file, offset: 0 });
        let mut left = 0;
        while let Some((key, value)) = records.next_record()? {
            for field in [key, value] {
                let length = u32::try_from(field.len()).expect("at most an event").to_le_bytes();
                let written = writer.write_all(&length).and_then(|()| writer.write_all(&field));
                written.map_err(Error::io("write", &path))?;
            }
            left += 1;
        }
        let stream = writer.into_inner().map_err(io::IntoInnerError::into_error);
        let Stream { file, .. } = stream.map_err(Error::io("write", &path))?;
        let reader = BufReader::with_capacity(BUFFER_BYTES, Stream { file, offset: 0 });
        Ok(Self { disk: &scratch.disk, path, reader, left })
    }

    fn read(&mut self) -> Result<Option<Record>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        Ok(Some((self.read_field()?, self.read_field()?)))
    }

    fn read_field(&mut self) -> Result<Vec<u8>, Error> {
        let mut length = [0; 4];
        self.reader.read_exact(&mut length).map_err(Error::io("read", &self.path))?;
        let mut field = vec![0; u32::from_le_bytes(length) as usize];
        self.reader.read_exact(&mut field).map_err(Error::io("read", &self.path))?;
        Ok(field)
    }
}

impl<D: Disk> Drop for Run<'_, D> {
    fn drop(&mut self) {
        // This only frees the space early: the owner of the scratch disk clears it anyway.
        let _ = self.disk.remove(&self.path);
    }
}

/// Reads or writes a file from its start.
struct Stream<F> {
    file: F,
    offset: u64,
}

impl<F: DiskFile> Read for Stream<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl<F: DiskFile> Write for Stream<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::SimDisk;

    proptest! {
        #[test]
        fn sorts_within_its_bounds_and_leaves_no_file(
            mut records in prop::collection::vec(any::<(u8, Vec<u8>)>(), 0..600),
            buffer_bytes in prop_oneof![Just(0), 0..2000_usize, Just(usize::MAX)],
        ) {
            let disk = SimDisk::new(1);
            let scratch = Scratch::new(disk.clone(), buffer_bytes);
            let mut sorter = Sorter::new(&scratch);
            for (key, value) in records.clone() {
                sorter.push(vec![key], value).unwrap();
                prop_assert!(sorter.bytes <= buffer_bytes && sorter.runs.len() < 3 * MERGE_WIDTH);
            }
            let mut ascending = sorter.finish().unwrap();
            records.sort();
            for (key, value) in records {
                prop_assert_eq!(ascending.next_record().unwrap(), Some((vec![key], value)));
            }
            prop_assert_eq!(ascending.next_record().unwrap(), None);
            prop_assert!(disk.list("").unwrap().is_empty());
        }
    }
}
