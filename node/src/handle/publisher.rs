//! [`Publisher`]: hands the core's [`Snapshot`] and its time to the other threads.
//!
//! A snapshot is the only place where listeners learn of members. When the ring changes, the publisher
//! sees another digest, which covers the number of the epoch, and publishes the new members.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_core::{Core, Health, Snapshot};
use tokio::sync::watch;

use super::PublishedTime;

/// What tells in constant time that a snapshot may be outdated, except for who is reachable.
#[derive(Debug, PartialEq, Eq)]
struct Revision {
    ring: u64,
    disks: u64,
    keyspaces: Stamp,
    is_cut_off: bool,
    is_serving: bool,
    format: u32,
    has_learned_keyspaces: bool,
    is_complete: bool,
}

impl Revision {
    fn of(core: &Core) -> Self {
        Self {
            ring: core.cluster().digest(),
            disks: core.disks().table().revision(),
            keyspaces: core.keyspaces_stamp(),
            is_cut_off: core.health().is_cut_off(),
            is_serving: core.is_serving(),
            format: core.formats().cluster,
            has_learned_keyspaces: core.has_learned_keyspaces(),
            is_complete: core.disks().is_complete(),
        }
    }
}

/// The driver's end of the snapshots.
#[derive(Debug)]
pub(crate) struct Publisher {
    snapshots: watch::Sender<Arc<Snapshot>>,
    revision: Revision,
    time: PublishedTime,
    is_frozen: bool,
}

impl Publisher {
    pub(crate) fn new(core: &Core) -> Self {
        let snapshots = watch::Sender::new(Arc::new(Snapshot::of(core)));
        Self {
            snapshots,
            revision: Revision::of(core),
            time: PublishedTime::default(),
            is_frozen: false,
        }
    }

    /// Publishes nothing more.
    pub(crate) fn freeze(&mut self) {
        self.is_frozen = true;
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.subscribe()
    }

    pub(crate) fn time(&self) -> PublishedTime {
        self.time.clone()
    }

    /// Publishes the time, and a snapshot if something has changed. This runs after every batch of
    /// inputs, so all members are compared only if the inputs were `about_members`, or the
    /// [`Revision`] is new.
    pub(crate) fn update(&mut self, core: &Core, about_members: bool) {
        if let Some((time_ms, at)) = core.time_reading() {
            self.time.publish(time_ms, at);
        }
        let revision = Revision::of(core);
        if self.is_frozen || (!about_members && revision == self.revision) {
            return;
        }
        self.revision = revision;
        let is_current = self.snapshots.borrow().is_current(core);
        if !is_current {
            self.snapshots.send_replace(Arc::new(Snapshot::of(core)));
        }
    }
}
