//! Blind writes: writes that do not search the old tables for their key.
//!
//! A write looks up its key's newest stamp for two reasons. First, a newer event would refuse the
//! write, and an equal one would make it a duplicate. An *old* table, whose events are all older than
//! the write, has neither. Second, the change log reports that stamp, but its readers can look it up
//! themselves while the key's history is kept.
//!
//! For a fresh write, all tables are old. For a copy that a lagging replica gets, the large ones are.

use starling_clock::Stamp;

use super::Storage;
use crate::tree::{Address, TreeView};
use crate::{Error, Event, HistoryRetention, Previous, Role};

impl Storage {
    /// Enables blind writes until the next start. Releases before data format 6 cannot read the
    /// entries that such writes leave in the change log.
    pub fn allow_blind_writes(&mut self) {
        self.allows_blind_writes = true;
    }

    /// Returns the stamp from which this event's write must search: it can skip the tables whose stamps
    /// are all lower. It still searches those if it finds only a late, old event of its key elsewhere.
    pub fn searches_tables_from(&self, event: &Event) -> Stamp {
        let keeps_history = || {
            self.retentions.knows_keyspaces()
                && self.retentions.history(event.keyspace) == HistoryRetention::default()
        };
        let is_blind = self.allows_blind_writes
            && event.role() == Role::Plain
            && (!self.config.keeps_previous_stamps || keeps_history());
        if is_blind { event.stamp } else { Stamp::ZERO }
    }

    /// Whether the write of this event has to search any table.
    pub fn searches_tables(&self, event: &Event) -> bool {
        self.searches_tables_from(event) <= self.tree.tables_greatest()
    }

    /// What is known of the newest stamp of the event's key, which has this address. `in_commit` is
    /// the key's newest stamp among the earlier writes of the same commit.
    pub(super) fn previous(
        &self,
        view: &TreeView,
        (address, event): (Address<'_>, &Event),
        in_commit: Option<Stamp>,
    ) -> Result<Previous, Error> {
        let (partition, from) = (event.partition, self.searches_tables_from(event));
        if let Some(bound) = view.greatest_of_old_tables(from).filter(|old| *old > Stamp::ZERO) {
            match view.newest_without_old_tables(partition, address, from)?.max(in_commit) {
                Some(newest) if bound <= newest => return Ok(Previous::Known(newest)),
                // An old event has arrived late, and an old table may have a newer one.
                Some(_) => {}
                None => return Ok(Previous::AtMost(bound)),
            }
        }
        Ok(view.newest_stamp_at(partition, address)?.max(in_commit).into())
    }
}
