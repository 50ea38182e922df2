//! Installs the keyspaces that were decided, stores them, and puts them into gossip.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_gossip::Register;
use starling_storage::KeyspaceId;

use super::{Agreement, Task, meta, stamped};
use crate::asker::Asker;
use crate::flights::{Next, Purpose};
use crate::instant::Instant;
use crate::kernel::Kernel;
use crate::keyspaces::{KEYSPACES, Keyspaces};
use crate::membership::gossip_now;
use crate::peer::PeerMessage;
use crate::storage::{StorageAnswer, StorageFailure, StorageRequest};

/// Who waits for the keyspaces to be on this node's disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Nobody,
    Peer {
        from: NodeId,
        op: u64,
    },
    /// A flight of this node.
    Proposal(u64),
}

/// Progress of storing the keyspaces.
#[derive(Clone, Copy, Debug)]
enum Kept {
    /// Not requested yet, or to be retried at this time.
    Not {
        from: Instant,
    },
    /// This many requests are unanswered.
    Asked {
        open: u8,
        failed: bool,
    },
    Done,
    /// Storage refuses writes until the node is restarted. Other members have the keyspaces.
    Poisoned,
}

/// The known keyspaces, being stored.
#[derive(Debug)]
pub(crate) struct Keep {
    waiter: Waiter,
    kept: Kept,
}

impl Keep {
    /// Storage answered one of the requests; failures are retried later.
    pub(super) fn handle_kept(&mut self, now: Instant, retry_ms: u64, answer: &StorageAnswer) {
        let Kept::Asked { open, failed } = self.kept else { return };
        let failed = failed || !matches!(answer, StorageAnswer::Done);
        self.kept = match answer {
            StorageAnswer::Failed(StorageFailure::Poisoned) => Kept::Poisoned,
            _ if 1 < open => Kept::Asked { open: open - 1, failed },
            _ if failed => Kept::Not { from: now.plus_ms(retry_ms) },
            _ => Kept::Done,
        };
    }
}

impl Agreement {
    /// A peer sends the decided keyspaces, and waits until they are on this node's disk.
    pub(crate) fn handle_keyspaces(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        op: u64,
        stamp: Stamp,
        value: &Bytes,
    ) {
        if Keyspaces::decode(value).is_none() {
            kernel.counters.malformed += 1;
            return;
        }
        // Gossip brings later what is refused now.
        if kernel.time.register_time_max(kernel.now) < stamp.time || !kernel.serve(from) {
            return;
        }
        self.take_over(kernel, stamp, value);
        self.keep_keyspaces(kernel, Waiter::Peer { from, op });
    }

    /// Puts the decided keyspaces into gossip and installs them; the caller stores them.
    pub(super) fn take_over(&mut self, kernel: &mut Kernel, stamp: Stamp, value: &[u8]) {
        bound_registers(kernel);
        let register = Register { name: KEYSPACES.to_owned(), stamp, value: value.to_vec() };
        // Refused if there is a newer value, which is installed as well.
        let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
        self.install(kernel, stamp, value);
    }

    /// Gossip brought a new value of a register. One that is already installed is being stored.
    pub(crate) fn adopt_register(&mut self, kernel: &mut Kernel, name: &str) {
        let Some(register) = kernel.membership.gossip.register(name).cloned() else { return };
        if name == KEYSPACES && self.install(kernel, register.stamp, &register.value) {
            self.keep_keyspaces(kernel, Waiter::Nobody);
        }
    }

    /// Installs these keyspaces; returns whether they are news.
    fn install(&mut self, kernel: &mut Kernel, stamp: Stamp, value: &[u8]) -> bool {
        let Some(told) = Keyspaces::decode(value) else { return false };
        let mut next = kernel.keyspaces.clone();
        next.merge(&told);
        let is_news = next != kernel.keyspaces || kernel.keyspaces_stamp < stamp;
        // Two histories were merged after a majority had lost its disks: all members must hear of both.
        let is_joined = is_news && next != told;
        kernel.keyspaces_stamp = kernel.keyspaces_stamp.max(stamp);
        let before = std::mem::replace(&mut kernel.keyspaces, next);
        for keyspace in kernel.keyspaces.iter() {
            kernel.cluster.table(keyspace.settings.replication);
        }
        let is_gone = |id: KeyspaceId| kernel.keyspaces.get_id(id).is_none();
        self.dropped.extend(before.iter().filter(|it| is_gone(it.id)).cloned());
        if is_joined {
            let Stamp { time, node } = kernel.keyspaces_stamp;
            let stamp = Stamp::new(time.successor(), node);
            kernel.keyspaces_stamp = stamp;
            let value = kernel.keyspaces.encode();
            let register = Register { name: KEYSPACES.to_owned(), stamp, value };
            let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
        }
        is_news
    }

    /// Stores the keyspaces, and tells storage which ones to keep events of.
    pub(super) fn keep_keyspaces(&mut self, kernel: &Kernel, waiter: Waiter) {
        let kept = Kept::Not { from: kernel.now.mono };
        self.flights.launch(Task::Keep(Keep { waiter, kept }));
    }

    /// Tells the waiter that the keyspaces are on disk; if they are not, it times out.
    fn tell_waiter(&mut self, kernel: &mut Kernel, keep: &mut Keep, is_kept: bool) {
        match std::mem::replace(&mut keep.waiter, Waiter::Nobody) {
            Waiter::Peer { from, op } => {
                kernel.served(from);
                if is_kept {
                    kernel.send(from, PeerMessage::KeyspacesKept { op });
                }
            }
            Waiter::Proposal(id) if is_kept => {
                let own = kernel.node();
                if let Some(Task::Proposal(work)) = self.flights.tell(id) {
                    work.proposal.handle_told(own);
                }
            }
            Waiter::Proposal(_) | Waiter::Nobody => {}
        }
    }

    pub(super) fn drive_keep(&mut self, asker: &mut Asker<'_>, keep: &mut Keep) -> Next {
        let Asker { kernel, id, .. } = asker;
        match keep.kept {
            Kept::Not { from } if from <= kernel.now.mono => {
                keep.kept = Kept::Asked { open: 2, failed: false };
                let retentions = StorageRequest::Keyspaces(kernel.keyspaces.retentions());
                let value = stamped(kernel.keyspaces_stamp, &kernel.keyspaces.encode());
                asker.ask_storage(Purpose::Local, retentions);
                asker.ask_storage(Purpose::Local, meta(KEYSPACES, value));
                Next::Wait(None)
            }
            Kept::Not { from } => {
                // Nobody waits for the retry, and one is enough.
                self.tell_waiter(kernel, keep, false);
                let is_first = *self.keeping.get_or_insert(*id) == *id;
                Next::new(!is_first, Some(from))
            }
            Kept::Asked { .. } => Next::Wait(None),
            Kept::Done | Kept::Poisoned => {
                self.tell_waiter(kernel, keep, matches!(keep.kept, Kept::Done));
                if self.keeping == Some(*id) {
                    self.keeping = None;
                }
                Next::Done
            }
        }
    }
}

/// Gossip refuses registers that are ahead of the cluster time by more than the skew bound.
/// Call this before gossip gets any.
pub(crate) fn bound_registers(kernel: &mut Kernel) {
    let latest = kernel.time.register_time_max(kernel.now);
    kernel.membership.gossip.set_register_time_max(latest);
}
