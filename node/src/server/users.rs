//! Keeps [`Access`] up to date with the keyspace [`USERS`]: the users, and a secret that all nodes
//! share.

use std::collections::BTreeMap;
use std::time::Duration;

use ring::hmac;
use starling_clock::Stamp;
use starling_wire::codec::Blob;
use starling_wire::{Action, Cursor, ErrorCode, Level, Request, Response, Text, Version};

use crate::access::{Access, Principal, USERS, User};
use crate::handle::{Handle, Session, header};

/// How soon changes of users take effect at every node.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// Pause after the users could not be read.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const TIMEOUT_MS: u32 = 5000;
const PAGE_ROWS: u32 = 1000;
/// Histories that are read at once.
const HISTORIES_MAX: usize = 64;

/// The contents of the keyspace.
#[derive(Debug, Default)]
struct Stored {
    users: BTreeMap<String, User>,
    /// Also of the users that were removed.
    keys: Vec<Blob>,
}

/// Reads the users again and again, if anything depends on them.
pub(super) async fn refresh_forever(handle: Handle) {
    if !handle.access().needs_users() {
        return;
    }
    let session = handle.session(Principal::Node);
    loop {
        let pause = match refresh(handle.access(), &session).await {
            Ok(()) => REFRESH_INTERVAL,
            Err(problem) => {
                // What is known stays in force.
                tracing::debug!(problem, "could not read the users");
                RETRY_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// `Err`: the reason why not, for people.
async fn refresh(access: &Access, session: &Session) -> Result<(), String> {
    let stored = read(session).await?;
    if !access.has_decoy_key()
        && let Some(key) = secret(session, &stored.keys).await?
    {
        access.set_decoy_key(key);
    }
    access.learn(stored.users);
    Ok(())
}

/// Reads all users. `Err`: the reason why not, for people.
async fn read(session: &Session) -> Result<Stored, String> {
    let (mut stored, mut cursor): (_, Option<Cursor>) = (Stored::default(), None);
    loop {
        let scan = Request::Scan {
            keyspace: Text::from(USERS),
            prefix: Vec::new().into(),
            cursor,
            limit: PAGE_ROWS,
            deletes: true,
            level: Some(Level::Quorum),
        };
        let (rows, next) = match session.ask(TIMEOUT_MS, scan).await {
            Some(Response::Page { rows, cursor }) => (rows, cursor),
            Some(Response::Error(error)) if error.code == ErrorCode::KeyspaceUnknown => {
                return Ok(stored);
            }
            other => return Err(problem(other)),
        };
        for row in rows.0 {
            let name = String::from_utf8_lossy(&row.key).into_owned();
            stored.keys.push(row.key);
            if row.version.action == Action::Delete {
                continue;
            }
            match serde_json::from_slice(&row.version.payload) {
                Ok(user) => drop(stored.users.insert(name, user)),
                Err(error) => tracing::warn!(user = name, %error, "a user cannot be read"),
            }
        }
        if next.is_none() {
            return Ok(stored);
        }
        cursor = next;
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
