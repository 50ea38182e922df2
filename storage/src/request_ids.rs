//! The request ids of segments that the change log has dropped early, for lack of space. By them a replica recognizes
//! repeated writes for as long as it would have by the segments. See FORMAT.md, "Request ids".
//!
//! Invariants:
//!
//! - A file is durable before its segment is removed.
//! - A lookup takes a binary search of each file, and no memory beyond what it finds.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::array;

use crate::tree::Addresses;
use crate::{Change, Disk, Error, KeyspaceId, LogId, OpenFile, RequestId};

const DIR: &str = "requests";
const UNFINISHED: &str = "requests/new";
const ENTRY_SIZE: usize = 64;
const CRC_AT: usize = 60;

/// Field name, offset, size: the table of FORMAT.md, which a test compares.
#[cfg(test)]
pub(crate) const ENTRY_LAYOUT: [(&str, usize, usize); 8] = [
    ("client", 0, 8),
    ("sequence", 8, 8),
    ("stamp", 16, 16),
    ("keyspace", 32, 8),
    ("change", 40, 8),
    ("target", 48, 8),
    ("span", 56, 4),
    ("crc", CRC_AT, 4),
];

/// What a request has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Key { hash: u64 },
    Batch { partition: u32, span: u32 },
}

/// What stays of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) request: RequestId,
    pub(crate) stamp: Stamp,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) change: u64,
    pub(crate) target: Target,
}

impl Applied {
    pub(crate) fn of(Change { sequence, event, .. }: &Change, addresses: &mut Addresses) -> Self {
        let target = if event.is_batch() {
            Target::Batch { partition: event.partition, span: event.span() }
        } else {
            Target::Key { hash: addresses.only(event.partition, event.id()).key_hash() }
        };
        let (request, stamp, keyspace) = (event.request, event.stamp, event.keyspace);
        Self { request, stamp, keyspace, change: *sequence, target }
    }

    /// Its number of records, if it is a batch of this log.
    pub(crate) fn span_in(&self, log: LogId) -> Option<u32> {
        let Target::Batch { partition, span } = self.target else { return None };
        (LogId { keyspace: self.keyspace, partition } == log).then_some(span)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (target, span) = match self.target {
            Target::Key { hash } => (hash, 0),
            Target::Batch { partition, span } => (partition.into(), span),
        };
        let start = out.len();
        out.extend(
            [self.request.client, self.request.sequence].map(u64::to_le_bytes).as_flattened(),
        );
        out.extend(self.stamp.to_bytes());
        out.extend([self.keyspace.0, self.change, target].map(u64::to_le_bytes).as_flattened());
        out.extend(span.to_le_bytes());
        out.extend(crc32c::crc32c(&out[start..]).to_le_bytes());
    }

    fn decode(entry: &[u8; ENTRY_SIZE]) -> Option<Self> {
        let number = |at| u64::from_le_bytes(array(entry, at));
        let word = |at| u32::from_le_bytes(array(entry, at));
        (word(CRC_AT) == crc32c::crc32c(&entry[..CRC_AT])).then_some(Self {
            request: RequestId { client: number(0), sequence: number(8) },
            stamp: Stamp::from_bytes(array(entry, 16))?,
            keyspace: KeyspaceId(number(32)),
            change: number(40),
            target: match word(56) {
                0 => Target::Key { hash: number(48) },
                span => Target::Batch { partition: word(48), span },
            },
        })
    }
}

/// The segment that a file stands in for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// One past its last change.
    pub(crate) end: u64,
    pub(crate) sealed_ms: u64,
}

impl Origin {
    fn path(self) -> String {
        format!("{DIR}/{:020}-{:020}", self.end, self.sealed_ms)
    }

    fn parse(name: &str) -> Option<Self> {
        let (end, sealed_ms) = name.split_once('-')?;
        Some(Self { end: end.parse().ok()?, sealed_ms: sealed_ms.parse().ok()? })
    }
}

/// See the module documentation.
pub(crate) struct RequestIds {
    disk: Arc<dyn Disk>,
    /// With their sizes in bytes.
    files: BTreeMap<Origin, u64>,
    /// A file for which there was no room. Its segment need not be read again.
    unwritten: Option<(Origin, Vec<u8>)>,
}

impl RequestIds {
    /// # Errors
    /// A failed read.
    pub(crate) fn open(disk: &Arc<dyn Disk>) -> Result<Self, Error> {
        let mut files = BTreeMap::new();
        if disk.exists(DIR).map_err(Error::io("look for", DIR))? {
            let names = disk.list(DIR).map_err(Error::io("list", DIR))?;
            for origin in names.iter().filter_map(|name| Origin::parse(name)) {
                let size = disk.open_read(&origin.path()).and_then(|file| file.len());
                files.insert(origin, size.map_err(Error::io("open", &origin.path()))?);
            }
        }
        Ok(Self { disk: Arc::clone(disk), files, unwritten: None })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// Stores what `read` finds in a segment.
    ///
    /// # Errors
    /// [`Error::Full`] or failed IO: the next attempt continues.
    pub(crate) fn store(
        &mut self,
        origin: Origin,
        read: impl FnOnce() -> Result<Vec<Applied>, Error>,
    ) -> Result<(), Error> {
        let mut bytes = Vec::new();
        if let Some((_, unwritten)) = self.unwritten.take().filter(|(of, _)| *of == origin) {
            bytes = unwritten;
        } else {
            let mut entries = read()?;
            entries.sort_unstable_by_key(|it| (it.request, it.change));
            for entry in entries {
                entry.encode(&mut bytes);
            }
        }
        if bytes.is_empty() {
            return Ok(());
        }
        let written = self.write(&origin.path(), &bytes);
        match written {
            Ok(()) => _ = self.files.insert(origin, bytes.len() as u64),
            Err(_) => self.unwritten = Some((origin, bytes)),
        }
        written.map_err(Error::io("write", UNFINISHED))
    }

    fn write(&self, path: &str, bytes: &[u8]) -> std::io::Result<()> {
        let disk = &self.disk;
        disk.create_dir(DIR)?;
        if disk.exists(UNFINISHED)? {
            disk.remove(UNFINISHED)?;
        }
        let file = disk.create(UNFINISHED)?;
        file.write_at(bytes, 0).inspect_err(|_| drop(file.truncate(0)))?;
        file.sync()?;
        disk.rename(UNFINISHED, path)?;
        disk.sync_dir(DIR)?;
        disk.sync_dir("")
    }

    /// Removes the oldest file if its segment was sealed before `since_ms`, or if there are more than `files_max`;
    /// returns whether it did.
    ///
    /// # Errors
    /// Failed IO: the file stays until the next start.
    pub(crate) fn expire(&mut self, since_ms: u64, files_max: usize) -> Result<bool, Error> {
        self.unwritten.take_if(|(origin, _)| origin.sealed_ms < since_ms);
        let are_many = files_max < self.files.len();
        let oldest =
            self.files.first_entry().filter(|it| are_many || it.key().sealed_ms < since_ms);
        let Some(oldest) = oldest else { return Ok(false) };
        let path = oldest.key().path();
        oldest.remove();
        self.disk.remove(&path).map(|()| true).map_err(Error::io("remove", &path))
    }

    /// Visits what these requests have written.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn visit(
        &self,
        requests: &RangeInclusive<RequestId>,
        mut visit: impl FnMut(Applied),
    ) -> Result<(), Error> {
        for (origin, size) in &self.files {
            let path = origin.path();
            let search = |file| search(&file, size / ENTRY_SIZE as u64, requests, &mut visit);
            self.disk.open_read(&path).and_then(search).map_err(Error::io("read", &path))?;
        }
        Ok(())
    }
}

fn search(
    file: &OpenFile,
    count: u64,
    requests: &RangeInclusive<RequestId>,
    visit: &mut impl FnMut(Applied),
) -> std::io::Result<()> {
    // Damaged entries are passed over: an error would refuse writes that have nothing to do with them.
    let first_from = |from: u64| -> std::io::Result<Option<(u64, Applied)>> {
        for at in from..count {
            let mut entry = [0; ENTRY_SIZE];
            file.read_full_at(&mut entry, at * ENTRY_SIZE as u64)?;
            if let Some(applied) = Applied::decode(&entry) {
                return Ok(Some((at, applied)));
            }
        }
        Ok(None)
    };
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = u64::midpoint(low, high);
        match first_from(middle)? {
            Some((at, found)) if found.request < *requests.start() => low = at + 1,
            _ => high = middle,
        }
    }
    while let Some((at, found)) = first_from(low)?.filter(|it| requests.contains(&it.1.request)) {
        visit(found);
        low = at + 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;

    #[test]
    fn damage_costs_one_entry() {
        let applied = |change: u64| Applied {
            request: RequestId { client: 1 + change % 3, sequence: change / 6 },
            stamp: Stamp::ZERO,
            keyspace: KeyspaceId(7),
            change,
            target: Target::Batch { partition: 2, span: 5 },
        };
        let origin = Origin { end: 30, sealed_ms: 1 };
        for damaged in 0..30 {
            let disk = SimDisk::new(1);
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let all = || Ok((0..30).map(applied).collect());
            RequestIds::open(&shared).unwrap().store(origin, all).unwrap();
            disk.flip_bit(&origin.path(), damaged * 65, 1);
            let (ids, mut found) = (RequestIds::open(&shared).unwrap(), 0);
            for wanted in (0..30).map(applied) {
                let requests = wanted.request..=wanted.request;
                ids.visit(&requests, |it| found += u32::from(it == wanted)).unwrap();
            }
            assert_eq!(found, 29);
        }
    }
}
