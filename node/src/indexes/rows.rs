//! [`RowReader`]: reads many rows of the source at QUORUM, in few rounds.
//!
//! Invariants:
//!
//! - Memory is bounded whatever the sizes of the rows. A round asks only for short values, and the
//!   long ones among them are then read a few at a time.
//! - A read ends by time, but never before it has got further.
//!
//! It bypasses the client library, which would drop the annotation that holds a row's expiry time.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{ClientError, Level, Stamp};
use starling_core::Instant;
use starling_wire::{PAGE_BYTES_MAX, Request, Response};

use super::{Index, Service};
use crate::access::Principal;
use crate::handle::header;

/// The rows in the first round of a query. Most queries need no other.
pub(super) const ROUND_FIRST: usize = 128;
/// The fewest rows in a round. Later pages begin with this, because a page has room for only a few
/// long rows, and replicas would read the others from their disks for nothing.
pub(super) const ROUND_MIN: usize = 8;
const ROUND_MAX: usize = 256;
/// How many long rows are read concurrently.
const LONG_GETS: usize = 4;
const GET_TIMEOUT_MS: u32 = 2000;

/// A row to read.
pub(super) struct Lookup {
    pub(super) key: Bytes,
    /// Read the version that was the newest at this stamp; `None`: now.
    pub(super) at: Option<Stamp>,
}

/// Reads the rows of one page.
pub(super) struct RowReader<'a> {
    pub(super) service: &'a Service,
    pub(super) index: &'a Index,
    /// When the page should end.
    pub(super) due: Instant,
    /// The number of rows in the first round.
    pub(super) first_round: usize,
}

impl RowReader<'_> {
    pub(super) fn is_overdue(&self) -> bool {
        self.due <= self.index.handle.mono()
    }

    /// Passes the answers to `take` in order, until that returns `false` or the time is up. Returns
    /// the number of answers, which is 0 only if there are no lookups.
    pub(super) async fn read(
        &self,
        lookups: &[Lookup],
        mut take: impl FnMut(&Lookup, Response) -> bool,
    ) -> Result<usize, ClientError> {
        let mut done = 0;
        let mut size = self.first_round;
        // The first round may only have told how long the rows are, so a second one always follows.
        while done < lookups.len() && (done <= self.first_round || !self.is_overdue()) {
            let round = &lookups[done..lookups.len().min(done + size)];
            let short = join_all(round.iter().map(|lookup| self.get_short(lookup))).await;
            let long = round.iter().zip(&short).filter(|(_, answer)| answer.is_none());
            let long: Vec<Request> = long.map(|(lookup, _)| self.request(lookup)).collect();
            let _turn =
                if long.is_empty() { None } else { Some(self.service.readers.acquire().await) };
            let mut long = stream::iter(long)
                .map(|get| self.service.ask(get, GET_TIMEOUT_MS))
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

    /// `None` if the row is long, or the get has failed for another reason.
    async fn get_short(&self, lookup: &Lookup) -> Option<Response> {
        let get = self.request(lookup);
        let answer = self.index.handle.get_short(&Principal::Node, header(GET_TIMEOUT_MS), get);
        answer.await.ok().filter(|it| !matches!(it, Response::Error(_)))
    }

    fn request(&self, lookup: &Lookup) -> Request {
        Request::Get {
            keyspace: self.index.source.name().into(),
            key: lookup.key.clone().into(),
            at: lookup.at.map(Into::into),
            level: Some(Level::Quorum),
        }
    }
}
