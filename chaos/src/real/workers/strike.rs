//! [`Strike`]: a fault that is aimed at one request. Each makes the client give up an attempt that
//! has taken effect, or may still do so.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Workload;
use super::nodes::{Nodes, Order};
use super::relay::Link;

/// How long a fault lasts, in milliseconds. Released clients give up after 1.5 to 2 s of silence,
/// and their programs need a moment for the next call.
const LASTS_MS: Range<u64> = 2_500..5_000;
/// Time for a client to send the body of its request, or for a node to begin its work on it.
const MOMENT: Duration = Duration::from_millis(100);
/// Time for a late request to take effect.
const AFTERMATH: Duration = Duration::from_millis(1_200);

/// What happens to the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It is delivered seconds later.
    HeldRequest,
    /// Its answer is delivered seconds later.
    HeldAnswer,
    /// Its node freezes in the middle of it, until the session has made its next calls.
    Freeze,
    /// Its node is killed before the client has the answer, and starts again.
    Kill,
}

impl Fault {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::HeldRequest => "held request",
            Self::HeldAnswer => "held answer",
            Self::Freeze => "freeze",
            Self::Kill => "kill",
        }
    }

    /// Whether it hits a node, and with that all sessions.
    pub(super) fn hits_node(self) -> bool {
        matches!(self, Self::Freeze | Self::Kill)
    }
}

/// See the module documentation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Strike {
    pub(super) fault: Fault,
    lasts: Duration,
    /// The client loses its connection at once, and need not wait for a timeout.
    severs: bool,
    /// The node learns only after the aftermath that the client has left.
    delays_close: bool,
}

impl Strike {
    /// Draws a strike. If its fault hits a node, it has claimed the nodes.
    pub(super) fn draw(random: &mut ChaCha8Rng, workload: Workload, nodes: &Nodes) -> Self {
        // A put that is only held up finds its own retry. To overwrite a later put, it has to be
        // past that search.
        let freezes = if workload == Workload::Puts { 15 } else { 1 };
        let of_node = match random.random_range(0..20_u32) {
            0 => Some(Fault::Kill),
            drawn => (drawn <= freezes).then_some(Fault::Freeze),
        };
        let of_link =
            if random.random_ratio(1, 5) { Fault::HeldAnswer } else { Fault::HeldRequest };
        Self {
            fault: of_node.filter(|_| nodes.claim()).unwrap_or(of_link),
            lasts: Duration::from_millis(random.random_range(LASTS_MS)),
            severs: random.random_ratio(1, 2),
            delays_close: random.random_ratio(4, 5),
        }
    }

    /// Hits the request that waits at the gate of `link`, which leads to `node`. `followed` ends
    /// once the session has made the calls that a late request could undo.
    pub(super) async fn hit(
        self,
        link: &Link,
        nodes: &Nodes,
        node: usize,
        followed: oneshot::Receiver<()>,
    ) {
        link.closes.shut();
        match self.fault {
            Fault::HeldRequest => self.hold(link).await,
            Fault::HeldAnswer => {
                link.answers.shut();
                link.requests.open();
                self.hold(link).await;
            }
            Fault::Freeze => self.freeze(link, nodes, node, followed).await,
            Fault::Kill => self.kill(link, nodes, node).await,
        }
        link.requests.open();
        link.answers.open();
        if !self.delays_close {
            link.closes.open();
        }
        sleep(AFTERMATH).await;
        link.closes.open();
    }

    async fn hold(self, link: &Link) {
        sleep(MOMENT).await;
        if self.severs {
            link.sever();
        }
        sleep(self.lasts).await;
    }

    async fn freeze(
        self,
        link: &Link,
        nodes: &Nodes,
        node: usize,
        followed: oneshot::Receiver<()>,
    ) {
        // The others hesitate, so that the node is sure to be in the middle of the request.
        nodes.order(&nodes.all_but(node, Order::Freeze)).await;
        link.requests.open();
        sleep(MOMENT).await;
        let mut orders = vec![(node, Order::Freeze)];
        orders.extend(nodes.all_but(node, Order::Thaw));
        nodes.order(&orders).await;
        if self.severs {
            link.sever();
        }
        // The sooner the node thaws after those calls, the likelier its attempt is still alive.
        let _ = timeout(self.lasts, followed).await;
        nodes.order(&[(node, Order::Thaw)]).await;
    }

    async fn kill(self, link: &Link, nodes: &Nodes, node: usize) {
        link.answers.shut();
        link.requests.open();
        nodes.order(&[(node, Order::Kill)]).await;
        link.sever();
        sleep(self.lasts / 2).await;
        nodes.order(&[(node, Order::Start)]).await;
    }
}
