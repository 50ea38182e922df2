//! [`Sorted`]: the events of an export in stamp order, in bounded memory.
//!
//! The events are copied to a temporary file as they come. Only their stamps and places are sorted.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use starling_client::Stamp;
use starling_storage::offline::sort::{Sorter, Spill};
use starling_wire::{self as wire, Annotation, codec};
use xxhash_rust::xxh3::xxh3_64;

/// Files without names, so that even a killed import leaves none behind.
struct TempFiles;

impl Spill for TempFiles {
    type File = File;
    type Error = io::Error;

    fn buffer_bytes(&self) -> usize {
        if cfg!(test) { 900 } else { 40 << 20 }
    }

    fn create(&self) -> io::Result<File> {
        tempfile::tempfile()
    }

    fn rewind(file: &mut File) -> io::Result<()> {
        file.rewind()
    }

    fn error(_: &File, _: &'static str, source: io::Error) -> io::Error {
        source
    }
}

/// Takes events in any order.
pub(super) struct Unsorted {
    events: BufWriter<File>,
    /// The offset and size of each event, by its stamp and row number.
    places: Sorter<TempFiles>,
    digest: u64,
    size: u64,
    has_revisions: bool,
}

impl Unsorted {
    pub(super) fn new() -> io::Result<Self> {
        let events = BufWriter::new(tempfile::tempfile()?);
        Ok(Self {
            events,
            places: Sorter::new(TempFiles),
            digest: 0,
            size: 0,
            has_revisions: false,
        })
    }

    /// Adds the event of row `number`.
    pub(super) fn add(&mut self, number: u64, event: &wire::Row) -> io::Result<()> {
        let mut bytes = Vec::new();
        codec::encode(event, &mut bytes);
        self.events.write_all(&bytes)?;
        self.digest = self.digest.wrapping_add(xxh3_64(&bytes));
        let key = [&event.version.stamp.0.to_bytes()[..], &number.to_be_bytes()].concat();
        let place = [self.size, bytes.len() as u64].map(u64::to_be_bytes).concat();
        self.size += bytes.len() as u64;
        self.has_revisions |= Annotation::of(&event.version.attributes).revision.is_some();
        self.places.push(key, place)
    }

    /// Completes the merge now, so that a duplicate stamp is found before any event is imported.
    pub(super) fn sort(self) -> io::Result<Sorted> {
        let mut merged = self.places.finish()?;
        let mut places = BufWriter::new(tempfile::tempfile()?);
        let (mut previous, mut duplicate) = (Vec::<u8>::new(), None);
        while let Some((key, place)) = merged.next_record()? {
            let (stamp, number) = key.split_at(Stamp::SIZE);
            if duplicate.is_none()
                && let Some(first) = previous.strip_prefix(stamp)
            {
                duplicate = Some((read_u64(first)?, read_u64(number)?));
            }
            places.write_all(&place)?;
            previous = key;
        }
        places.rewind()?;
        let (events, places) = (self.events.into_inner()?, BufReader::new(places.into_inner()?));
        let Self { digest, size, has_revisions, .. } = self;
        Ok(Sorted { events, places, duplicate, digest, size, has_revisions })
    }
}

/// Returns events in stamp order.
pub(super) struct Sorted {
    events: File,
    /// The offset and size of each event, in stamp order.
    places: BufReader<File>,
    /// The rows of two events with the same stamp, if there are any.
    pub(super) duplicate: Option<(u64, u64)>,
    /// A hash of the events that does not depend on their order.
    pub(super) digest: u64,
    /// The size of all events, in bytes.
    pub(super) size: u64,
    /// Whether any event has a revision.
    pub(super) has_revisions: bool,
}

impl Sorted {
    /// The next events, until they have `bytes_min` bytes, and their size; none after the last.
    pub(super) fn take(&mut self, bytes_min: u64) -> io::Result<(Vec<wire::Row>, u64)> {
        let (mut rows, mut taken) = (Vec::new(), 0);
        while taken < bytes_min && !self.places.fill_buf()?.is_empty() {
            let (offset, size) = (read_u64(&mut self.places)?, read_u64(&mut self.places)?);
            let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
            self.events.read_exact_at(&mut bytes, offset)?;
            rows.push(codec::decode::<wire::Row>(&bytes).map_err(io::Error::other)?);
            taken += size;
        }
        Ok((rows, taken))
    }
}

fn read_u64(mut from: impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    from.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use starling_client::{Action, HybridTime, NodeId, RequestId};

    use super::*;

    fn sorted(times: impl Iterator<Item = u64>) -> Sorted {
        let mut unsorted = Unsorted::new().unwrap();
        for (ms, number) in times.zip(1..) {
            let version = wire::Version {
                stamp: Stamp::new(HybridTime::new(ms, 0), NodeId(1)).into(),
                request: RequestId::default(),
                action: Action::Put,
                attributes: wire::WireAttributes::default(),
                payload: ms.to_string().into_bytes().into(),
            };
            unsorted.add(number, &wire::Row { key: b"key".to_vec().into(), version }).unwrap();
        }
        unsorted.sort().unwrap()
    }

    #[test]
    fn events_of_many_runs_come_in_stamp_order() {
        let mut shuffled = sorted((0..100).map(|n| n * 37 % 100));
        assert_eq!(shuffled.duplicate, None);
        let pages =
            std::iter::from_fn(|| Some(shuffled.take(100).unwrap().0).filter(|it| !it.is_empty()));
        let payloads: Vec<_> = pages.flatten().map(|row| row.version.payload.0).collect();
        assert_eq!(payloads, (0..100).map(|ms| ms.to_string()).collect::<Vec<_>>());
        assert_eq!(shuffled.digest, sorted(0..100).digest);
        assert_ne!(shuffled.digest, sorted(0..99).digest);
    }

    #[test]
    fn events_with_one_stamp_are_found_across_runs() {
        assert_eq!(sorted((1..=20).chain([3])).duplicate, Some((3, 21)));
    }
}
