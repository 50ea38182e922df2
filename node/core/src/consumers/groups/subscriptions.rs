//! What the members of a group of consumers are subscribed to. They say so as Kafka's consumers do,
//! also those of the client library.
//!
//! Source: Apache Kafka, `ConsumerProtocolSubscription`.

use std::collections::BTreeSet;

use bytes::Buf;

use super::members::Join;

/// What a group is for if its members consume keyspaces.
pub const CONSUMER: &str = "consumer";

/// Whether a member may be reading one of these keyspaces: it says so, or is not understood.
pub(super) fn may_read(member: &Join, keyspaces: &BTreeSet<&[u8]>) -> bool {
    let names_one = |mut metadata: &[u8]| {
        let _version = metadata.try_get_i16().ok()?;
        for _ in 0..metadata.try_get_u32().ok()? {
            let size = metadata.try_get_u16().ok()?;
            if keyspaces.contains(metadata.split_off(..usize::from(size))?) {
                return Some(true);
            }
        }
        Some(false)
    };
    member.kind.as_str() != CONSUMER
        || member.protocols.iter().any(|it| names_one(&it.metadata).unwrap_or(true))
}
