//! [`Replica`]: what a node holds at the end, as read from its storage.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_core::Core;
use starling_storage::{Change, Error, Event, LogId, LogSlice, Storage, View};
use starling_wire::KeyspaceSettings;

/// The final state of a replica.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// All events in its tables, in internal order: partition, keyspace, key, newest first.
    pub events: Vec<Event>,
    /// All changes that its change log still has.
    pub changes: Vec<Change>,
    /// First sequence number in the change log, and one past the last.
    pub change_range: (u64, u64),
    /// What it serves of the agreed logs of partitions.
    pub logs: BTreeMap<LogId, LogSlice>,
    /// The logs of which it has anything. Simulated runs only.
    pub held: BTreeSet<LogId>,
    /// The events that it still offers for a cut. Simulated runs with topics only.
    pub waiting: BTreeMap<LogId, Vec<Stamp>>,
    /// The epoch that it has installed. Simulated runs only.
    pub epoch: Option<u64>,
    /// Why some events or changes could not be read; the others are here.
    pub unreadable: Option<String>,
    /// Names of the keyspaces that the node knows.
    pub keyspaces: BTreeSet<String>,
    /// Their settings. Simulated runs only.
    pub settings: Vec<KeyspaceSettings>,
    /// Number of hints that it still holds, by destination.
    pub hints: BTreeMap<NodeId, u64>,
}

/// What a node serves of a log, in as many pages as it takes.
fn whole_log(view: &View, log: LogId) -> Result<LogSlice, Error> {
    let mut whole = view.log(log, 0, usize::MAX, usize::MAX)?;
    while let Some(last) = whole.events.last()
        && let next = last.offset + u64::from(last.change.event.span())
        && next < whole.end.next
    {
        let page = view.log(log, next, usize::MAX, usize::MAX)?;
        if page.events.is_empty() {
            break;
        }
        whole.events.extend(page.events);
    }
    Ok(whole)
}

impl Replica {
    /// Reads everything from a node's storage, except for the names of the keyspaces.
    pub fn of(storage: &Storage, partitions: u32) -> Self {
        let view = storage.view();
        let mut replica = Self { change_range: view.change_range(), ..Self::default() };
        for partition in 0..partitions {
            match view.partition_events(partition, None, usize::MAX, usize::MAX) {
                Ok(page) => replica.events.extend(page.events),
                Err(error) => replica.unreadable = Some(error.to_string()),
            }
        }
        match view.changes(replica.change_range.0, usize::MAX, usize::MAX) {
            Ok(changes) => replica.changes = changes,
            Err(error) => replica.unreadable = Some(error.to_string()),
        }
        let events = replica.changes.iter().map(|change| &change.event).chain(&replica.events);
        let logs: BTreeSet<LogId> = events.map(Event::log).collect();
        replica.read_logs(&view, logs);
        let hints = storage.hint_targets().into_iter();
        replica.hints = hints.map(|(target, count, _)| (target, count)).collect();
        replica
    }

    /// Reads these logs too, unless it has them.
    pub fn read_logs(&mut self, view: &View, logs: impl IntoIterator<Item = LogId>) {
        for log in logs {
            let Entry::Vacant(place) = self.logs.entry(log) else { continue };
            match whole_log(view, log) {
                Ok(slice) => _ = place.insert(slice),
                Err(error) => self.unreadable = Some(error.to_string()),
            }
        }
    }

    /// Reads everything from a running node.
    pub fn of_node(core: &Core, storage: &Storage, partitions: u32) -> Self {
        let known = core.keyspaces().iter().map(|it| it.settings.name.0.clone());
        let settings = core.keyspaces().iter().map(|it| it.settings.to_settings()).collect();
        let epoch = Some(core.cluster().epoch().number());
        let mut replica =
            Self { keyspaces: known.collect(), settings, epoch, ..Self::of(storage, partitions) };
        match storage.log_sizes() {
            Ok(sizes) => replica.held = sizes.into_keys().collect(),
            Err(error) => replica.unreadable = Some(error.to_string()),
        }
        // A kept log that has moved here may have nothing in the tree or the change log.
        replica.read_logs(&storage.view(), replica.held.clone());
        replica
    }
}
