//! [`Entries`]: the events and marks of all replicas as one stream, in the order of internal keys.
//!
//! Tables are sorted already, and each is open only while the stream is within its keys. Logs and
//! hints are sorted first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;

use super::replica::Replica;
use super::scratch::Scratch;
use super::table::{TableEntries, first_key};
use crate::offline::sort::{Sorted, Sorter};
use crate::tree::inspect::internal_key_of;
use crate::{Error, Event, packed};

/// Stands for a hint where sorted events of logs have the index of their replica.
const HINT: u64 = u64::MAX;

/// An event or a mark, however many copies there are.
pub(super) struct Merged {
    /// Its internal key.
    pub(super) key: Vec<u8>,
    pub(super) event: Event,
    /// The replicas that have applied it, by index. Empty if it exists only as a hint.
    pub(super) holders: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Logs,
    Table { replica: usize, number: u64 },
}

/// See the module documentation.
pub(super) struct Entries<'a> {
    logs: Sorted<&'a Scratch>,
    tables: BTreeMap<(usize, u64), TableEntries>,
    /// Tables that are not open yet, with their first keys; the next one is the last.
    waiting: Vec<(Vec<u8>, usize, u64)>,
    /// The key of each source's next entry.
    keys: BinaryHeap<Reverse<(Vec<u8>, Source)>>,
    /// That entry, and the replica that has applied it.
    heads: BTreeMap<Source, (Event, Option<usize>)>,
    bytes_read: u64,
}

impl<'a> Entries<'a> {
    /// Sorts the logs. `progress` is called with the bytes read so far.
    pub(super) fn open(
        replicas: &mut [Replica],
        scratch: &'a Scratch,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, Error> {
        let (mut sorter, mut waiting, mut bytes_read) = (Sorter::new(scratch), Vec::new(), 0_u64);
        for (index, replica) in replicas.iter_mut().enumerate() {
            let mut read = |bytes| {
                progress(bytes_read);
                bytes_read = bytes_read.saturating_add(bytes);
            };
            replica.read_logs(&mut read, &mut |event, is_applied| {
                let mut value = if is_applied { index as u64 } else { HINT }.to_le_bytes().to_vec();
                packed::put_event(event, &mut value);
                sorter.push(internal_key_of(event), value)
            })?;
            for (&number, &size) in &replica.tables {
                waiting.push((first_key(&*replica.disk, number, size), index, number));
            }
        }
        waiting.sort_unstable_by(|one, other| other.cmp(one));
        let (tables, keys, heads) = (BTreeMap::new(), BinaryHeap::new(), BTreeMap::new());
        let mut entries = Self { logs: sorter.finish()?, tables, waiting, keys, heads, bytes_read };
        entries.advance(Source::Logs, replicas)?;
        Ok(entries)
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// The next event or mark. Gaps around its key are recorded by then.
    pub(super) fn next_merged(
        &mut self,
        replicas: &mut [Replica],
    ) -> Result<Option<Merged>, Error> {
        self.open_tables(replicas)?;
        let Some(Reverse((key, source))) = self.keys.pop() else { return Ok(None) };
        let (event, holder) = self.take(source, replicas)?;
        let mut holders = Vec::from_iter(holder);
        while self.keys.peek().is_some_and(|Reverse((next, _))| *next == key) {
            let Reverse((_, source)) = self.keys.pop().expect("it was just seen");
            holders.extend(self.take(source, replicas)?.1);
        }
        Ok(Some(Merged { key, event, holders }))
    }

    /// Opens the tables that may have the next key.
    fn open_tables(&mut self, replicas: &mut [Replica]) -> Result<(), Error> {
        loop {
            let next = self.keys.peek().map(|Reverse((key, _))| key);
            let due = self.waiting.pop_if(|(first, ..)| next.is_none_or(|next| *first <= *next));
            let Some((_, replica, number)) = due else { return Ok(()) };
            if let Some(table) = TableEntries::open(&mut replicas[replica], number)? {
                self.tables.insert((replica, number), table);
                self.advance(Source::Table { replica, number }, replicas)?;
            }
        }
    }

    fn take(
        &mut self,
        source: Source,
        replicas: &mut [Replica],
    ) -> Result<(Event, Option<usize>), Error> {
        let head = self.heads.remove(&source).expect("each key has its entry");
        self.advance(source, replicas)?;
        Ok(head)
    }

    /// Reads the next entry of a source.
    fn advance(&mut self, source: Source, replicas: &mut [Replica]) -> Result<(), Error> {
        let (key, head) = match source {
            Source::Logs => {
                let Some((key, value)) = self.logs.next_record()? else { return Ok(()) };
                (key, decode(value).ok_or_else(Scratch::changed)?)
            }
            Source::Table { replica, number } => {
                let table = self.tables.get_mut(&(replica, number)).expect("it is open");
                let before = table.offset;
                let entry = table.next_entry(&mut replicas[replica]);
                self.bytes_read = self.bytes_read.saturating_add(table.offset - before);
                let Some((key, event)) = entry else {
                    self.tables.remove(&(replica, number));
                    return Ok(());
                };
                (key, (event, Some(replica)))
            }
        };
        self.keys.push(Reverse((key, source)));
        self.heads.insert(source, head);
        Ok(())
    }
}

/// A sorted event of a log, and the replica that has applied it.
fn decode(value: Vec<u8>) -> Option<(Event, Option<usize>)> {
    let holder = u64::from_le_bytes(*value.first_chunk()?);
    let event = packed::event(&Bytes::from(value).slice(size_of::<u64>()..)).ok()?;
    Some((event, usize::try_from(holder).ok().filter(|_| holder != HINT)))
}
