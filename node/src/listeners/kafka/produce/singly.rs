//! A producer's records as plain writes, for a cluster that may still go back to a release without
//! appends. Each record is written once, but batches may overtake each other, and a record may be
//! hidden behind a later one of its key.

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_core::producers::Record;
use starling_wire::codec::{Text, WireAttributes};
use starling_wire::{ErrorCode, Header, Level, Request, Response, WireError};

use super::decoded::Decoded;
use super::write::{ProducerWait, Target, records};
use crate::handle::header;

/// Records that are written at the same time.
const WRITES_MAX: usize = 256;

/// Writes valid records, those of one key in turn: of writes at the same time, any may get the
/// greatest stamp. Returns the stamp of the first one.
pub(super) async fn write(
    target: &Target<'_>,
    batches: &[Decoded],
    producer_wait: &ProducerWait,
) -> Result<Stamp, WireError> {
    let unknown = || WireError::new(ErrorCode::Failed, "some records may have been written");
    let (mut rest, mut first) = (records(batches).peekable(), None);
    while rest.peek().is_some() {
        let timeout_ms = producer_wait.left_ms(target.kafka.handle.mono()).ok_or_else(unknown)?;
        let timeout_ms = u32::try_from(timeout_ms).unwrap_or(u32::MAX);
        let mut keys = BTreeSet::new();
        let together = std::iter::from_fn(|| {
            rest.next_if(|record| keys.len() < WRITES_MAX && keys.insert(record.key.clone()))
        });
        let requests = together.map(|it| request(target, it, timeout_ms));
        let mut has_failed = false;
        for answer in target.kafka.session.send(requests) {
            match answer.await.map(|response| response.split_variation().0) {
                Ok(Response::Written { stamp, .. }) => first = first.or(Some(stamp.0)),
                _ => has_failed = true,
            }
        }
        if has_failed {
            return Err(unknown());
        }
    }
    first.ok_or_else(unknown)
}

fn request(target: &Target<'_>, record: &Record, timeout_ms: u32) -> (Header, Request) {
    let Record { request, key, action, attributes, payload } = record.clone();
    let write = Request::Write {
        keyspace: Text(target.keyspace.settings.name.0.clone()),
        key: key.into(),
        action,
        attributes: WireAttributes(attributes),
        payload: payload.into(),
        level: Some(Level::Quorum),
        durability: None,
        condition: None,
    };
    // As a retry: this node or another may have written it before.
    (Header { request, attempt: 1, ..header(timeout_ms) }, write)
}
