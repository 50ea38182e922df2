//! Installs the keyspaces that were decided, stores them, and puts them into gossip.
//!
//! Invariants:
//!
//! - A later epoch is on disk before this node acts in it, behind the writes that it has admitted.
//! - A value of an earlier epoch, or of another cluster, changes nothing.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_gossip::Register;
use starling_storage::KeyspaceId;

use super::{Agreement, Task};
use crate::base::types::Output;
use crate::clock::instant::Instant;
use crate::keyspaces::{KEYSPACES, Keyspaces, stamped};
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::peer::PeerMessage;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, RequestPurpose};
use crate::topology::membership::gossip_now;

/// Who waits for the keyspaces to be on this node's disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Nobody,
    Peer {
        from: NodeId,
        op: u64,
    },
    /// An operation of this node.
    Proposal(u64),
}

/// A value, and the ballot that decided it.
#[derive(Clone, Debug)]
pub(super) struct Decided {
    stamp: Stamp,
    keyspaces: Keyspaces,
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
    /// What it stores, if that is of a later epoch.
    next: Option<Box<Decided>>,
    /// The revision of the kernel's keyspaces when it began to store them.
    revision: u64,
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
        if self.may_take(kernel, from, stamp, value) && kernel.serve(from) {
            self.take_over(kernel, stamp, value);
            self.keep_keyspaces(kernel, Waiter::Peer { from, op });
        }
    }

    /// A peer sends the decided keyspaces because this node is behind, or a recovery has made them.
    pub(crate) fn handle_value(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        stamp: Stamp,
        value: &[u8],
    ) {
        if self.may_take(kernel, from, stamp, value) && self.take_over(kernel, stamp, value) {
            self.keep_keyspaces(kernel, Waiter::Nobody);
        }
    }

    fn may_take(&mut self, kernel: &mut Kernel, from: NodeId, stamp: Stamp, value: &[u8]) -> bool {
        let Some(told) = self.last_value.decode(value) else {
            kernel.counters.malformed += 1;
            return false;
        };
        if from != kernel.node() && !self.is_kin(kernel, &told) {
            let is_member = told.ring().is_some_and(|ring| ring.is_alive(kernel.node()));
            if is_member && kernel.cluster.ring().is_none() {
                kernel.outputs.push_back(Output::Foreign { peer: from });
            }
            return false;
        }
        // Gossip brings later what is refused now. The time may come only with a later epoch's voters.
        let is_in_time = stamp.time <= kernel.time.register_time_max(kernel.now);
        !kernel.cluster.ring().is_some_and(|ring| ring.is_dead(from))
            && (is_in_time || kernel.epoch() < told.epoch())
    }

    /// Whether a value of another node is of this cluster.
    fn is_kin(&self, kernel: &Kernel, told: &Keyspaces) -> bool {
        let own = self.next.as_ref().map_or(&kernel.keyspaces, |next| &next.keyspaces);
        match (own.ring(), told.ring()) {
            (_, None) => true,
            (Some(own), Some(told)) => own.is_kin(told),
            // A node that is alone founds its ring itself. One that is not admitted has no data.
            (None, Some(told)) => {
                let has_peers = kernel.cluster.peers().next().is_some();
                !kernel.disks.is_admitted()
                    || (has_peers && told.comes_from(kernel.cluster.epoch()))
            }
        }
    }

    /// Puts the decided keyspaces into gossip and installs them; the caller stores them. Returns
    /// whether they are news.
    pub(super) fn take_over(&mut self, kernel: &mut Kernel, stamp: Stamp, value: &[u8]) -> bool {
        let Some(keyspaces) = self.last_value.decode(value) else { return false };
        bound_registers(kernel);
        let register = Register { name: KEYSPACES.to_owned(), stamp, value: value.to_vec() };
        // Refused if there is a newer value, which is installed as well.
        let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
        self.install(kernel, Decided { stamp, keyspaces })
    }

    /// Gossip brought a new value of a register. One that is already installed is being stored.
    pub(crate) fn adopt_register(&mut self, kernel: &mut Kernel, name: &str) {
        let Some(register) = kernel.membership.gossip.register(name).filter(|_| name == KEYSPACES)
        else {
            return;
        };
        let Some(told) = self.last_value.decode(&register.value) else { return };
        let stamp = register.stamp;
        if !self.is_kin(kernel, &told) {
            // It would keep gossip from spreading this cluster's values.
            if kernel.cluster.ring().is_some() {
                outbid(kernel, stamp);
            }
        } else if self.install(kernel, Decided { stamp, keyspaces: told }) {
            self.keep_keyspaces(kernel, Waiter::Nobody);
        }
    }

    /// Installs a value, or notes it as the next one; returns whether it is news.
    fn install(&mut self, kernel: &mut Kernel, told: Decided) -> bool {
        if told.keyspaces.epoch() <= kernel.epoch() {
            return self.adopt(kernel, &told);
        }
        let Some(next) = &mut self.next else {
            self.next = Some(told);
            return true;
        };
        let before = next.keyspaces.clone();
        if before.epoch() <= told.keyspaces.epoch() {
            next.keyspaces.merge(&told.keyspaces);
            next.stamp = next.stamp.max(told.stamp);
        }
        next.keyspaces != before
    }

    /// Merges a value into the keyspaces that this node uses; returns whether it is news.
    fn adopt(&mut self, kernel: &mut Kernel, Decided { stamp, keyspaces: told }: &Decided) -> bool {
        let mut next = kernel.keyspaces.clone();
        if next.epoch() <= told.epoch() {
            next.merge(told);
        }
        let is_news = next != kernel.keyspaces || kernel.keyspaces_stamp < *stamp;
        // Gossip must spread the result: of two histories that were merged after a majority had lost
        // its disks, or of a later epoch, whose ballot need not be the greater one.
        let is_outbid = kernel.epoch() < told.epoch() && *stamp <= kernel.keyspaces_stamp;
        let is_joined = is_news && (next != *told || is_outbid);
        kernel.keyspaces_stamp = kernel.keyspaces_stamp.max(*stamp);
        kernel.keyspaces_revision += u64::from(is_news);
        let before = std::mem::replace(&mut kernel.keyspaces, next);
        if kernel.epoch() == kernel.keyspaces.epoch() {
            kernel.cluster.follow(&kernel.keyspaces);
        }
        let is_gone = |id: KeyspaceId| kernel.keyspaces.get_live(id).is_none();
        self.dropped.extend(before.iter().filter(|it| is_gone(it.id)).cloned());
        let is_purged = |id: &KeyspaceId| kernel.keyspaces.get_id(*id).is_none();
        self.purged.extend(before.stored().map(|it| it.id).filter(is_purged));
        if is_joined {
            outbid(kernel, *stamp);
        }
        is_news
    }

    /// Whether [`Self::begin_epoch`] has anything to do.
    pub(crate) fn has_stored(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Installs the later epochs that are on disk. Returns whether the kernel is in another one now,
    /// which all subsystems must follow before any of them is driven.
    pub(crate) fn begin_epoch(&mut self, kernel: &mut Kernel) -> bool {
        let before = kernel.epoch();
        for (stored, waiter) in std::mem::take(&mut self.stored) {
            let own = kernel.node();
            if let Some(ring) = stored.keyspaces.ring().filter(|ring| !ring.is_alive(own)) {
                if kernel.transition.note_removed() {
                    kernel.outputs.push_back(Output::Removed { is_dead: ring.is_dead(own) });
                }
                self.tell_waiter(kernel, waiter, true);
                continue;
            }
            self.adopt(kernel, &stored);
            if kernel.epoch() < kernel.keyspaces.epoch() {
                kernel.handle_members();
                self.voter.handle_epoch(kernel.epoch());
            }
            // Storage has yet to learn of the keyspaces that came with it.
            self.keep_keyspaces(kernel, waiter);
        }
        if let Some(next) = self.next.take_if(|next| next.keyspaces.epoch() <= kernel.epoch()) {
            self.adopt(kernel, &next);
        }
        before != kernel.epoch()
    }

    /// Stores the keyspaces, and tells storage which ones to keep events of.
    pub(super) fn keep_keyspaces(&mut self, kernel: &Kernel, waiter: Waiter) {
        let kept = Kept::Not { from: kernel.now.mono };
        self.operations.launch(Task::Keep(Keep { waiter, kept, next: None, revision: 0 }));
    }

    /// Tells the waiter that the keyspaces are on disk; if they are not, it times out.
    fn tell_waiter(&mut self, kernel: &mut Kernel, waiter: Waiter, is_kept: bool) {
        match waiter {
            Waiter::Peer { from, op } => {
                kernel.served(from);
                if is_kept {
                    kernel.send(from, PeerMessage::KeyspacesKept { op });
                }
            }
            Waiter::Proposal(id) if is_kept => {
                let own = kernel.node();
                if let Some(Task::Proposal(work)) = self.operations.tell(id) {
                    work.proposal.handle_told(own);
                }
            }
            Waiter::Proposal(_) | Waiter::Nobody => {}
        }
    }

    pub(super) fn drive_keep(
        &mut self,
        context: &mut OperationContext<'_>,
        keep: &mut Keep,
    ) -> Next {
        let OperationContext { kernel, id, .. } = context;
        match keep.kept {
            Kept::Not { from } if from <= kernel.now.mono => {
                keep.kept = Kept::Asked { open: 2, failed: false };
                let retentions = StorageRequest::Keyspaces(kernel.keyspaces.retentions(
                    kernel.cluster.epoch().partitions().count(),
                    kernel.limits.topic_history_ms,
                ));
                keep.next = self.next.clone().map(Box::new);
                keep.revision = kernel.keyspaces_revision;
                let (stamp, keyspaces) = match &keep.next {
                    Some(next) => (next.stamp, &next.keyspaces),
                    None => (kernel.keyspaces_stamp, &kernel.keyspaces),
                };
                let value = stamped(stamp, &self.last_value.encode(keyspaces));
                context.ask_storage(RequestPurpose::Local, retentions);
                context.ask_storage(
                    RequestPurpose::Local,
                    StorageRequest::Meta { name: KEYSPACES.to_owned(), value },
                );
                Next::Wait(None)
            }
            Kept::Not { from } => {
                // Nobody waits for the retry, and one is enough.
                self.tell_waiter(
                    kernel,
                    std::mem::replace(&mut keep.waiter, Waiter::Nobody),
                    false,
                );
                kernel.transition.set_outdated(self.next.is_some());
                let is_first = *self.keeping.get_or_insert(*id) == *id;
                Next::new(!is_first, Some(from))
            }
            Kept::Asked { .. } => Next::Wait(None),
            Kept::Done | Kept::Poisoned => {
                let is_kept = matches!(keep.kept, Kept::Done);
                if is_kept && keep.next.is_none() {
                    self.kept_revision = self.kept_revision.max(Some(keep.revision));
                }
                match keep.next.take() {
                    Some(next) if is_kept => self.stored.push((*next, keep.waiter)),
                    _ => self.tell_waiter(kernel, keep.waiter, is_kept),
                }
                kernel.transition.set_outdated(!is_kept && self.next.is_some());
                if self.keeping == Some(*id) {
                    self.keeping = None;
                }
                Next::Done
            }
        }
    }
}

/// Puts the keyspaces that this node uses into gossip, in place of any value up to `stamp`.
fn outbid(kernel: &mut Kernel, stamp: Stamp) {
    let Stamp { time, node } = kernel.keyspaces_stamp.max(stamp);
    kernel.keyspaces_stamp = Stamp::new(time.successor(), node);
    publish(kernel);
}

/// Puts the keyspaces that this node uses into gossip.
pub(super) fn publish(kernel: &mut Kernel) {
    let (stamp, value) = (kernel.keyspaces_stamp, kernel.keyspaces.encode());
    let register = Register { name: KEYSPACES.to_owned(), stamp, value };
    let _ = kernel.membership.gossip.set_register(gossip_now(kernel.now.mono), &register);
}

/// Gossip refuses registers that are ahead of the cluster time by more than the skew bound.
/// Call this before gossip gets any.
pub(crate) fn bound_registers(kernel: &mut Kernel) {
    let latest = kernel.time.register_time_max(kernel.now);
    kernel.membership.gossip.set_register_time_max(latest);
}
