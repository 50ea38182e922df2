//! Keeps [`Access`](crate::access::Access) up to date with the keyspace [`USERS`]: the users, and a secret that all nodes
//! share.
//!
//! Invariants:
//!
//! - A partition that cannot be read holds up no other. Its users stay as they were.
//! - It reads as a client does, so it does not matter where the partitions are.

use std::collections::BTreeMap;
use std::time::Duration;

use ring::hmac;
use starling_clock::Stamp;
use starling_wire::codec::Blob;
use starling_wire::{Action, Cursor, ErrorCode, Level, Request, Response, Row, Text, Version};

use crate::access::{Known, Principal, USERS, users_trouble};
use crate::handle::{Handle, Session, header};
use crate::io::repeats::Repeats;

/// How soon changes of users take effect at every node.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// Pause while some users have never been read.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const TIMEOUT_MS: u32 = 5000;
const PAGE_ROWS: u32 = 1000;
/// Histories that are read at once.
const HISTORIES_MAX: usize = 64;

static STALE: Repeats = Repeats::new();

/// One pass over the keyspace.
#[derive(Debug, Default)]
struct Pass {
    /// Of each partition that was read to its end, with the deletes.
    rows: BTreeMap<u32, Vec<Row>>,
    /// Why another could not be read, for people.
    problem: Option<String>,
}

/// Reads the users again and again, if anything depends on them.
pub(super) async fn refresh_forever(handle: Handle) {
    if !handle.access().needs_users() {
        return;
    }
    let session = handle.session(Principal::Node);
    let mut reader = Reader { handle, session, known: Known::default(), secret_of: 0 };
    loop {
        if let Err(problem) = reader.refresh().await {
            reader.report(&problem);
        }
        let has_all = reader.known.freshness.covers_all();
        tokio::time::sleep(if has_all { REFRESH_INTERVAL } else { RETRY_PAUSE }).await;
    }
}

struct Reader {
    handle: Handle,
    session: Session,
    known: Known,
    /// How many partitions the secret was taken from.
    secret_of: usize,
}

impl Reader {
    /// `Err`: why some users could not be read, for people.
    async fn refresh(&mut self) -> Result<(), String> {
        let snapshot = self.handle.snapshot();
        let partitions = snapshot.keyspaces.get(USERS).map_or(1, |it| it.settings.partitions);
        self.known.freshness.resize(partitions);
        let Pass { rows, problem } = self.read(partitions).await;
        self.find_secret(&rows).await?;
        let (Known { users, freshness }, now) = (&mut self.known, self.handle.mono());
        users.retain(|name, _| !rows.contains_key(&freshness.partition_of(name.as_bytes())));
        for (partition, rows) in rows {
            freshness.note_read(partition, now);
            for row in rows.into_iter().filter(|row| row.version.action == Action::Put) {
                let name = String::from_utf8_lossy(&row.key).into_owned();
                match serde_json::from_slice(&row.version.payload) {
                    Ok(user) => drop(users.insert(name, user)),
                    Err(error) => tracing::warn!(user = name, %error, "a user cannot be read"),
                }
            }
        }
        self.handle.access().learn(self.known.clone());
        problem.map_or(Ok(()), Err)
    }

    /// Reads all partitions that can be read.
    async fn read(&self, partitions: u32) -> Pass {
        let (mut pass, mut open) = (Pass::default(), BTreeMap::<u32, Vec<Row>>::new());
        let mut cursor = Cursor { partition: 0, after: None };
        while cursor.partition < partitions {
            let first = cursor.partition;
            let (rows, next) = match self.session.ask(TIMEOUT_MS, page(cursor)).await {
                Some(Response::Page { rows, cursor }) => (rows.0, cursor),
                Some(Response::Error(error)) if error.code == ErrorCode::KeyspaceUnknown => {
                    (Vec::new(), None)
                }
                other => {
                    pass.problem = Some(problem(other));
                    cursor = Cursor { partition: first + 1, after: None };
                    continue;
                }
            };
            if next.as_ref().is_some_and(|next| partitions <= next.partition) {
                // It was created with more partitions just now.
                return Pass { rows: BTreeMap::new(), problem: None };
            }
            for row in rows {
                open.entry(self.known.freshness.partition_of(&row.key)).or_default().push(row);
            }
            cursor = next.unwrap_or(Cursor { partition: partitions, after: None });
            let ended = first..cursor.partition;
            pass.rows.extend(ended.map(|it| (it, open.remove(&it).unwrap_or_default())));
        }
        pass
    }

    /// Sets the secret before any user is known. Until all partitions have been read, it may differ
    /// from that of other nodes.
    async fn find_secret(&mut self, rows: &BTreeMap<u32, Vec<Row>>) -> Result<(), String> {
        if rows.len() <= self.secret_of {
            return Ok(());
        }
        let keys: Vec<Blob> = rows.values().flatten().map(|row| row.key.clone()).collect();
        if let Some(key) = secret(&self.session, &keys).await? {
            self.handle.access().set_decoy_key(key);
            self.secret_of = rows.len();
        }
        Ok(())
    }

    /// Logs a problem, as a warning once it has lasted.
    fn report(&self, problem: &str) {
        let now = self.handle.mono();
        let status = self.known.freshness.status(now);
        let has_lasted = REFRESH_INTERVAL * 3 < Duration::from_micros(now.0);
        let trouble = users_trouble(status.partitions, status.unread, status.stale, status.age_ms);
        if let Some(trouble) = trouble.filter(|_| has_lasted)
            && let Some(times) = STALE.note(&())
        {
            tracing::warn!(problem, times, "this node {trouble}");
        } else {
            tracing::debug!(problem, "could not read all users");
        }
    }
}

fn page(cursor: Cursor) -> Request {
    Request::Scan {
        keyspace: Text::from(USERS),
        prefix: Vec::new().into(),
        cursor: Some(cursor),
        limit: PAGE_ROWS,
        deletes: true,
        level: Some(Level::Quorum),
    }
}

/// A key that is the same at every node and after every restart, whatever becomes of the users, and
/// that only admins can know. It comes from the first event of the keyspace, whose request id is
/// random. `None` if there is no event.
async fn secret(session: &Session, keys: &[Blob]) -> Result<Option<hmac::Key>, String> {
    let first_of = |key: &Blob| Request::History {
        keyspace: Text::from(USERS),
        key: key.clone(),
        from: Stamp::ZERO.into(),
        to: Stamp::MAX.into(),
        descending: false,
        limit: 1,
        level: Some(Level::Quorum),
    };
    let mut first: Option<Version> = None;
    for keys in keys.chunks(HISTORIES_MAX) {
        for answer in session.send(keys.iter().map(|key| (header(TIMEOUT_MS), first_of(key)))) {
            let versions = match answer.await.ok() {
                Some(Response::History { versions, .. }) => versions.0,
                other => return Err(problem(other)),
            };
            first = first.into_iter().chain(versions).min_by_key(|version| version.stamp);
        }
    }
    Ok(first.map(|Version { request, payload, .. }| {
        let bytes = [&request.client.to_le_bytes()[..], &payload[..]].concat();
        hmac::Key::new(hmac::HMAC_SHA256, &bytes)
    }))
}

fn problem(answer: Option<Response>) -> String {
    match answer {
        Some(Response::Error(error)) => error.to_string(),
        _ => "the node is stopping".to_owned(),
    }
}
