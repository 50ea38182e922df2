//! [`RowReader`]: reads many rows of the source at QUORUM, in few rounds.
//!
//! Invariants:
//!
//! - Memory is bounded whatever the sizes of the rows. A round asks only for short values, and the
//!   long ones among them are then read a few at a time.
//! - A read ends by time, but never before it has got further.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_clock::Stamp;
use starling_core::Instant;
use starling_wire::{PAGE_BYTES_MAX, Request, Response};

use crate::error::Error;
use crate::host::Work;
use crate::index::Index;

/// The rows in the first round of a query. Most queries need no other.
pub(crate) const ROUND_FIRST: usize = 128;
/// The fewest rows in a round. Later pages begin with this, because a page has room for only a few
/// long rows, and replicas would read the others from their disks for nothing.
pub(crate) const ROUND_MIN: usize = 8;
const ROUND_MAX: usize = 256;
/// How many long rows are read concurrently.
const LONG_GETS: usize = 4;
const GET_TIMEOUT_MS: u32 = 2000;

/// A row to read.
pub(crate) struct Lookup {
    pub(crate) key: Bytes,
    /// Read the version that was the newest at this stamp; `None`: now.
    pub(crate) at: Option<Stamp>,
}

/// Reads the rows of one page.
pub(crate) struct RowReader<'a> {
    pub(crate) index: &'a Index,
    /// When the page should end.
    pub(crate) due: Instant,
    /// The number of rows in the first round.
    pub(crate) first_round: usize,
}

impl RowReader<'_> {
    pub(crate) fn is_overdue(&self) -> bool {
        self.due <= self.index.host.now()
    }

    /// Passes the answers to `take` in order, until that returns `false` or the time is up. Returns
    /// the number of answers, which is 0 only if there are no lookups.
    pub(crate) async fn read(
        &self,
        lookups: &[Lookup],
        mut take: impl FnMut(&Lookup, Response) -> bool,
    ) -> Result<usize, Error> {
        let host = &self.index.host;
        let mut done = 0;
        let mut size = self.first_round;
        // The first round may only have told how long the rows are, so a second one always follows.
        while done < lookups.len() && (done <= self.first_round || !self.is_overdue()) {
            let round = &lookups[done..lookups.len().min(done + size)];
            let get_short = |lookup| host.get_short(self.request(lookup), GET_TIMEOUT_MS);
            let short = join_all(round.iter().map(get_short)).await;
            let long = round.iter().zip(&short).filter(|(_, answer)| answer.is_none());
            let long: Vec<Request> = long.map(|(lookup, _)| self.request(lookup)).collect();
            let _permit =
                if long.is_empty() { None } else { Some(host.admit(Work::LongRows).await) };
            let mut long = stream::iter(long)
                .map(|get| host.request_here(get, GET_TIMEOUT_MS))
                .buffered(LONG_GETS);
            let mut bytes = 1;
            for (lookup, short) in round.iter().zip(short) {
                let answer = match short {
                    Some(answer) => answer,
                    None if ROUND_MIN <= done && self.is_overdue() => return Ok(done),
                    None => long.try_next().await?.expect("each long row is asked for"),
                };
                bytes += answer.payload_size();
                done += 1;
                if !take(lookup, answer) {
                    return Ok(done);
                }
            }
            size = (PAGE_BYTES_MAX * round.len() / bytes).clamp(ROUND_MIN, ROUND_MAX);
        }
        Ok(done)
    }

    fn request(&self, lookup: &Lookup) -> Request {
        self.index.source.get_request(lookup.key.clone(), lookup.at)
    }
}
