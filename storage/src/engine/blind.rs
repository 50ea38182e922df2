//! Blind writes: writes that do not search the tables for their key.
//!
//! A write looks up its key's newest stamp for two reasons. First, a newer event would refuse the
//! write, but no table has one if the write is newer than everything in the tables. Second, the change
//! log reports that stamp, but its readers can look it up themselves while the key's history is kept.

use starling_clock::Stamp;

use super::Storage;
use crate::tree::{Address, TreeView};
use crate::{Error, Event, HistoryRetention, Mode, Previous, Role};

impl Storage {
    /// Enables blind writes until the next start. Releases before data format 6 cannot read the
    /// entries that such writes leave in the change log.
    pub fn allow_blind_writes(&mut self) {
        self.allows_blind_writes = true;
    }

    /// Whether this event may skip the search of the tables. It still needs one in the rare case that
    /// the memtables have only a late, old event of its key.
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
        // Without tables, the exact search costs nothing.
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
