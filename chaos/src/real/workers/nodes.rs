//! [`Nodes`]: lets sessions freeze and kill nodes, and send them requests past the relays.
//!
//! Invariants:
//!
//! - Only the session that has claimed the nodes gives orders, so that one fault does not undo
//!   another, and a majority is away for moments only.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::processes::HarnessError;
use crate::real::cluster::Cluster;
use crate::real::time::Clock;
use crate::real::workload::WorkloadKind;

/// Time between two faults of nodes, in microseconds.
const RECOVERY_US: u64 = 3_000_000;
/// How long the reads of a hiccup wait, and how many there are.
const HICCUP: Duration = Duration::from_millis(600);
const HICCUP_READS: u32 = 32;
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How often the nodes are asked whether a keyspace exists, and the pause between two tries.
const LOOKS_MAX: u32 = 10;
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// What is done to a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    Freeze,
    Thaw,
    Kill,
    Start,
}

/// See the module documentation.
pub(super) struct Nodes {
    /// Where they serve HTTP.
    pub(super) addresses: Vec<SocketAddr>,
    clock: Clock,
    free_from_us: Cell<u64>,
    orders: RefCell<Vec<(usize, Order)>>,
    carried_out: Notify,
}

impl Nodes {
    pub(super) fn new(addresses: Vec<SocketAddr>, clock: Clock) -> Self {
        Self {
            addresses,
            clock,
            free_from_us: Cell::new(0),
            orders: RefCell::default(),
            carried_out: Notify::new(),
        }
    }

    /// Whether the caller may give orders, until it calls [`Self::release`].
    pub(super) fn claim(&self) -> bool {
        let is_free = self.free_from_us.get() <= self.clock.now_us();
        if is_free {
            self.free_from_us.set(u64::MAX);
        }
        is_free
    }

    pub(super) fn release(&self) {
        self.free_from_us.set(self.clock.now_us() + RECOVERY_US);
    }

    /// The same order for all nodes but one.
    pub(super) fn all_but(&self, node: usize, order: Order) -> Vec<(usize, Order)> {
        (0..self.addresses.len()).filter(|&other| other != node).map(|it| (it, order)).collect()
    }

    /// Waits until the run, which owns the processes, has carried out these orders.
    pub(super) async fn order(&self, orders: &[(usize, Order)]) {
        let carried_out = self.carried_out.notified();
        self.orders.borrow_mut().extend_from_slice(orders);
        carried_out.await;
    }

    pub(super) fn carry_out(&self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        for (node, order) in self.orders.take() {
            match order {
                Order::Freeze => cluster.pause(node, true)?,
                Order::Thaw => cluster.pause(node, false)?,
                Order::Kill => cluster.kill(node)?,
                Order::Start => cluster.start(node)?,
            }
        }
        self.carried_out.notify_waiters();
        Ok(())
    }

    /// Lets some reads at a node wait for the other nodes. The node then expects slow answers, and
    /// gives its own attempts more time: an attempt can outlive a freeze.
    pub(super) async fn hiccup(&self, node: usize) {
        self.order(&self.all_but(node, Order::Freeze)).await;
        let keyspace = WorkloadKind::Register.name();
        let path = |number: u32| format!("/v1/keyspaces/{keyspace}/keys?key=hiccup-{number}");
        let paths: Vec<String> = (0..HICCUP_READS).map(path).collect();
        let reads = join_all(paths.iter().map(|path| self.status(node, path)));
        let thaw = async {
            sleep(HICCUP).await;
            self.order(&self.all_but(node, Order::Thaw)).await;
        };
        join(reads, thaw).await;
    }

    /// Whether a keyspace exists; `None` unless all nodes agree, since a single node may lag.
    pub(super) async fn has_keyspace(&self, name: &str) -> Option<bool> {
        let path = format!("/v1/keyspaces/{name}");
        for _ in 0..LOOKS_MAX {
            let asked = (0..self.addresses.len()).map(|node| self.status(node, &path));
            let statuses = join_all(asked).await;
            for (status, exists) in [(200, true), (404, false)] {
                if statuses.iter().all(|it| *it == Some(status)) {
                    return Some(exists);
                }
            }
            sleep(LOOK_PAUSE).await;
        }
        None
    }

    /// The status of the answer to a GET, if there is one.
    async fn status(&self, node: usize, path: &str) -> Option<u16> {
        let address = self.addresses[node];
        let asking = async {
            let mut stream = TcpStream::connect(address).await.ok()?;
            let head =
                format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
            stream.write_all(head.as_bytes()).await.ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.ok()?;
            answer.split(' ').nth(1)?.parse::<u16>().ok()
        };
        timeout(ANSWER_MAX, asking).await.ok()?
    }
}
