//! The messages that nodes exchange about locks: they ask a lock's holder to give way, or find out
//! whether the holder is gone.
//!
//! The *holder* is the attempt of a transaction that took the lock. It *gives way* by releasing the
//! lock for an older write. A lock that has been held for too long is *overdue*. To *resolve* a
//! lock is to commit or release it without its holder, according to the transaction's record, its
//! *status*.
//!
//! Invariant: a lock is resolved only if its holder has abandoned it, or if the holder's node is
//! unhealthy. Judging that wrongly is safe, because the resolver first makes sure that the lock
//! cannot commit. The holder then has to take its locks again.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::Lock;
use starling_wire::TRANSACTION_STEPS_MAX;

use super::status::StatusKey;
use super::{Recipient, Running, Subject, Transactions};
use crate::peer::{LockNotice, PeerMessage, WireLock};
use crate::requests::writes::Writes;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// After an attempt ends, its releases are assumed to be in flight for this many milliseconds plus
/// `RELEASE_ROUND_TRIPS` round trips. Until then its locks do not count as abandoned.
const RELEASE_MS: u64 = 100;
const RELEASE_ROUND_TRIPS: u64 = 6;

/// Overdue locks, grouped by their status and by their holder's node. The node is `None` if it
/// cannot be asked.
type Suspects = BTreeMap<(StatusKey, Option<NodeId>), Vec<Lock>>;

/// The key of the status that decides whether a lock commits. `None` if the lock's keyspace is
/// gone, or if a peer has sent a lock whose key does not belong to the lock's partition.
fn status_of(kernel: &Kernel, lock: &Lock) -> Option<StatusKey> {
    let keyspace = kernel.keyspaces.get_id(lock.log.keyspace)?;
    kernel.place(keyspace.id, &lock.key).filter(|partition| *partition == lock.log.partition)?;
    let restored = (lock.stamp < keyspace.created).then_some(keyspace.id);
    Some(StatusKey { transaction: lock.transaction, restored })
}

/// The node of a lock's holder, if that node can be asked and the holder may still be running
/// there.
fn node_to_ask(kernel: &Kernel, lock: &Lock, status: StatusKey) -> Option<NodeId> {
    // Never ask about a lock that was restored from a backup. Its holder works on the original
    // keyspace, or belongs to another cluster.
    let node = NodeId(lock.holder.filter(|_| status.restored.is_none())?.node);
    let is_well = || {
        kernel.cluster.is_member(node)
            && kernel.membership.is_reachable(node)
            && !kernel.is_degraded(node)
    };
    (node == kernel.node() || is_well()).then_some(node)
}

impl Transactions {
    /// Acts on the locks that this node has found in the way of an older write, or overdue.
    /// Notifies their holders, and resolves the overdue locks whose holders cannot be asked.
    pub(super) fn follow_up_locks(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        for lock in std::mem::take(&mut writes.contested) {
            let node =
                status_of(kernel, &lock).and_then(|status| node_to_ask(kernel, &lock, status));
            if let Some((node, lock)) = node.zip(WireLock::of(&lock)) {
                self.notify(kernel, writes, node, LockNotice::GiveWay(lock));
            }
        }
        let mut suspects = Suspects::new();
        for lock in std::mem::take(&mut writes.overdue) {
            let Some(status) = status_of(kernel, &lock) else { continue };
            let locks = suspects.entry((status, node_to_ask(kernel, &lock, status))).or_default();
            if locks.len() < TRANSACTION_STEPS_MAX && !locks.contains(&lock) {
                locks.push(lock);
            }
        }
        for ((status, node), locks) in suspects {
            match node {
                Some(node) => {
                    let locks = locks.iter().filter_map(WireLock::of).collect();
                    self.notify(kernel, writes, node, LockNotice::Overdue(locks));
                }
                None => self.resolve(status, locks),
            }
        }
    }

    /// Sends a transaction's start time to the nodes that may get its next attempt, so that the
    /// transaction keeps its priority for locks.
    ///
    /// Those nodes are the replicas of the transaction's first key, because client libraries send
    /// it there.
    pub(super) fn announce_age(&mut self, id: u64, kernel: &mut Kernel) {
        let Some(attempt) = self.tasks.get(&id).and_then(|task| task.attempt()) else { return };
        let status = attempt.plan.status;
        let began_ms = attempt.holder.began_ms;
        self.ages.keep(status, began_ms);
        let first = attempt.plan.steps().find(|(.., place)| *place == 0);
        let Some(homes) = first.and_then(|(log, ..)| kernel.homes_of(log)) else { return };
        for node in homes.iter() {
            if node != kernel.node() && kernel.membership.is_reachable(node) {
                kernel.send(node, PeerMessage::Locks(LockNotice::KeepPlace { status, began_ms }));
            }
        }
    }

    fn notify(&mut self, kernel: &mut Kernel, writes: &mut Writes, to: NodeId, notice: LockNotice) {
        if to == kernel.node() {
            self.handle_notice(kernel, writes, to, notice);
        } else {
            kernel.send(to, PeerMessage::Locks(notice));
        }
    }

    /// Handles a message about locks from a member of the cluster, which may be this node itself.
    pub(crate) fn handle_notice(
        &mut self,
        kernel: &mut Kernel,
        writes: &mut Writes,
        from: NodeId,
        notice: LockNotice,
    ) {
        match notice {
            LockNotice::GiveWay(lock) => self.give_way(&lock.into(), kernel, writes),
            LockNotice::Overdue(locks) => {
                let locks = locks.0.into_iter().take(TRANSACTION_STEPS_MAX);
                let abandoned: Vec<_> = locks
                    .filter(|lock| !self.will_end_lock(&lock.clone().into(), kernel, writes))
                    .collect();
                if !abandoned.is_empty() {
                    self.notify(kernel, writes, from, LockNotice::Abandoned(abandoned.into()));
                }
            }
            LockNotice::Abandoned(locks) => {
                let mut locks: Vec<Lock> = locks.0.into_iter().map(Lock::from).collect();
                let Some(status) = locks.first().and_then(|lock| status_of(kernel, lock)) else {
                    return;
                };
                locks.retain(|lock| status_of(kernel, lock) == Some(status));
                locks.truncate(TRANSACTION_STEPS_MAX);
                self.resolve(status, locks);
            }
            LockNotice::KeepPlace { status, began_ms } => self.ages.keep(status, began_ms),
        }
    }

    fn give_way(&mut self, lock: &Lock, kernel: &Kernel, writes: &mut Writes) {
        let Some(id) = lock.holder.map(|holder| holder.task) else { return };
        let Some(Running { task, subject: Subject::Attempt(attempt), .. }) =
            self.tasks.get_mut(&id)
        else {
            return;
        };
        let given_way = task.with_replies(|replies| {
            let (place, release, lock_again) =
                attempt.locker().give_way(lock, attempt, replies, kernel)?;
            replies[place] = None;
            Some((place, release, lock_again))
        });
        if let Some((place, release, lock_again)) = given_way {
            self.make(release, Recipient::Nobody, kernel, writes);
            self.make(lock_again, Recipient::Task(id, place), kernel, writes);
        }
    }

    /// Records that a task which may have taken locks has ended, so that its locks do not count as
    /// abandoned while their releases are in flight.
    pub(super) fn note_ended(&mut self, id: u64, kernel: &Kernel) {
        let now = kernel.now.mono;
        while self.just_ended.pop_front_if(|(until, _)| *until <= now).is_some() {}
        let release_ms = RELEASE_MS + RELEASE_ROUND_TRIPS * kernel.round_trip.ms();
        self.just_ended.push_back((now.plus_ms(release_ms), id));
    }

    /// Whether an attempt at this node is still going to commit or release the lock. If not, the
    /// lock is abandoned.
    fn will_end_lock(&mut self, lock: &Lock, kernel: &Kernel, writes: &mut Writes) -> bool {
        // If this node is cut off from the cluster, report the lock as abandoned. Otherwise the
        // lock would stay until its attempt times out.
        let Some(holder) = lock.holder.filter(|_| !kernel.is_cut_off) else { return false };
        let Some(running) = self.tasks.get_mut(&holder.task) else {
            let now = kernel.now.mono;
            return self.just_ended.iter().any(|&(until, id)| id == holder.task && now < until);
        };
        let Running { task, subject: Subject::Attempt(attempt), .. } = running else {
            return false;
        };
        let is_own =
            task.with_replies(|replies| attempt.locker().holds_or_releases(lock, attempt, replies));
        let release = attempt.locker().release_again(lock, attempt);
        if let Some(release) = release {
            self.make(release, Recipient::Nobody, kernel, writes);
        }
        is_own
    }
}
