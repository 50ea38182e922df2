//! Decides which topics of envelopes a client sees when it lists all topics.
//!
//! By default it sees none, or a consumer of `.*` would get every event twice. It sees those that
//! their keyspace's setting lists. For a minute it also sees those that it has tried to create: such a
//! client looks for the topic in the list next, perhaps at another node.
//!
//! Envelopes with schemas are never listed: who has set that setting expects one more topic, not two.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_core::Instant;
use starling_core::groups::records::{GROUPS, TOPIC_PREFIX};
use starling_event::{Attributes, KeyspaceId, TTL_HEADER};
use starling_wire::codec::WireAttributes;
use starling_wire::{Action, Level, Request, Response, Row};
use xxhash_rust::xxh3::xxh3_64;

use super::Kafka;
use super::messages::Code;
use super::settings::{ask_groups, lists_envelopes, prepare_groups};
use crate::audit::Origin;

/// Short, because a client waits for the list, in milliseconds.
const READ_TIMEOUT_MS: u32 = 250;
const WRITE_TIMEOUT_MS: u32 = 5000;
/// After a failed read, lists are made without reading for this many milliseconds.
const PAUSE_MS: u64 = 1000;
const PAGE_ROWS: u32 = 1000;
/// How long an attempt to create a topic lists it.
const REQUEST_TTL: &str = "1m";

/// Tells clients apart across connections and nodes: a hash of the host and the client's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requester(u64);

impl Requester {
    /// The client of the current connection, which calls itself `name`.
    pub(super) fn of(name: Option<&str>) -> Self {
        let host = Origin::current().host().map(|host| host.to_canonical());
        Self(xxh3_64(format!("{host:?} {name:?}").as_bytes()))
    }
}

/// The keyspaces whose envelopes are listed, each for one client or, with `None`, for all.
type Listed = BTreeSet<(Option<Requester>, KeyspaceId)>;

/// What a node has last read. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Listing(Arc<Mutex<Reading>>);

#[derive(Debug, Default)]
struct Reading {
    listed: Listed,
    paused_until: Instant,
}

impl Listing {
    fn lock(&self) -> MutexGuard<'_, Reading> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keyspaces whose envelopes a client sees. If they cannot be read, the last ones stay, so that
    /// no consumer takes its topic for deleted.
    pub(super) async fn shown_to(
        &self,
        kafka: &Kafka,
        client: Option<Requester>,
    ) -> BTreeSet<KeyspaceId> {
        if self.lock().paused_until <= kafka.handle.mono() {
            match read(kafka).await {
                Some(listed) => self.lock().listed = listed,
                None => self.lock().paused_until = kafka.handle.mono().plus_ms(PAUSE_MS),
            }
        }
        let reading = self.lock();
        let shown = reading.listed.iter().filter(|(only, _)| only.is_none() || *only == client);
        shown.map(|(_, keyspace)| *keyspace).collect()
    }
}

/// Notes that a client has tried to create the envelopes of a keyspace. If that fails, the client does
/// not find the topic, and says so.
pub(super) async fn note_request(kafka: &Kafka, client: Requester, keyspace: KeyspaceId) {
    if prepare_groups(kafka).await.is_err() {
        return;
    }
    let headers = vec![(TTL_HEADER.to_owned(), Some(REQUEST_TTL.into()))];
    let attributes = Attributes { headers, produced_ms: None }.encode().expect("they are small");
    let write = Request::Write {
        keyspace: GROUPS.into(),
        key: format!("{TOPIC_PREFIX}{:016x}/{:016x}", keyspace.0, client.0).into_bytes().into(),
        action: Action::Put,
        attributes: WireAttributes(attributes),
        payload: Vec::new().into(),
        level: Some(Level::Quorum),
        durability: None,
        condition: None,
    };
    ask_groups(kafka, WRITE_TIMEOUT_MS, write).await;
}

/// Reads the settings of all topics, and the requests among them; `None` if that fails.
async fn read(kafka: &Kafka) -> Option<Listed> {
    let mut listed = Listed::new();
    if matches!(kafka.keyspace(GROUPS), Err(Code::UnknownTopicOrPartition)) {
        return Some(listed);
    }
    let mut from = Vec::new();
    loop {
        let range = Request::Range {
            keyspace: GROUPS.into(),
            prefix: TOPIC_PREFIX.as_bytes().to_vec().into(),
            from: from.into(),
            before: None,
            descending: false,
            limit: PAGE_ROWS,
            deletes: false,
            level: Some(Level::Quorum),
        };
        let Response::Page { rows, cursor } = ask_groups(kafka, READ_TIMEOUT_MS, range).await?
        else {
            return None;
        };
        listed.extend(rows.iter().filter_map(entry_of));
        let Some(after) = cursor.and_then(|cursor| cursor.after) else { return Some(listed) };
        from = [&after[..], &[0]].concat();
    }
}

fn entry_of(row: &Row) -> Option<(Option<Requester>, KeyspaceId)> {
    let numbers = str::from_utf8(&row.key).ok()?.strip_prefix(TOPIC_PREFIX)?.split('/');
    let mut numbers = numbers.map_while(|digits| u64::from_str_radix(digits, 16).ok());
    let keyspace = KeyspaceId(numbers.next()?);
    let client = numbers.next().map(Requester);
    (client.is_some() || lists_envelopes(&row.version.payload)).then_some((client, keyspace))
}
