//! [`Operator`]: changes the ring through the client library, one order after another, and watches
//! it.
//!
//! Invariants:
//!
//! - What the ring is, is taken from the nodes, never from the orders: one that timed out may still
//!   happen.
//! - A target is recorded before the next one is set: checkers must know who was a learner.
//! - An order that the cluster needs in order to heal is repeated until it succeeds. Others are
//!   given up after a while, or when they are refused.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use starling_client::{Client, ClientError, ErrorKind, RingPhase, RingRole, RingStatus};
use starling_clock::NodeId;

use super::recorder::Recorder;
use super::rings;
use super::time::micros;

/// Pause between two looks at the ring, and between two attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// How long an order is repeated: longer than faults last, and than gossip takes to declare a death
/// that no other node confirms.
const PERSISTENCE: Duration = Duration::from_secs(30);
/// An older status of the ring is not acted on.
const STATUS_AGE_MAX: Duration = Duration::from_secs(10);

/// A command about the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Add(NodeId),
    Remove(NodeId),
    RemoveDead(NodeId),
    Replace { old: NodeId, new: NodeId, is_dead: bool },
    Replication(String, u8),
    Weight(NodeId, u32),
    Cancel,
    Throttle(Option<u64>),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Operator {
    recorder: Rc<Recorder>,
    /// The first one is being carried out.
    orders: RefCell<VecDeque<Order>>,
    /// When the last order ended.
    idle_from_us: Cell<u64>,
    /// The epoch of the last target that was set.
    targeted: Cell<u64>,
    /// The latest status, and when it was asked for.
    status: RefCell<Option<(u64, RingStatus)>>,
    /// The latest epoch whose replicas were recorded while all nodes agreed on it.
    recorded: Cell<u64>,
    /// Since when the cluster is known to be past the last epoch of the history.
    passed_us: Cell<Option<u64>>,
    /// Nodes that were told to leave, whatever became of that.
    dismissed: RefCell<BTreeSet<NodeId>>,
    /// The seats that nodes were told to take from others.
    seats: RefCell<BTreeMap<NodeId, NodeId>>,
}

impl Operator {
    pub(super) fn new(recorder: Rc<Recorder>) -> Self {
        Self {
            recorder,
            orders: RefCell::default(),
            idle_from_us: Cell::new(0),
            targeted: Cell::new(0),
            status: RefCell::default(),
            recorded: Cell::new(0),
            passed_us: Cell::new(None),
            dismissed: RefCell::default(),
            seats: RefCell::default(),
        }
    }

    /// Queues orders.
    pub(super) fn give(&self, orders: impl IntoIterator<Item = Order>) {
        for order in orders {
            if let Order::Remove(node) | Order::Replace { old: node, .. } = order {
                self.dismissed.borrow_mut().insert(node);
            }
            let mut seats = self.seats.borrow_mut();
            match order {
                Order::Add(node) => _ = seats.remove(&node),
                Order::Replace { old, new, .. } => {
                    let seat = seats.get(&old).copied().unwrap_or(old);
                    seats.insert(new, seat);
                }
                _ => {}
            }
            self.orders.borrow_mut().push_back(order);
        }
    }

    /// Whether the node has a reason to end.
    pub(super) fn has_dismissed(&self, node: NodeId) -> bool {
        self.dismissed.borrow().contains(&node)
    }

    /// The ring after all orders; `None` if that is not known.
    pub(super) fn current_status(&self) -> Option<RingStatus> {
        let (asked_us, status) = self.status.borrow().clone()?;
        let is_fresh = self.recorder.clock.now_us() < asked_us + micros(STATUS_AGE_MAX);
        let is_after = self.orders.borrow().is_empty() && self.idle_from_us.get() <= asked_us;
        (is_fresh && is_after).then_some(status)
    }

    /// The ring, if nothing is left to do and the history has its replicas.
    pub(super) fn settled_status(&self) -> Option<RingStatus> {
        let is_placed = |role| matches!(role, RingRole::Storing | RingRole::Spare);
        self.current_status().filter(|status| {
            status.is_settled
                && self.has_confirmed(status.epoch)
                && status.members.iter().all(|member| is_placed(member.role))
        })
    }

    /// Whether the history has the replicas that all nodes told for this epoch.
    pub(super) fn has_confirmed(&self, epoch: u64) -> bool {
        self.recorded.get() == epoch
    }

    /// What the change waits for, for people.
    pub(super) fn waits_for(&self) -> String {
        match (self.orders.borrow().front(), &*self.status.borrow()) {
            (Some(order), _) => format!("`{order}` has not succeeded"),
            (None, Some((_, status))) => format!("{status:?}"),
            (None, None) => "no node tells the ring".to_owned(),
        }
    }

    /// Records the epochs of the ring until aborted.
    pub(super) async fn watch(self: Rc<Self>, client: Client) {
        loop {
            let asked_us = self.recorder.clock.now_us();
            if let Ok(status) = client.ring().status().await {
                self.take(&client, asked_us, status).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn take(&self, client: &Client, asked_us: u64, status: RingStatus) {
        let known = self.status.borrow().as_ref().map_or(0, |(_, known)| known.epoch);
        if status.epoch < known {
            return;
        }
        if known < status.epoch {
            self.recorder.say(&rings::describe(&status));
            self.recorder.note_epoch(status.epoch);
        }
        let is_new = !self.recorder.history.borrow().rings.contains_key(&status.epoch);
        let seats = self.seats.borrow().clone();
        // Until all nodes have the epoch, the library may mix the answers of different ones.
        let is_due = is_new || status.is_settled && !self.has_confirmed(status.epoch);
        let seen_us = self.passed_us.get().unwrap_or(self.recorder.clock.now_us());
        let is_recorded = is_due && rings::record(client, &self.recorder, &status, &seats).await;
        if is_new {
            // An epoch may end before its replicas are known. The next one that is recorded stands for it.
            self.passed_us.set((!is_recorded).then_some(seen_us));
            if let Some(ring) = self.recorder.history.borrow_mut().rings.get_mut(&status.epoch) {
                ring.from_us = ring.from_us.min(seen_us);
            }
        }
        if is_recorded && status.is_settled {
            self.recorded.set(status.epoch);
        }
        self.status.replace(Some((asked_us, status)));
    }

    /// Carries out the orders until aborted.
    pub(super) async fn work(self: Rc<Self>, client: Client) {
        loop {
            self.give(self.current_status().as_ref().and_then(remedy));
            let next = self.orders.borrow().front().cloned();
            let Some(order) = next.filter(|order| self.may_send(order)) else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let next = self.insist(&client, &order).await;
            let mut orders = self.orders.borrow_mut();
            orders.pop_front();
            if let Some(order) = next {
                orders.push_front(order);
            }
            self.idle_from_us.set(self.recorder.clock.now_us());
        }
    }

    /// Whether the order leaves the target alone, or the history has what the last one has led to.
    fn may_send(&self, order: &Order) -> bool {
        let is_recorded = |(asked_us, status): &(u64, RingStatus)| {
            self.idle_from_us.get() <= *asked_us
                && self.targeted.get() <= status.epoch
                && self.recorder.history.borrow().rings.contains_key(&status.epoch)
        };
        matches!(order, Order::Throttle(_))
            || self.status.borrow().as_ref().is_some_and(is_recorded)
    }

    /// Repeats an order for a while; returns what must be done instead if it has failed.
    async fn insist(&self, client: &Client, order: &Order) -> Option<Order> {
        let until_us = self.recorder.clock.now_us() + micros(PERSISTENCE);
        let error = loop {
            let error = match order.send(client).await {
                Ok(epoch) => {
                    self.targeted.set(epoch.max(self.targeted.get()));
                    self.recorder.say(&format!("done: {order}"));
                    return None;
                }
                Err(error) => error,
            };
            let is_final = error.kind() == ErrorKind::ChangeRequest && !order.needs_time();
            if is_final || until_us < self.recorder.clock.now_us() {
                break error;
            }
            tokio::time::sleep(PAUSE).await;
        };
        self.recorder.say(&format!("failed: {order}: {error}"));
        tokio::time::sleep(PAUSE).await;
        match *order {
            Order::RemoveDead(node) | Order::Replace { old: node, is_dead: true, .. } => {
                let status = self.status.borrow();
                let member = status.as_ref().and_then(|(_, status)| status.member(node));
                member.filter(|it| it.role != RingRole::Dead).map(|_| Order::RemoveDead(node))
            }
            Order::Throttle(None) => Some(order.clone()),
            _ => None,
        }
    }
}

/// The partitions of a dead node stay where they are if too few nodes are left, or after a cancel.
fn remedy(status: &RingStatus) -> Option<Order> {
    let with = |role| status.members.iter().find(|it| it.role == role).map(|it| it.node);
    let dead = with(RingRole::Dead).filter(|_| status.phase == RingPhase::Stable)?;
    Some(with(RingRole::Spare).map_or(Order::RemoveDead(dead), Order::Add))
}

impl Order {
    /// Whether it is refused until a node has joined, or is known to be down.
    fn needs_time(&self) -> bool {
        matches!(self, Self::Add(_) | Self::Replace { .. } | Self::RemoveDead(_))
    }

    /// Returns the epoch that has its effect.
    async fn send(&self, client: &Client) -> Result<u64, ClientError> {
        let ring = client.ring();
        let change = match *self {
            Self::Add(node) => ring.add([node]),
            Self::Remove(node) => ring.remove([node]),
            Self::RemoveDead(node) => ring.remove_dead([node]),
            Self::Replace { old, new, is_dead: false } => ring.replace(old, new),
            Self::Replace { old, new, is_dead: true } => ring.replace_dead(old, new),
            Self::Replication(ref keyspace, number) => ring.set_replication(keyspace, number),
            Self::Weight(node, weight) => ring.set(node, None, Some(weight)),
            Self::Cancel => ring.cancel(),
            Self::Throttle(rate) => return Ok(ring.throttle(rate).await?.epoch),
        };
        Ok(change.await?.epoch)
    }
}

/// As the command line has it.
impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(node) => write!(f, "ring add {node}"),
            Self::Remove(node) => write!(f, "ring remove {node}"),
            Self::RemoveDead(node) => write!(f, "ring remove {node} --dead"),
            Self::Replace { old, new, is_dead } => {
                write!(f, "ring replace {old} {new}{}", if *is_dead { " --dead" } else { "" })
            }
            Self::Replication(keyspace, number) => {
                write!(f, "keyspace alter {keyspace} --replication {number}")
            }
            Self::Weight(node, weight) => write!(f, "ring set {node} --weight {weight}"),
            Self::Cancel => f.write_str("ring cancel"),
            Self::Throttle(Some(rate)) => write!(f, "ring throttle {rate}"),
            Self::Throttle(None) => f.write_str("ring throttle off"),
        }
    }
}
