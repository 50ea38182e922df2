//! What is different in directories of data format 1. See FORMAT.md, "Data format 1".
//!
//! Its tables, manifest and logs are valid today, so only the identity and the state have readers
//! here. Nothing writes this format.

use starling_clock::NodeId;

use crate::state::{self, State};
use crate::{Disk, Error, identity, small_file};

/// The layout of a directory's files. Their version numbers are the same in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// That of data format 1, which only [`super::export`] reads.
    Format1,
    /// The one that this release writes.
    Current,
}

/// The layout that the identity and the state show; `None` if both are unreadable. If they differ
/// it is [`Layout::Format1`]: the repair of a later release may have replaced one of them.
pub fn layout(disk: &dyn Disk) -> Option<Layout> {
    let state = small_file::read(disk, "state", state::MAGIC).ok().flatten();
    let logs = state.and_then(|state| State::decode_without_logs(&state).ok());
    let has_logs = logs.map(|(_, logs)| !logs.is_empty());
    if has_logs == Some(false) || owner(disk).is_some() {
        return Some(Layout::Format1);
    }
    let is_current = has_logs.is_some() || matches!(identity::read(disk), Ok(Some(_)));
    is_current.then_some(Layout::Current)
}

/// The node and the cluster's name, if the identity has this format.
pub(super) fn owner(disk: &dyn Disk) -> Option<(NodeId, String)> {
    let contents = small_file::read(disk, "identity", identity::MAGIC).ok()??;
    let (node, cluster) = contents.split_first_chunk()?;
    // Later formats have a random id and a time here, which are no text.
    let cluster = str::from_utf8(cluster).ok().filter(|name| !name.contains(char::is_control))?;
    Some((NodeId(u64::from_le_bytes(*node)), cluster.to_owned()))
}

/// Reads the state; an empty one if there is no file.
///
/// # Errors
/// [`Error::Corrupt`], [`Error::NewerFormat`] or a failed read.
pub(super) fn read_state(disk: &dyn Disk) -> Result<State, Error> {
    let read = |path| {
        let decode = |contents| match State::decode_without_logs(&contents) {
            Ok((state, _)) => Ok(state),
            Err(_) => Err(Error::corrupt(path, 0, "contents of the state")),
        };
        small_file::read(disk, path, state::MAGIC)?.map(decode).transpose()
    };
    let mut state = read("state")?.unwrap_or_default();
    // The repair of data format 2 took the state for damaged and put it aside. The keyspaces in it
    // still exist, as this format could not drop any.
    if let Ok(Some(aside)) = read("state.damaged") {
        for (name, value) in aside.metas {
            state.metas.entry(name).or_insert(value);
        }
    }
    Ok(state)
}
