//! [`TraceFiles`]: the traces of segments that the change log has dropped or no longer searches,
//! for as long as their requests must be recognized. See FORMAT.md, "Request ids".
//!
//! Invariants:
//!
//! - A file is durable before its segment is removed.
//! - Files are merged, so their number grows with the logarithm of the rate of writes.
//! - Filters take at most their budget, and as much again during a merge. A file without a
//!   filter costs a binary search, unless it is known to have a [gap](Gaps) there.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::gaps::{Gap, Gaps};
use super::trace::{TRACE_SIZE, Trace, Wanted};
use crate::batch::SEQUENCES;
use crate::tree::Bloom;
use crate::{Config, Disk, DiskFile, Error, RequestId};

pub(super) const DIR: &str = "requests";
/// Bits of a filter for each trace, for about 1 % of false positives.
pub(super) const FILTER_BITS: usize = 10;
/// A search narrows a file down to this many traces, and reads earlier ones in pages of this size.
const PAGE_TRACES: u64 = 64;
/// The time for which traces are kept has this many periods. No file spans two of them, so a trace
/// stays at most one period too long.
const PERIODS: u64 = 8;
/// How many files of the newest period are merged at once.
const MERGE_WIDTH: usize = 4;
/// Most files of an earlier period that are merged at once.
const MERGE_WIDTH_MAX: usize = 16;

/// Which files a lookup searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only those with a filter. This is for a first attempt, which is hardly ever found.
    Filtered,
    All,
}

/// The newest segment that a file stands in for. It names the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    /// One past its last change.
    pub(super) end: u64,
    pub(super) sealed_ms: u64,
}

impl Origin {
    pub(super) fn path(self) -> String {
        format!("{DIR}/{:020}-{:020}", self.end, self.sealed_ms)
    }

    fn parse(name: &str) -> Option<Self> {
        let (end, sealed_ms) = name.split_once('-')?;
        Some(Self { end: end.parse().ok()?, sealed_ms: sealed_ms.parse().ok()? })
    }
}

/// A file, and its number of traces.
pub(super) type Counted = (Origin, u64);

/// What is in memory of a file.
#[derive(Debug, Default)]
pub(super) struct TraceFile {
    pub(super) count: u64,
    pub(super) filter: Option<Bloom>,
    gaps: Gaps,
}

impl TraceFile {
    pub(super) fn new(count: u64, filter: Option<Bloom>) -> Self {
        Self { count, filter, gaps: Gaps::default() }
    }

    fn filter_bytes(&self) -> u64 {
        self.filter.as_ref().map_or(0, |filter| filter.bytes().len() as u64)
    }
}

/// See the module documentation.
pub(super) struct TraceFiles {
    disk: Arc<dyn Disk>,
    files: BTreeMap<Origin, TraceFile>,
    /// Files that no lookup needs any more.
    obsolete: Vec<Origin>,
    /// How long traces are kept, in milliseconds.
    age_ms: u64,
    filter_bytes_max: u64,
    /// The changes before this one have their traces in files, or are too old to need any.
    saved_to: u64,
    /// Whether a job saves a segment. It never waits for the other jobs, since the change log waits
    /// for it.
    pub(super) is_saving: bool,
    /// Whether a job merges or removes files, or builds a filter.
    pub(super) is_tidying: bool,
    /// After a failure, no merge begins before this time.
    pub(super) paused_until_ms: u64,
}

impl TraceFiles {
    /// `next` is the number of the next change.
    ///
    /// # Errors
    /// A failed read.
    pub(super) fn open(disk: &Arc<dyn Disk>, config: &Config, next: u64) -> Result<Self, Error> {
        let mut files = BTreeMap::new();
        if disk.exists(DIR).map_err(Error::io("look for", DIR))? {
            for name in disk.list(DIR).map_err(Error::io("list", DIR))? {
                let path = format!("{DIR}/{name}");
                if let Some(origin) = Origin::parse(&name) {
                    let size = disk.open_read(&path).and_then(|file| file.len());
                    let count = size.map_err(Error::io("open", &path))? / TRACE_SIZE as u64;
                    files.insert(origin, TraceFile::new(count, None));
                } else {
                    // A job was cut short. If its output stays, the next job replaces it.
                    drop(disk.remove(&path));
                }
            }
        }
        // A repair may have lost the end of the change log.
        let ends = files.keys().map(|origin| origin.end).filter(|end| *end <= next);
        let saved_to = ends.max().unwrap_or(0);
        Ok(Self {
            disk: Arc::clone(disk),
            files,
            obsolete: Vec::new(),
            age_ms: config.request_age_ms,
            filter_bytes_max: config.request_filter_bytes_max,
            saved_to,
            is_saving: false,
            is_tidying: false,
            paused_until_ms: 0,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.count * TRACE_SIZE as u64).sum()
    }

    pub(super) fn filter_bytes(&self) -> u64 {
        self.files.values().map(TraceFile::filter_bytes).sum()
    }

    pub(super) fn saved_to(&self) -> u64 {
        self.saved_to
    }

    /// Whether the requests of a segment or a file need not be recognized any more.
    pub(super) fn is_expired(&self, origin: Origin, now_ms: u64) -> bool {
        self.age_ms == 0 || origin.sealed_ms.saturating_add(self.age_ms) < now_ms
    }

    /// Takes the file of a segment or of a merge. A file without traces does not exist on disk.
    pub(super) fn insert(&mut self, origin: Origin, file: TraceFile) {
        if file.count > 0 {
            self.files.insert(origin, file);
        }
        // The largest filter spares the fewest searches for its memory.
        while self.filter_bytes() > self.filter_bytes_max
            && let Some(largest) = self.files.values_mut().max_by_key(|file| file.filter_bytes())
        {
            largest.filter = None;
        }
    }

    /// Notes that the change log may drop the changes before `end`.
    pub(super) fn note_saved(&mut self, end: u64) {
        self.saved_to = self.saved_to.max(end);
    }

    /// Stops searching a file, and leaves it to [`Self::take_obsolete`].
    pub(super) fn retire(&mut self, origin: Origin) {
        self.files.remove(&origin);
        self.obsolete.push(origin);
    }

    /// The files to remove from the disk: those that were merged, and those that have expired.
    pub(super) fn take_obsolete(&mut self, now_ms: u64) -> Vec<Origin> {
        let expired = self.files.keys().copied().filter(|it| self.is_expired(*it, now_ms));
        let expired: Vec<Origin> = expired.collect();
        for origin in expired {
            self.retire(origin);
        }
        std::mem::take(&mut self.obsolete)
    }

    /// Neighbouring files that should become one, oldest first.
    pub(super) fn mergeable(&self) -> Option<Vec<Counted>> {
        let files: Vec<Counted> = self.files.iter().map(|(at, file)| (*at, file.count)).collect();
        let period = |file: &Counted| file.0.sealed_ms / (self.age_ms / PERIODS).max(1);
        let mut periods = files.chunk_by(|one, next| period(one) == period(next));
        let newest = periods.next_back()?;
        // A file is rewritten only if that at least doubles its size.
        let is_even =
            |files: &&[Counted]| files[0].1 <= files[1..].iter().map(|it| it.1).sum::<u64>();
        let chosen = periods.find(|files| 1 < files.len());
        let chosen = chosen.or_else(|| newest.windows(MERGE_WIDTH).find(is_even))?;
        Some(chosen.iter().take(MERGE_WIDTH_MAX).copied().collect())
    }

    /// The smallest file that lacks a filter, if there is memory for one.
    pub(super) fn unfiltered(&self) -> Option<Counted> {
        let lacking = self.files.iter().filter(|(_, file)| file.filter.is_none() && file.count > 0);
        let smallest = lacking.map(|(at, file)| (*at, file.count)).min_by_key(|it| it.1)?;
        self.has_room_to_filter(&[smallest]).then_some(smallest)
    }

    /// Whether there is memory for one filter of these files, in place of those that they have.
    pub(super) fn has_room_to_filter(&self, inputs: &[Counted]) -> bool {
        let replaced = inputs.iter().filter_map(|(origin, _)| self.files.get(origin));
        let freed: u64 = replaced.map(TraceFile::filter_bytes).sum();
        let count: u64 = inputs.iter().map(|it| it.1).sum();
        self.filter_bytes() - freed + (count * FILTER_BITS as u64).div_ceil(8)
            <= self.filter_bytes_max
    }

    /// The traces of the wanted requests. If a file has more than `enough` of them, its earliest
    /// may be missing.
    ///
    /// # Errors
    /// A failed read.
    pub(super) fn find(
        &self,
        wanted: Wanted,
        depth: Depth,
        enough: usize,
    ) -> Result<Vec<Trace>, Error> {
        let mut traces = Vec::new();
        if self.files.is_empty() {
            return Ok(traces);
        }
        let hashes = wanted.filter_hashes();
        for (origin, TraceFile { count, filter, gaps }) in &self.files {
            let may_have = filter.as_ref().map_or(depth == Depth::All, |filter| {
                hashes.iter().any(|hash| filter.may_contain(*hash))
            });
            if !may_have {
                continue;
            }
            for requests in ranges(wanted).into_iter().filter(|requests| !gaps.cover(requests)) {
                let path = origin.path();
                let file = self.disk.open_read(&path).map_err(Error::io("open", &path))?;
                let found = search(&*file, *count, &requests, enough);
                match found.map_err(Error::io("read", &path))? {
                    Found::Traces(found) => traces.extend(found),
                    Found::Nothing(gap) => gaps.remember(gap),
                }
            }
        }
        Ok(traces)
    }
}

/// The ranges of requests at whose ends the newest wanted trace may be. The numbers of a producer
/// wrap around, so its newest batch need not have the greatest one.
fn ranges(wanted: Wanted) -> Vec<RangeInclusive<RequestId>> {
    let Wanted::Producer(client) = wanted else { return vec![wanted.requests()] };
    let at = |sequence| RequestId { client, sequence };
    vec![at(0)..=at(SEQUENCES / 2 - 1), at(SEQUENCES / 2)..=at(u64::MAX)]
}

/// Reads the traces at these places of a file. Damaged ones are passed over: an error would refuse
/// writes that have nothing to do with them.
pub(super) fn read(file: &dyn DiskFile, places: Range<u64>) -> io::Result<Vec<Trace>> {
    let count = usize::try_from(places.end - places.start).expect("they fit into memory");
    let mut bytes = vec![0; count * TRACE_SIZE];
    let size = file.read_full_at(&mut bytes, places.start * TRACE_SIZE as u64)?;
    Ok(bytes[..size].as_chunks::<TRACE_SIZE>().0.iter().filter_map(Trace::decode).collect())
}

/// The result of searching a file.
enum Found {
    Traces(Vec<Trace>),
    Nothing(Gap),
}

/// The last traces of these requests in a file of `count` traces: all of them, or at least `enough`.
fn search(
    file: &dyn DiskFile,
    count: u64,
    requests: &RangeInclusive<RequestId>,
    enough: usize,
) -> io::Result<Found> {
    let mut gap = Gap::default();
    // A trace that cannot be decoded now may be the wanted one, and readable next time.
    let is_intact = Cell::new(true);
    let read = |file, places: Range<u64>| {
        let count = places.end - places.start;
        let traces = read(file, places)?;
        is_intact.set(is_intact.get() && traces.len() as u64 == count);
        io::Result::Ok(traces)
    };
    let first_in = |places: Range<u64>| -> io::Result<Option<(u64, Trace)>> {
        for at in places {
            if let Some(trace) = read(file, at..at + 1)?.pop() {
                return Ok(Some((at, trace)));
            }
        }
        Ok(None)
    };
    // The requests end between these two places.
    let mut low = 0;
    let mut high = count;
    while PAGE_TRACES < high - low {
        let middle = u64::midpoint(low, high);
        let probed = first_in(middle..high)?;
        if let Some((_, trace)) = &probed {
            gap.narrow(trace.request, requests);
        }
        match probed {
            Some((at, trace)) if trace.request <= *requests.end() => low = at + 1,
            _ => high = middle,
        }
    }
    let mut traces = Vec::new();
    let mut places = low.saturating_sub(PAGE_TRACES)..high;
    loop {
        let page = read(file, places.clone())?;
        let has_reached_start = places.start == 0
            || page.first().is_some_and(|trace| trace.request < *requests.start());
        for trace in &page {
            gap.narrow(trace.request, requests);
        }
        traces.extend(page.into_iter().filter(|trace| requests.contains(&trace.request)));
        if has_reached_start || enough <= traces.len() {
            let is_gap = traces.is_empty() && is_intact.get();
            return Ok(if is_gap { Found::Nothing(gap) } else { Found::Traces(traces) });
        }
        places = places.start.saturating_sub(PAGE_TRACES)..places.start;
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::Stamp;

    use super::super::trace::Target;
    use super::*;
    use crate::{KeyspaceId, SimDisk};

    const ORIGIN: Origin = Origin { end: 30, sealed_ms: 1 };

    fn batch(client: u64, sequence: u64, change: u64) -> Trace {
        Trace {
            request: RequestId { client, sequence },
            stamp: Stamp::ZERO,
            keyspace: KeyspaceId(7),
            change,
            target: Target::Batch { partition: 2, span: 5 },
        }
    }

    fn stored(disk: &SimDisk, mut traces: Vec<Trace>) -> TraceFiles {
        traces.sort_unstable_by_key(Trace::order);
        let mut bytes = Vec::new();
        for trace in traces {
            trace.encode(&mut bytes);
        }
        disk.create_dir(DIR).unwrap();
        disk.create(&ORIGIN.path()).unwrap().write_at(&bytes, 0).unwrap();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        TraceFiles::open(&shared, &Config { request_age_ms: 1000, ..Config::default() }, 30)
            .unwrap()
    }

    #[test]
    fn damage_costs_one_trace() {
        let all = || (0..140).map(|change| batch(1 + change % 3, change / 6, change));
        // The search looks at place 70 first.
        for damaged in [0, 35, 69, 70, 71, 105, 139] {
            let disk = SimDisk::new(1);
            let files = stored(&disk, all().collect());
            disk.flip_bit(&ORIGIN.path(), damaged * 64 + damaged % 64, 1);
            let is_found = |it: &Trace| {
                files.find(Wanted::Request(it.request), Depth::All, 16).unwrap().contains(it)
            };
            assert_eq!(all().filter(is_found).count(), 139);
        }
    }

    #[test]
    fn the_new_requests_of_a_client_cost_one_search_together() {
        let disk = SimDisk::new(1);
        let all = || (0..3000).map(|change| batch(2 * (1 + change % 3), 2 * (change / 3), change));
        let files = stored(&disk, all().collect());
        let find = |client, sequence| {
            files.find(Wanted::Request(RequestId { client, sequence }), Depth::All, 16).unwrap()
        };
        for client in 1..=7 {
            assert_eq!(find(client, 5000), []);
        }
        let before = disk.calls();
        assert!(
            (1..=7).all(|client| (2000..2100).all(|sequence| find(client, sequence).is_empty()))
        );
        assert_eq!(disk.calls(), before);

        // No gap hides its neighbours.
        for trace in all() {
            let RequestId { client, sequence } = trace.request;
            assert_eq!((find(client, sequence + 1), find(client, sequence)), (vec![], vec![trace]));
        }
        assert!(all().all(|trace| find(trace.request.client, trace.request.sequence) == [trace]));
    }

    #[test]
    fn a_bad_read_hides_a_request_only_once() {
        let disk = SimDisk::new(1);
        let files = stored(&disk, (0..3).map(|change| batch(1, change, change)).collect());
        let find = || files.find(Wanted::Request(batch(1, 1, 1).request), Depth::All, 16).unwrap();
        disk.flip_bit(&ORIGIN.path(), 70, 1);
        assert_eq!(find(), []);
        disk.flip_bit(&ORIGIN.path(), 70, 1);
        assert_eq!(find(), [batch(1, 1, 1)]);
    }

    #[test]
    fn the_last_batch_of_a_producer_is_found_after_its_numbers_have_wrapped_around() {
        let numbered = |change: u64| batch(2, (SEQUENCES - 500 + change) % SEQUENCES, change);
        let neighbours = [batch(1, 9, 1001), batch(3, 0, 1002)];
        let files = stored(&SimDisk::new(1), (0..1000).map(numbered).chain(neighbours).collect());
        let found = files.find(Wanted::Producer(2), Depth::All, 16).unwrap();
        assert_eq!(found.iter().map(|it| it.change).max(), Some(999));
        assert!(found.len() < 300, "it does not read them all");
    }
}
