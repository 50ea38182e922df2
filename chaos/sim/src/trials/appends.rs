//! A trial in which a replica has only a part of an append.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_core::peer::PeerMessage;
use starling_storage::Action;
use starling_wire::{Expectation, Level};

use crate::Script;
use crate::history::{Ask, History, Reply};

/// A replica misses the cut of an append. Read repair brings it the first event, or the last one,
/// and then it is read alone.
pub(super) fn torn_append(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let homes = script.homes("k");
    let (proposer, behind) = (homes[0], homes[1 + usize::from(seed.is_multiple_of(3))]);
    script.stall(move |from, to, message| {
        let is_copy = to == behind && matches!(message, Some(PeerMessage::Write { .. }));
        is_copy || [from, to].contains(&behind) && matches!(message, Some(PeerMessage::Logs { .. }))
    });
    let key = || Bytes::from_static(b"k");
    let events = ["a", "b", "c"].map(|payload| (Action::Put, payload.into())).to_vec();
    let append = Ask::Append { key: key(), expected: Expectation::Absent, events };
    let at = match script.call(proposer, append) {
        Reply::Appended { stamp, .. } if seed.is_multiple_of(2) => Some(stamp),
        _ => None,
    };
    script.call(behind, Ask::Get { key: key(), at, level: Some(Level::Quorum) });
    let level = Some(Level::One);
    script.call(behind, Ask::Get { key: key(), at: None, level });
    script.call(behind, Ask::Scan { prefix: key(), after: None, limit: 9, level });
    script.call(behind, Ask::Versions { key: key(), from: Stamp::ZERO, limit: 1, level });
    script.finish()
}
