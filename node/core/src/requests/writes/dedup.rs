//! [`Dedup`]: the writes that this node coordinates or has coordinated lately, by request id, so
//! that a retry joins the first attempt or gets its outcome (G2).
//!
//! Invariants:
//!
//! - At most [`REMEMBERED_REQUESTS_MAX`] requests; the oldest is forgotten first. That is harmless:
//!   a retry then looks for the event on the replicas.
//! - Only successes are kept: after an unknown outcome, a retry looks again.
//! - At most [`JOINED_MAX`] retries wait for one request.
//! - No hash of a value outlives an erasure.

use std::collections::{BTreeMap, VecDeque};

use starling_storage::known_to_differ;
use starling_wire::RequestId;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::error::Refusal;
use crate::base::limits::{JOINED_MAX, REMEMBERED_REQUESTS_MAX};
use crate::base::types::Client;
use crate::requests::writes::put::Written;

/// What a request writes to: a retry must have the same.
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

/// A client that repeats a request, with the [hash](starling_storage::Event::content_hash) of what
/// it asks to write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repeater {
    pub(super) client: Client,
    pub(super) content: Option<u64>,
}

/// What is known about a repeated request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Repeated {
    /// It gets the same answer as the first attempt.
    Joined,
    /// The first attempt had this outcome. `differs`: it wrote something else.
    Done { written: Written, differs: bool },
    /// Nothing is known about it.
    Unknown,
}

#[derive(Debug)]
enum State {
    InFlight { waiting: Vec<Repeater> },
    Done(Written),
}

#[derive(Debug)]
struct Entry {
    /// Identifies this start of the request.
    token: u64,
    subject: Subject,
    /// The hash of what the request writes, if that is known.
    content: Option<u64>,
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
    /// Whether this very write has begun here before.
    pub(super) fn has_begun(
        &self,
        request: RequestId,
        subject: Subject,
        content: Option<u64>,
    ) -> bool {
        let is_same = |entry: &Entry| entry.subject == subject && entry.content == content;
        request.is_named() && self.entries.get(&request).is_some_and(is_same)
    }

    /// A client repeats a request.
    pub(super) fn repeat(
        &mut self,
        request: RequestId,
        subject: Subject,
        repeater: Repeater,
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
            State::Done(written) => {
                let differs = known_to_differ(entry.content, repeater.content);
                Ok(Repeated::Done { written: *written, differs })
            }
            State::InFlight { waiting } if waiting.len() >= JOINED_MAX => {
                Err(Refusal::TooManyRetries)
            }
            State::InFlight { waiting } => {
                waiting.push(repeater);
                Ok(Repeated::Joined)
            }
        }
    }

    /// Starts a write. Returns its token, which `finish` takes, and the clients that waited for an
    /// entry that this one replaces or pushes out.
    pub(super) fn begin(
        &mut self,
        request: RequestId,
        subject: Subject,
        content: Option<u64>,
    ) -> (u64, Vec<Client>) {
        self.begun += 1;
        let token = self.begun;
        let state = State::InFlight { waiting: Vec::new() };
        let before = self.entries.insert(request, Entry { token, subject, content, state });
        self.order.push_back((request, token));
        let mut orphans = before.map_or_default(|it| it.state.into_waiting());
        while self.order.len() > REMEMBERED_REQUESTS_MAX {
            let Some((oldest, token)) = self.order.pop_front() else { break };
            if self.entries.get(&oldest).is_some_and(|entry| entry.token == token) {
                let entry = self.entries.remove(&oldest);
                orphans.extend(entry.map_or_default(|it| it.state.into_waiting()));
            }
        }
        (token, orphans.into_iter().map(|it| it.client).collect())
    }

    /// Notes that the write has found an earlier attempt, whose content has this hash. Returns
    /// whether the write had asked for something else.
    pub(super) fn note_found(
        &mut self,
        request: RequestId,
        token: u64,
        content: Option<u64>,
    ) -> bool {
        let entry = self.entries.get_mut(&request).filter(|it| it.token == token);
        entry
            .is_some_and(|it| known_to_differ(std::mem::replace(&mut it.content, content), content))
    }

    pub(super) fn forget_contents(&mut self) {
        for entry in self.entries.values_mut() {
            entry.content = None;
        }
    }

    /// Ends a write; `written` is `Some` if it succeeded. Returns the clients that waited for it,
    /// each with whether it has asked for something else.
    pub(super) fn finish(
        &mut self,
        request: RequestId,
        token: u64,
        written: Option<Written>,
    ) -> Vec<(Client, bool)> {
        let entry = self.entries.get_mut(&request).filter(|it| it.token == token);
        let Some(entry) = entry else { return Vec::new() };
        let content = entry.content;
        let ended = match written {
            Some(written) => Some(std::mem::replace(&mut entry.state, State::Done(written))),
            None => self.entries.remove(&request).map(|it| it.state),
        };
        let waiting = ended.map_or_default(State::into_waiting);
        waiting.iter().map(|it| (it.client, known_to_differ(content, it.content))).collect()
    }
}

impl State {
    fn into_waiting(self) -> Vec<Repeater> {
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

    fn repeater(id: u64) -> Repeater {
        Repeater { client: client(id), content: Some(7) }
    }

    fn request(sequence: u64) -> RequestId {
        RequestId { client: 1, sequence }
    }

    const WRITTEN: Written =
        Written { stamp: Stamp::ZERO, superseded: false, late: false, acks: 2 };

    #[test]
    fn retries_join_then_get_the_outcome_unless_it_failed() {
        let mut dedup = Dedup::default();
        let subject = Subject::of(7, b"key");
        assert_eq!(dedup.repeat(request(1), subject, repeater(1)), Ok(Repeated::Unknown));
        let (token, orphans) = dedup.begin(request(1), subject, Some(7));
        assert_eq!(orphans, []);
        for id in 0..JOINED_MAX as u64 {
            assert_eq!(dedup.repeat(request(1), subject, repeater(id)), Ok(Repeated::Joined));
        }
        let more = dedup.repeat(request(1), subject, repeater(99));
        assert_eq!(more, Err(Refusal::TooManyRetries));
        let recreated = dedup.repeat(request(1), Subject::of(8, b"key"), repeater(1));
        assert!(matches!(recreated, Ok(Repeated::Unknown)));
        let other = dedup.repeat(request(1), Subject::of(7, b"other"), repeater(1));
        assert!(matches!(other, Err(Refusal::Malformed(_))));
        assert_eq!(dedup.finish(request(1), token + 1, None), [], "of another start");
        assert_eq!(dedup.finish(request(1), token, Some(WRITTEN)).len(), JOINED_MAX);
        let after = dedup.repeat(request(1), subject, repeater(1));
        assert_eq!(after, Ok(Repeated::Done { written: WRITTEN, differs: false }));
        let (token, _) = dedup.begin(request(1), subject, Some(7));
        assert_eq!(dedup.finish(request(1), token, None), []);
        assert_eq!(dedup.repeat(request(1), subject, repeater(1)), Ok(Repeated::Unknown));
    }

    #[test]
    fn the_oldest_goes_first_and_whoever_waits_for_it_is_told() {
        let mut dedup = Dedup::default();
        let subject = Subject::of(7, b"key");
        dedup.begin(request(0), subject, Some(7));
        assert_eq!(dedup.repeat(request(0), subject, repeater(1)), Ok(Repeated::Joined));
        let count = REMEMBERED_REQUESTS_MAX as u64;
        for sequence in 1..count {
            assert_eq!(dedup.begin(request(sequence), subject, Some(7)).1, []);
        }
        assert_eq!(dedup.begin(request(count), subject, Some(7)).1, [client(1)]);
        assert!(dedup.entries.len() <= REMEMBERED_REQUESTS_MAX);
        assert!(dedup.order.len() <= REMEMBERED_REQUESTS_MAX);
        assert_eq!(dedup.repeat(request(0), subject, repeater(1)), Ok(Repeated::Unknown));
    }

    #[test]
    fn retries_are_compared_with_what_was_written_until_an_erasure() {
        let mut dedup = Dedup::default();
        let subject = Subject::of(7, b"key");
        let other = Repeater { client: client(2), content: Some(8) };
        let (token, _) = dedup.begin(request(1), subject, other.content);
        for waiting in [repeater(1), other] {
            assert_eq!(dedup.repeat(request(1), subject, waiting), Ok(Repeated::Joined));
        }
        assert!(dedup.note_found(request(1), token, Some(7)));
        let waited = dedup.finish(request(1), token, Some(WRITTEN));
        assert_eq!(waited, [(client(1), false), (client(2), true)]);
        let done = |differs| Ok(Repeated::Done { written: WRITTEN, differs });
        assert_eq!(dedup.repeat(request(1), subject, other), done(true));
        dedup.forget_contents();
        assert_eq!(dedup.repeat(request(1), subject, other), done(false));
    }
}
