//! [`Sorted`]: the events of an export in stamp order, in bounded memory.
//!
//! The events are copied to a temporary file as they come. Only their stamps and places are sorted:
//! in runs, which are merged as they are read.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use starling_client::{Row, Stamp};
use starling_wire::{self as wire, codec};
use xxhash_rust::xxh3::xxh3_64;

/// Places that are sorted in memory: 40 MiB.
const RUN_MAX: usize = if cfg!(test) { 7 } else { 1 << 20 };

/// Where an event is in the temporary file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    stamp: [u8; Stamp::SIZE],
    /// Its row in the export.
    number: u64,
    offset: u64,
    size: u64,
}

impl Place {
    fn write(&self, to: &mut impl Write) -> io::Result<()> {
        to.write_all(&self.stamp)?;
        [self.number, self.offset, self.size]
            .iter()
            .try_for_each(|it| to.write_all(&it.to_le_bytes()))
    }

    /// `None` at the end of a run.
    fn read(from: &mut impl Read) -> io::Result<Option<Self>> {
        let mut stamp = [0; Stamp::SIZE];
        match from.read_exact(&mut stamp) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let mut next = || {
            let mut bytes = [0; 8];
            from.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
        };
        Ok(Some(Self { stamp, number: next()?, offset: next()?, size: next()? }))
    }
}

/// Takes events in any order.
pub(super) struct Sorter {
    events: BufWriter<File>,
    size: u64,
    places: Vec<Place>,
    runs: Vec<BufReader<File>>,
    digest: u64,
}

impl Sorter {
    pub(super) fn new() -> io::Result<Self> {
        let events = BufWriter::new(tempfile::tempfile()?);
        Ok(Self { events, size: 0, places: Vec::new(), runs: Vec::new(), digest: 0 })
    }

    /// Adds the event of row `number`.
    pub(super) fn add(&mut self, number: u64, event: &wire::Row) -> io::Result<()> {
        let mut bytes = Vec::new();
        codec::encode(event, &mut bytes);
        self.events.write_all(&bytes)?;
        self.digest = self.digest.wrapping_add(xxh3_64(&bytes));
        let (stamp, size) = (event.version.stamp.0.to_bytes(), bytes.len() as u64);
        self.places.push(Place { stamp, number, offset: self.size, size });
        self.size += size;
        if self.places.len() == RUN_MAX { self.end_run() } else { Ok(()) }
    }

    fn end_run(&mut self) -> io::Result<()> {
        self.places.sort_unstable();
        let mut run = BufWriter::new(tempfile::tempfile()?);
        self.places.drain(..).try_for_each(|place| place.write(&mut run))?;
        self.runs.push(BufReader::new(run.into_inner()?));
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        self.end_run()?;
        let Self { events, runs, digest, size, .. } = self;
        let mut sorted =
            Sorted { events: events.into_inner()?, runs, firsts: BinaryHeap::new(), digest, size };
        sorted.rewind()?;
        Ok(sorted)
    }
}

/// See the module documentation.
pub(super) struct Sorted {
    events: File,
    runs: Vec<BufReader<File>>,
    /// The next place of each run that has one.
    firsts: BinaryHeap<Reverse<(Place, usize)>>,
    /// A hash of the events that does not depend on their order.
    pub(super) digest: u64,
    /// The size of all events, in bytes.
    pub(super) size: u64,
}

impl Sorted {
    fn rewind(&mut self) -> io::Result<()> {
        self.firsts.clear();
        for (index, run) in self.runs.iter_mut().enumerate() {
            run.rewind()?;
            self.firsts.extend(Place::read(run)?.map(|place| Reverse((place, index))));
        }
        Ok(())
    }

    fn next_place(&mut self) -> io::Result<Option<Place>> {
        let Some(Reverse((place, run))) = self.firsts.pop() else { return Ok(None) };
        self.firsts.extend(Place::read(&mut self.runs[run])?.map(|next| Reverse((next, run))));
        Ok(Some(place))
    }

    /// The rows of two events with the same stamp, if there are any. Begins anew afterwards.
    pub(super) fn find_twins(&mut self) -> io::Result<Option<(u64, u64)>> {
        let mut last: Option<Place> = None;
        while let Some(place) = self.next_place()? {
            if let Some(twin) = last.replace(place).filter(|last| last.stamp == place.stamp) {
                return self.rewind().map(|()| Some((twin.number, place.number)));
            }
        }
        self.rewind().map(|()| None)
    }

    /// The next events, until they have `bytes_min` bytes, and their size; none after the last.
    pub(super) fn take(&mut self, bytes_min: u64) -> io::Result<(Vec<Row>, u64)> {
        let (mut rows, mut size) = (Vec::new(), 0);
        while size < bytes_min {
            let Some(place) = self.next_place()? else { break };
            let mut bytes = vec![0; usize::try_from(place.size).map_err(io::Error::other)?];
            self.events.read_exact_at(&mut bytes, place.offset)?;
            rows.push(codec::decode::<wire::Row>(&bytes).map_err(io::Error::other)?.into());
            size += place.size;
        }
        Ok((rows, size))
    }
}

#[cfg(test)]
mod tests {
    use starling_client::{Action, HybridTime, NodeId, RequestId};

    use super::*;

    fn sorted(times: impl Iterator<Item = u64>) -> Sorted {
        let mut sorter = Sorter::new().unwrap();
        for (ms, number) in times.zip(1..) {
            let version = wire::Version {
                stamp: Stamp::new(HybridTime::new(ms, 0), NodeId(1)).into(),
                request: RequestId::default(),
                action: Action::Put,
                attributes: wire::WireAttributes::default(),
                payload: ms.to_string().into_bytes().into(),
            };
            sorter.add(number, &wire::Row { key: b"key".to_vec().into(), version }).unwrap();
        }
        sorter.finish().unwrap()
    }

    #[test]
    fn events_of_many_runs_come_in_stamp_order() {
        let mut shuffled = sorted((0..100).map(|n| n * 37 % 100));
        assert_eq!(shuffled.find_twins().unwrap(), None);
        let pages =
            std::iter::from_fn(|| Some(shuffled.take(100).unwrap().0).filter(|it| !it.is_empty()));
        let payloads: Vec<_> = pages.flatten().map(|row| row.version.payload).collect();
        assert_eq!(payloads, (0..100).map(|ms| ms.to_string()).collect::<Vec<_>>());
        assert_eq!(shuffled.digest, sorted(0..100).digest);
        assert_ne!(shuffled.digest, sorted(0..99).digest);
    }

    #[test]
    fn events_with_one_stamp_are_found_across_runs() {
        assert_eq!(sorted((1..=20).chain([3])).find_twins().unwrap(), Some((3, 21)));
    }
}
