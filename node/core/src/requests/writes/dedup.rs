//! [`Dedup`]: the writes that this node coordinates or has coordinated lately, by request id, so
//! that a repetition joins the first attempt or gets its outcome (G2).
//!
//! Invariants:
//!
//! - At most [`REMEMBERED_REQUESTS_MAX`] requests; the oldest is forgotten first. That is harmless:
//!   a repetition then looks for the event on the replicas.
//! - Only successes are kept: after an unknown outcome, a repetition looks again.
//! - At most [`JOINED_MAX`] repetitions wait for one request.

use std::collections::{BTreeMap, VecDeque};

use starling_wire::RequestId;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::error::Refusal;
use crate::base::limits::{JOINED_MAX, REMEMBERED_REQUESTS_MAX};
use crate::base::types::Client;
use crate::requests::writes::put::Written;

/// What a request writes to: a repetition must have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subject {
    keyspace: u64,
    key_hash: u64,
}

impl Subject {
    pub(super) fn of(keyspace: u64, key: &[u8]) -> Self {
        Self { keyspace, key_hash: xxh3_64(key) }
    }
}

/// What is known about a repeated request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Repeated {
    /// It gets the same answer as the first attempt.
    Joined,
    /// The first attempt had this outcome.
    Done(Written),
    /// Nothing is known about it.
    Unknown,
}

#[derive(Debug)]
enum State {
    InFlight { waiting: Vec<Client> },
    Done(Written),
}

#[derive(Debug)]
struct Entry {
    /// Identifies this start of the request.
    token: u64,
    subject: Subject,
    state: State,
}

/// The table of requests.
#[derive(Debug, Default)]
pub(super) struct Dedup {
    entries: BTreeMap<RequestId, Entry>,
    /// By age; may name entries that were replaced.
    order: VecDeque<(RequestId, u64)>,
    /// The number of writes started.
    begun: u64,
}

impl Dedup {
    /// `client` repeats a request.
    pub(super) fn repeat(
        &mut self,
        request: RequestId,
        subject: Subject,
        client: Client,
    ) -> Result<Repeated, Refusal> {
        let Some(entry) = self.entries.get_mut(&request) else { return Ok(Repeated::Unknown) };
        if entry.subject.key_hash != subject.key_hash {
            return Err(Refusal::Malformed("the request id was used for another key"));
        }
        if entry.subject.keyspace != subject.keyspace {
            // The keyspace was dropped with the first attempt, and created again.
            return Ok(Repeated::Unknown);
        }
        match &mut entry.state {
            State::Done(written) => Ok(Repeated::Done(*written)),
            State::InFlight { waiting } if waiting.len() >= JOINED_MAX => {
                Err(Refusal::TooManyRepetitions)
            }
            State::InFlight { waiting } => {
                waiting.push(client);
                Ok(Repeated::Joined)
            }
        }
    }

    /// Starts a write. Returns its token, which `finish` takes, and the clients that waited for an
    /// entry that this one replaces or pushes out.
    pub(super) fn begin(&mut self, request: RequestId, subject: Subject) -> (u64, Vec<Client>) {
        self.begun += 1;
        let token = self.begun;
        let state = State::InFlight { waiting: Vec::new() };
        let before = self.entries.insert(request, Entry { token, subject, state });
        self.order.push_back((request, token));
        let mut orphans = before.map(|it| it.state.into_waiting()).unwrap_or_default();
        while self.order.len() > REMEMBERED_REQUESTS_MAX {
            let Some((oldest, token)) = self.order.pop_front() else { break };
            if self.entries.get(&oldest).is_some_and(|entry| entry.token == token) {
                let entry = self.entries.remove(&oldest);
                orphans.extend(entry.map(|it| it.state.into_waiting()).unwrap_or_default());
            }
        }
        (token, orphans)
    }

    /// Ends a write; `written` is `Some` if it succeeded. Returns the clients that waited for it.
    pub(super) fn finish(
        &mut self,
        request: RequestId,
        token: u64,
        written: Option<Written>,
    ) -> Vec<Client> {
        let entry = self.entries.get_mut(&request).filter(|it| it.token == token);
        let Some(entry) = entry else { return Vec::new() };
        if let Some(written) = written {
            let done = std::mem::replace(&mut entry.state, State::Done(written));
            return done.into_waiting();
        }
        self.entries.remove(&request).map(|it| it.state.into_waiting()).unwrap_or_default()
    }
}

impl State {
    fn into_waiting(self) -> Vec<Client> {
        match self {
            Self::InFlight { waiting } => waiting,
            Self::Done(_) => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::Stamp;

    use super::*;
    use crate::base::types::ConnectionId;

    fn client(id: u64) -> Client {
        Client::new(ConnectionId(1), id)
    }

    fn request(sequence: u64) -> RequestId {
        RequestId { client: 1, sequence }
    }

    const WRITTEN: Written =
        Written { stamp: Stamp::ZERO, superseded: false, late: false, acks: 2 };

    #[test]
    fn repetitions_join_then_get_the_outcome_unless_it_failed() {
        let mut dedup = Dedup::default();
        let subject = Subject::of(7, b"key");
        assert_eq!(dedup.repeat(request(1), subject, client(1)), Ok(Repeated::Unknown));
        let (token, orphans) = dedup.begin(request(1), subject);
        assert_eq!(orphans, []);
        for id in 0..JOINED_MAX as u64 {
            assert_eq!(dedup.repeat(request(1), subject, client(id)), Ok(Repeated::Joined));
        }
        let more = dedup.repeat(request(1), subject, client(99));
        assert_eq!(more, Err(Refusal::TooManyRepetitions));
        let recreated = dedup.repeat(request(1), Subject::of(8, b"key"), client(1));
        assert!(matches!(recreated, Ok(Repeated::Unknown)));
        let other = dedup.repeat(request(1), Subject::of(7, b"other"), client(1));
        assert!(matches!(other, Err(Refusal::Malformed(_))));
        assert_eq!(dedup.finish(request(1), token + 1, None), [], "of another start");
        assert_eq!(dedup.finish(request(1), token, Some(WRITTEN)).len(), JOINED_MAX);
        let after = dedup.repeat(request(1), subject, client(1));
        assert_eq!(after, Ok(Repeated::Done(WRITTEN)));
        let (token, _) = dedup.begin(request(1), subject);
        assert_eq!(dedup.finish(request(1), token, None), []);
        assert_eq!(dedup.repeat(request(1), subject, client(1)), Ok(Repeated::Unknown));
    }

    #[test]
    fn the_oldest_goes_first_and_whoever_waits_for_it_is_told() {
        let mut dedup = Dedup::default();
        let subject = Subject::of(7, b"key");
        dedup.begin(request(0), subject);
        assert_eq!(dedup.repeat(request(0), subject, client(1)), Ok(Repeated::Joined));
        let count = REMEMBERED_REQUESTS_MAX as u64;
        for sequence in 1..count {
            assert_eq!(dedup.begin(request(sequence), subject).1, []);
        }
        assert_eq!(dedup.begin(request(count), subject).1, [client(1)]);
        assert!(dedup.entries.len() <= REMEMBERED_REQUESTS_MAX);
        assert!(dedup.order.len() <= REMEMBERED_REQUESTS_MAX);
        assert_eq!(dedup.repeat(request(0), subject, client(1)), Ok(Repeated::Unknown));
    }
}
