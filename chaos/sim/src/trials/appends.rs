//! Trials in which a replica has only a part of an append.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_core::peer::PeerMessage;
use starling_storage::Action;
use starling_wire::{Expectation, KeyspaceSettings, Layout, Level};

use crate::Script;
use crate::accounts::SEPARATOR;
use crate::history::{Command, History, Posting, Reply};
use crate::topics::{get, range};

/// Lets a node hear nothing of cuts and of others' writes. It still repairs itself when it reads.
pub(super) fn keep_from_log(script: &mut Script, behind: u64) {
    script.stall(move |from, to, message| {
        let is_copy = to == behind && matches!(message, Some(PeerMessage::Write { .. }));
        is_copy || [from, to].contains(&behind) && matches!(message, Some(PeerMessage::Logs { .. }))
    });
}

/// A replica misses the cut of an append. Read repair brings it the first event, or the last one,
/// and then it is read alone.
pub(super) fn torn_append(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let homes = script.homes("k");
    let (proposer, behind) = (homes[0], homes[1 + usize::from(seed.is_multiple_of(3))]);
    keep_from_log(&mut script, behind);
    let key = || Bytes::from_static(b"k");
    let events = ["a", "b", "c"].map(|payload| (Action::Put, payload.into())).to_vec();
    let append = Command::Append { key: key(), expected: Expectation::Absent, events };
    let at = match script.call(proposer, append) {
        Reply::Appended { stamp, .. } if seed.is_multiple_of(2) => Some(stamp),
        _ => None,
    };
    script.call(behind, Command::Get { key: key(), at, level: Some(Level::Quorum) });
    let level = Some(Level::One);
    script.call(behind, Command::Get { key: key(), at: None, level });
    script.call(behind, Command::Scan { prefix: key(), after: None, limit: 9, level });
    script.call(behind, Command::Versions { key: key(), from: Stamp::ZERO, limit: 1, level });
    script.finish()
}

/// A replica misses the cut of a transfer. Read repair brings it one of the keys, and then it is
/// scanned alone.
pub(super) fn torn_transfer(seed: u64) -> History {
    const NAME: &str = "accounts";
    let mut script = Script::recorded(seed, 3);
    let settings =
        KeyspaceSettings { replication: 3, partitions: 1, ..KeyspaceSettings::default() };
    script.create(NAME, (settings, Layout { separator: Some(SEPARATOR), topic: None }), 1);
    let homes = script.homes_of(NAME, 0);
    keep_from_log(&mut script, homes[1]);
    let posting = |(key, balance): (&'static str, &'static str)| Posting {
        key: key.into(),
        expected: Expectation::Absent,
        balance: Some(balance.into()),
    };
    let postings = [("b#0", "-5"), ("b#1", "5")].map(posting);
    let repaired = postings[usize::from(seed.is_multiple_of(2))].key.clone();
    script.transfer(homes[0], postings.to_vec());
    script.ask_as_operator(homes[1], get(NAME, repaired));
    for descending in [false, true] {
        script.read_accounts(homes[1], range(NAME, "b#".into(), descending, 9, Level::One));
    }
    script.finish()
}
