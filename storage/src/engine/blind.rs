//! Blind writes: writes that do not search the tables for their key.
//!
//! A write needs its key's newest stamp for two purposes. A newer event refuses the write, but an
//! event that is newer than all tables cannot meet one there. And the change log tells the stamp to
//! its readers, who can look it up themselves as long as the tree keeps the key's history.

use starling_clock::Stamp;

use super::Storage;
use crate::tree::{Address, TreeView};
use crate::{Error, Event, HistoryRetention, Mode, Previous, Role};

impl Storage {
    /// Lets writes be blind; must be called after each start. Releases before data format 6 cannot
    /// read their changes.
    pub fn allow_blind_writes(&mut self) {
        self.allows_blind_writes = true;
    }

    /// Whether applying this event needs no search of the tables.
    pub fn is_blind(&self, event: &Event, mode: Mode) -> bool {
        let keeps_history = || {
            self.retentions.knows_keyspaces()
                && self.retentions.history(event.keyspace) == HistoryRetention::default()
        };
        self.allows_blind_writes
            && self.tree.tables_greatest() < event.stamp
            // A retry or a copy must find the other attempts of its request.
            && self.repetitions.is_first(event, mode)
            && event.role() == Role::Plain
            && (!self.config.keeps_previous_stamps || keeps_history())
    }

    /// What is known of the newest stamp of the event's key, which has this address. `in_commit` is
    /// the key's newest stamp among the earlier writes of the same commit.
    pub(super) fn previous(
        &self,
        view: &TreeView,
        (address, event): (Address<'_>, &Event),
        mode: Mode,
        in_commit: Option<Stamp>,
    ) -> Result<Previous, Error> {
        let bound = self.tree.tables_greatest();
        if Stamp::ZERO < bound && self.is_blind(event, mode) {
            match view.newest_in_memtables(address).max(in_commit) {
                None => return Ok(Previous::AtMost(bound)),
                Some(newest) if bound <= newest => return Ok(Previous::Known(newest)),
                // An old event has arrived late, and a table may have a newer one.
                Some(_) => {}
            }
        }
        Ok(view.newest_stamp_at(event.partition, address)?.max(in_commit).into())
    }
}
