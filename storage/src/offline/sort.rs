//! [`Sorter`]: sorts any number of records in bounded memory, by an external merge sort.
//!
//! Invariants:
//!
//! - What fits into the buffer never touches the disk.
//! - Fewer than `MERGE_WIDTH` runs of each level exist, so their number grows only with the
//!   logarithm of the input.
//! - A run's file is removed with the run. It is never synced: no other process reads it.

use std::io::{self, BufReader, BufWriter, Read, Write};

/// Runs that are merged into one of the next level.
const MERGE_WIDTH: usize = 16;
/// Bytes of a run that are read or written at once.
const BUFFER_BYTES: usize = 64 << 10;
/// Memory of a record besides its bytes: two vectors, and what the allocator adds.
const RECORD_OVERHEAD: usize = 96;

/// A key and a value; ordered by both.
pub type Record = (Vec<u8>, Vec<u8>);

/// Where a sort keeps the runs that do not fit into memory.
pub trait Spill {
    /// A temporary file, which is removed when it is dropped.
    type File: Read + Write;
    /// Why a sort failed.
    type Error;

    /// How many bytes are sorted in memory.
    fn buffer_bytes(&self) -> usize;

    /// Creates an empty file.
    ///
    /// # Errors
    /// Failed IO.
    fn create(&self) -> Result<Self::File, Self::Error>;

    /// Moves to the start of a file.
    ///
    /// # Errors
    /// Failed IO.
    fn rewind(file: &mut Self::File) -> Result<(), Self::Error>;

    /// The error for a failed `operation` on a file.
    fn error(file: &Self::File, operation: &'static str, source: io::Error) -> Self::Error;
}

/// Takes records in any order.
pub struct Sorter<S: Spill> {
    spill: S,
    records: Vec<Record>,
    bytes: usize,
    /// With their levels, which never rise from one to the next.
    runs: Vec<(u32, Run<S>)>,
}

impl<S: Spill> Sorter<S> {
    /// An empty sorter.
    pub fn new(spill: S) -> Self {
        Self { spill, records: Vec::new(), bytes: 0, runs: Vec::new() }
    }

    /// Adds a record.
    ///
    /// # Errors
    /// Failed IO on a run.
    pub fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), S::Error> {
        self.bytes += key.capacity() + value.capacity() + RECORD_OVERHEAD;
        self.records.push((key, value));
        if self.bytes <= self.spill.buffer_bytes() {
            return Ok(());
        }
        self.bytes = 0;
        let records = Sorted::<S>::new(std::mem::take(&mut self.records), Vec::new())?;
        let (mut level, mut run) = (0, Run::write(&self.spill, records)?);
        loop {
            self.runs.push((level, run));
            let first = self.runs.len().checked_sub(MERGE_WIDTH);
            let Some(first) = first.filter(|&first| self.runs[first].0 == level) else {
                return Ok(());
            };
            let merged = Sorted::new(Vec::new(), self.runs.split_off(first))?;
            (level, run) = (level + 1, Run::write(&self.spill, merged)?);
        }
    }

    /// Ends the input.
    ///
    /// # Errors
    /// Failed IO on a run.
    pub fn finish(self) -> Result<Sorted<S>, S::Error> {
        Sorted::new(self.records, self.runs)
    }
}

/// The records of a [`Sorter`], ascending.
pub struct Sorted<S: Spill> {
    /// The next one is the last.
    records: Vec<Record>,
    /// The runs that have not ended, each with its next record.
    runs: Vec<(Record, Run<S>)>,
}

impl<S: Spill> Sorted<S> {
    fn new(mut records: Vec<Record>, written: Vec<(u32, Run<S>)>) -> Result<Self, S::Error> {
        records.sort_unstable_by(|one, other| other.cmp(one));
        let mut runs = Vec::new();
        for (_, mut run) in written {
            runs.extend(run.read()?.map(|record| (record, run)));
        }
        Ok(Self { records, runs })
    }

    /// The next record; `None` after the last.
    ///
    /// # Errors
    /// Failed IO on a run.
    pub fn next_record(&mut self) -> Result<Option<Record>, S::Error> {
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
struct Run<S: Spill> {
    reader: BufReader<S::File>,
    /// Records not read yet.
    left: u64,
}

impl<S: Spill> Run<S> {
    fn write(spill: &S, mut records: Sorted<S>) -> Result<Self, S::Error> {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, spill.create()?);
        let mut left = 0;
        while let Some((key, value)) = records.next_record()? {
            for field in [key, value] {
                let length = u32::try_from(field.len()).expect("at most an event").to_le_bytes();
                let written = writer.write_all(&length).and_then(|()| writer.write_all(&field));
                written.map_err(|error| S::error(writer.get_ref(), "write", error))?;
            }
            left += 1;
        }
        writer.flush().map_err(|error| S::error(writer.get_ref(), "write", error))?;
        let (mut file, _) = writer.into_parts();
        S::rewind(&mut file)?;
        Ok(Self { reader: BufReader::with_capacity(BUFFER_BYTES, file), left })
    }

    fn read(&mut self) -> Result<Option<Record>, S::Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        let record = self.read_field().and_then(|key| Ok((key, self.read_field()?)));
        record.map(Some).map_err(|error| S::error(self.reader.get_ref(), "read", error))
    }

    fn read_field(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.reader.read_exact(&mut length)?;
        let mut field = vec![0; u32::from_le_bytes(length) as usize];
        self.reader.read_exact(&mut field)?;
        Ok(field)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::offline::export::Scratch;
    use crate::{Disk, SimDisk};

    proptest! {
        #[test]
        fn sorts_within_its_bounds_and_leaves_no_file(
            mut records in prop::collection::vec(any::<(u8, Vec<u8>)>(), 0..600),
            buffer_bytes in prop_oneof![Just(0), 0..2000_usize, Just(usize::MAX)],
        ) {
            let disk = SimDisk::new(1);
            let scratch = Scratch::new(Arc::new(disk.clone()), buffer_bytes);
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
