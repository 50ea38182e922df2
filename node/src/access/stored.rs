//! Reads the keyspace [`USERS`]: the users, and a secret that all nodes share.

use std::collections::BTreeMap;

use ring::hmac;
use starling_clock::Stamp;
use starling_wire::codec::Blob;
use starling_wire::{Action, Cursor, ErrorCode, Level, Request, Response, Text, Version};

use super::{USERS, User};
use crate::listeners::local::{LocalClient, header};

const TIMEOUT_MS: u32 = 5000;
const PAGE_ROWS: u32 = 1000;
/// Histories that are read at once.
const HISTORIES_MAX: usize = 64;

/// The contents of the keyspace.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) users: BTreeMap<String, User>,
    /// Also of the users that were removed.
    pub(super) keys: Vec<Blob>,
}

/// Reads all users. `Err`: the reason why not, for people.
pub(super) async fn read(client: &LocalClient) -> Result<Stored, String> {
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
        let (rows, next) = match client.ask(TIMEOUT_MS, scan).await {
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
pub(super) async fn secret(
    client: &LocalClient,
    keys: &[Blob],
) -> Result<Option<hmac::Key>, String> {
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
        for answer in client.send(keys.iter().map(|key| (header(TIMEOUT_MS), first_of(key)))) {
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
