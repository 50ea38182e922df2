//! [`SavedLogs`]: the state of all logs in the state file. See FORMAT.md, "Logs of partitions".
//!
//! Invariants:
//!
//! - It is bounded: long lists are in runs, of which it has the numbers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::{DiskId, Stamp};
use starling_event::{DecodeError, LogId, Reader, varint};

use super::codec::{
    self, take_ballot, take_count, take_cut, take_flag, take_places, take_position, take_sequence,
    take_waiting,
};
use super::index::{Index, PlaceRun};
use super::pending::{Pending, WaitingRun};
use super::replica::{Following, Replica};
use super::votes::Votes;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedLogs {
    /// The closed stamp.
    pub(crate) closed: Stamp,
    /// The disk that the votes are of.
    pub(crate) disk: DiskId,
    pub(crate) logs: BTreeMap<LogId, SavedLog>,
}

/// The state of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedLog {
    pub(crate) replica: Replica,
    /// Its end is the position of the replica.
    pub(crate) index: Index,
}

impl SavedLogs {
    /// The first record of the log of runs that is still needed; `None` if none is.
    pub(super) fn first_run(&self) -> Option<u64> {
        self.logs.values().filter_map(SavedLog::first_run).min()
    }

    /// Appends the encoded state.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.closed.to_bytes());
        out.extend_from_slice(&self.disk.0.to_le_bytes());
        varint::put(self.logs.len() as u64, out);
        for (log, saved) in &self.logs {
            codec::put_log(*log, out);
            saved.encode(out);
        }
    }

    /// Decodes a state that fills `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader(bytes);
        let closed = from.stamp()?;
        let disk = DiskId(from.u64()?);
        let mut logs = BTreeMap::new();
        for _ in 0..from.varint()? {
            let log = from.log()?;
            if logs.last_key_value().is_some_and(|(last, _)| log <= *last) {
                return Err(DecodeError::Corrupt("order of logs"));
            }
            logs.insert(log, SavedLog::decode(from)?);
        }
        from.end(Self { closed, disk, logs })
    }
}

impl SavedLog {
    fn first_run(&self) -> Option<u64> {
        let places = self.index.runs.iter().map(|run| run.record);
        places.chain(self.replica.pending.stored.iter().map(|run| run.record)).min()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let Replica { position, votes, pending, following, settled } = &self.replica;
        codec::put_position(position, out);
        varint::put(votes.from, out);
        codec::put_ballot(votes.promised, out);
        out.push(u8::from(votes.accepted.is_some()));
        if let Some((ballot, cut)) = &votes.accepted {
            codec::put_ballot(*ballot, out);
            cut.encode(out);
        }
        out.push(match following {
            None => 0,
            Some(Following::Whole) => 1,
            Some(Following::Gap) => 2,
        });
        out.extend_from_slice(&settled.to_bytes());
        codec::put_waiting(&pending.held, out);
        codec::put_waiting(&pending.named, out);
        varint::put(pending.again.len() as u64, out);
        for stamp in &pending.again {
            out.extend_from_slice(&stamp.to_bytes());
        }
        varint::put(pending.stored.len() as u64, out);
        for run in &pending.stored {
            varint::put(run.record, out);
            varint::put(run.count, out);
            out.extend_from_slice(&run.least.to_bytes());
            out.extend_from_slice(&run.greatest.to_bytes());
            varint::put(run.first_change, out);
        }
        varint::put(self.index.runs.len() as u64, out);
        for run in &self.index.runs {
            for number in [run.first, run.record, run.greatest] {
                varint::put(number, out);
            }
        }
        codec::put_places(self.index.tail(), out);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let position = take_position(from)?;
        let (votes_from, promised) = (from.varint()?, take_ballot(from)?);
        let accepted =
            if take_flag(from)? { Some((take_ballot(from)?, take_cut(from)?)) } else { None };
        let following = match from.array()? {
            [0] => None,
            [1] => Some(Following::Whole),
            [2] => Some(Following::Gap),
            _ => return Err(DecodeError::Corrupt("flag")),
        };
        let settled = from.stamp()?;
        let (held, named) = (take_waiting(from)?, take_waiting(from)?);
        let mut again = BTreeSet::new();
        for _ in 0..take_count(from, Stamp::SIZE)? {
            again.insert(from.stamp()?);
        }
        let mut stored = Vec::new();
        for _ in 0..take_count(from, 2 * Stamp::SIZE)? {
            let (record, count) = (from.varint()?, from.varint()?);
            let (least, greatest) = (from.stamp()?, from.stamp()?);
            let first_change = take_sequence(from)?;
            stored.push(WaitingRun { record, count, least, greatest, first_change });
        }
        let mut runs = VecDeque::new();
        for _ in 0..take_count(from, 3)? {
            let (first, record) = (from.varint()?, from.varint()?);
            runs.push_back(PlaceRun { first, record, greatest: from.varint()? });
        }
        let tail = take_places(from)?;
        let mut index = Index::new(runs, tail, position);
        index.is_following = following.is_some();
        if !index.is_valid() {
            return Err(DecodeError::Corrupt("index of a log"));
        }
        let votes = Votes { from: votes_from, promised, accepted };
        let pending = Pending::new(held, stored, named, again);
        Ok(Self { replica: Replica { position, votes, pending, following, settled }, index })
    }
}
