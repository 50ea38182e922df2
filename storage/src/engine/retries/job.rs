//! [`TraceJob`]: writes, merges or removes files of traces, on any thread.
//!
//! Invariant: a job changes no file that lookups search. The output of a merge takes the place of
//! its inputs only when the job is handed back.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::files::{self, Counted, DIR, FILTER_BITS, Origin, TraceFile};
use super::trace::{TRACE_SIZE, Trace};
use crate::changes::ChangeReader;
use crate::tree::{Addresses, Bloom};
use crate::{Disk, Error, ErrorKind, OpenFile, Progress, Retentions};

/// The file of a segment, until it is complete.
pub(super) const SAVED: &str = "requests/new";
/// The output of a merge, until it takes the place of its inputs.
pub(super) const MERGED: &str = "requests/merged";
/// One step reads about this many bytes of changes.
const STEP_BYTES: usize = 4 << 20;
/// One step reads at most this many changes, or merges as many traces.
const STEP_TRACES: usize = 1 << 15;
/// A merge reads this many traces of an input at a time.
const READ_TRACES: u64 = 1 << 10;

/// See the module documentation.
pub(in crate::engine) struct TraceJob {
    disk: Arc<dyn Disk>,
    /// When the job began.
    pub(super) now_ms: u64,
    pub(super) work: Work,
    /// `None` until the job has ended.
    pub(super) result: Option<Result<TraceFile, Error>>,
}

pub(super) enum Work {
    Save(Box<Saving>),
    Merge(Merging),
    Remove(Vec<Origin>),
}

impl TraceJob {
    pub(super) fn new(disk: &Arc<dyn Disk>, now_ms: u64, work: Work) -> Self {
        Self { disk: Arc::clone(disk), now_ms, work, result: None }
    }

    /// Does a bounded part of the work.
    pub(in crate::engine) fn step(&mut self) -> Progress {
        if self.result.is_none() {
            let disk = &*self.disk;
            let stepped = match &mut self.work {
                Work::Save(saving) => saving.step(disk),
                Work::Merge(merging) => merging.step(disk).map_err(Error::io("merge", DIR)),
                Work::Remove(obsolete) => remove_one(disk, obsolete),
            };
            self.result = stepped.transpose();
        }
        if self.result.is_some() { Progress::Idle } else { Progress::Did }
    }
}

/// A file that cannot be removed stays until the next start.
fn remove_one(disk: &dyn Disk, obsolete: &mut Vec<Origin>) -> Result<Option<TraceFile>, Error> {
    let Some(path) = obsolete.pop().map(Origin::path) else {
        return Ok(Some(TraceFile::default()));
    };
    disk.remove(&path).map(|()| None).map_err(Error::io("remove", &path))
}

fn create(disk: &dyn Disk, path: &str) -> io::Result<OpenFile> {
    disk.create_dir(DIR)?;
    if disk.exists(path)? {
        disk.remove(path)?;
    }
    disk.create(path)
}

/// Writes traces durably after the first `before` of a file.
fn append(file: &OpenFile, before: u64, traces: &[Trace]) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(traces.len() * TRACE_SIZE);
    for trace in traces {
        trace.encode(&mut bytes);
    }
    file.write_at(&bytes, before * TRACE_SIZE as u64)?;
    file.sync()
}

/// Makes the file of one segment of the change log.
pub(super) struct Saving {
    pub(super) origin: Origin,
    reader: ChangeReader,
    unread: Range<u64>,
    /// Says which keyspaces still exist.
    live: Retentions,
    traces: Vec<Trace>,
}

impl Saving {
    /// `first` is the first change of the segment.
    pub(super) fn new(first: u64, origin: Origin, reader: ChangeReader, live: Retentions) -> Self {
        Self { origin, reader, unread: first..origin.end, live, traces: Vec::new() }
    }

    /// Returns the file once it is durable.
    fn step(&mut self, disk: &dyn Disk) -> Result<Option<TraceFile>, Error> {
        if !self.unread.is_empty() {
            return self.read().map(|()| None);
        }
        if !self.traces.is_empty() {
            self.traces.sort_unstable_by_key(Trace::order);
            self.write(disk).map_err(Error::io("write", SAVED))?;
        }
        let hashes: Vec<u64> = self.traces.iter().map(Trace::filter_hash).collect();
        let filter = Some(Bloom::build(&hashes, FILTER_BITS));
        Ok(Some(TraceFile::new(hashes.len() as u64, filter)))
    }

    fn read(&mut self) -> Result<(), Error> {
        let Range { start, end } = self.unread;
        let limit = usize::try_from(end - start).unwrap_or(usize::MAX).min(STEP_TRACES);
        let changes = match self.reader.read(start, limit, STEP_BYTES) {
            // Keeping a damaged segment would not bring back its requests.
            Err(Error::Gap { .. }) => Vec::new(),
            Err(error) if error.kind() == ErrorKind::Damaged => Vec::new(),
            read => read?,
        };
        self.unread.start = changes.last().map_or(end, |change| change.sequence + 1);
        let mut addresses = Addresses::default();
        for change in &changes {
            if change.event.request.is_named() && !self.live.is_dropped(change.event.keyspace) {
                self.traces.push(Trace::of(change, &mut addresses));
            }
        }
        Ok(())
    }

    fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        append(&create(disk, SAVED)?, 0, &self.traces)?;
        disk.rename(SAVED, &self.origin.path())?;
        disk.sync_dir(DIR)?;
        disk.sync_dir("")
    }
}

/// One input of a merge.
struct Input {
    origin: Origin,
    unread: Range<u64>,
    buffered: VecDeque<Trace>,
}

impl Input {
    /// Reads on until a trace is buffered, or the file has ended.
    fn fill(&mut self, disk: &dyn Disk) -> io::Result<()> {
        while self.buffered.is_empty() && !self.unread.is_empty() {
            let end = self.unread.end.min(self.unread.start + READ_TRACES);
            let file = disk.open_read(&self.origin.path())?;
            self.buffered = files::read(&*file, self.unread.start..end)?.into();
            self.unread.start = end;
        }
        Ok(())
    }
}

/// Merges files into [`MERGED`]. With a single input, it writes nothing and only builds the filter.
pub(super) struct Merging {
    inputs: Vec<Input>,
    output: Option<OpenFile>,
    made: TraceFile,
}

impl Merging {
    pub(super) fn new(inputs: &[Counted], has_filter: bool) -> Self {
        let count: u64 = inputs.iter().map(|it| it.1).sum();
        let count = usize::try_from(count).ok().filter(|_| has_filter);
        let filter = count.map(|count| Bloom::with_room(count, FILTER_BITS));
        let input = |&(origin, count): &Counted| Input {
            origin,
            unread: 0..count,
            buffered: VecDeque::new(),
        };
        let inputs = inputs.iter().map(input).collect();
        Self { inputs, output: None, made: TraceFile::new(0, filter) }
    }

    /// The files that it reads, oldest first.
    pub(super) fn origins(&self) -> Vec<Origin> {
        self.inputs.iter().map(|input| input.origin).collect()
    }

    /// Returns the output once it is complete.
    fn step(&mut self, disk: &dyn Disk) -> io::Result<Option<TraceFile>> {
        let mut traces: Vec<Trace> = Vec::new();
        while traces.len() < STEP_TRACES
            && let Some(trace) = self.next_trace(disk)?
        {
            traces.push(trace);
        }
        let is_last = traces.len() < STEP_TRACES;
        if let Some(filter) = &mut self.made.filter {
            for trace in &traces {
                filter.add(trace.filter_hash());
            }
        }
        if let [only] = &self.inputs[..] {
            // Damaged traces keep their places in the file.
            self.made.count = only.unread.end;
        } else {
            // A crash may have left the inputs of a merge beside its output.
            traces.dedup();
            let output = self.output.take().map_or_else(|| create(disk, MERGED), Ok)?;
            append(&output, self.made.count, &traces)?;
            self.made.count += traces.len() as u64;
            self.output = Some(output);
        }
        Ok(is_last.then(|| std::mem::take(&mut self.made)))
    }

    fn next_trace(&mut self, disk: &dyn Disk) -> io::Result<Option<Trace>> {
        for input in &mut self.inputs {
            input.fill(disk)?;
        }
        let open = self.inputs.iter_mut().filter(|input| !input.buffered.is_empty());
        let least = open.min_by_key(|input| input.buffered[0].order());
        Ok(least.and_then(|input| input.buffered.pop_front()))
    }
}
