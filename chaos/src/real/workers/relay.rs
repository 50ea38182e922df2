//! [`Relay`]: the links of one client to the nodes. A link can hold up what travels over it, as a
//! network or a load balancer does.
//!
//! Invariants:
//!
//! - No byte is changed or reordered, and a request that was held up is delivered even if its
//!   client has left.
//! - A link holds up all its connections, because the clients check a node's health over others.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::spawn_local;

const CHUNK_SIZE: usize = 8 << 10;

/// Lets traffic pass, or makes it wait.
pub(super) struct Gate(watch::Sender<bool>);

impl Gate {
    fn opened() -> Self {
        Self(watch::Sender::new(true))
    }

    pub(super) fn open(&self) {
        self.0.send_replace(true);
    }

    pub(super) fn shut(&self) {
        self.0.send_replace(false);
    }

    async fn pass(&self) {
        let mut state = self.0.subscribe();
        // It fails only without a sender, and this gate is one.
        let _ = state.wait_for(|is_open| *is_open).await;
    }
}

/// The way to one node.
pub(super) struct Link {
    /// Where the client connects.
    pub(super) address: SocketAddr,
    node: SocketAddr,
    pub(super) requests: Gate,
    pub(super) answers: Gate,
    /// For the news that the client has closed a connection.
    pub(super) closes: Gate,
    severed: Notify,
}

impl Link {
    /// Ends all connections on the client's side, as a load balancer does that gives up.
    pub(super) fn sever(&self) {
        self.severed.notify_waiters();
    }
}

/// Waits for a request whose first line contains `needle`.
struct Trap {
    needle: &'static str,
    sprung: oneshot::Sender<usize>,
}

/// See the module documentation.
pub(super) struct Relay {
    /// In the order of the nodes.
    pub(super) links: Vec<Link>,
    trap: RefCell<Option<Trap>>,
    last_used: Cell<usize>,
}

impl Relay {
    /// Starts a link to each node. The links serve until the run ends.
    pub(super) async fn start(nodes: &[SocketAddr]) -> io::Result<Rc<Self>> {
        let mut listeners = Vec::new();
        let mut links = Vec::new();
        for &node in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            links.push(Link {
                address: listener.local_addr()?,
                node,
                requests: Gate::opened(),
                answers: Gate::opened(),
                closes: Gate::opened(),
                severed: Notify::new(),
            });
            listeners.push(listener);
        }
        let relay = Rc::new(Self { links, trap: RefCell::new(None), last_used: Cell::new(0) });
        for (index, listener) in listeners.into_iter().enumerate() {
            spawn_local(relay.clone().serve(index, listener));
        }
        Ok(relay)
    }

    /// Stops the next request whose first line contains `needle`, by shutting the gate for requests
    /// of its link. The receiver learns which link that is.
    pub(super) fn arm(&self, needle: &'static str) -> oneshot::Receiver<usize> {
        let (sprung, receiver) = oneshot::channel();
        self.trap.replace(Some(Trap { needle, sprung }));
        receiver
    }

    pub(super) fn disarm(&self) {
        self.trap.replace(None);
    }

    /// The link of the last request to a keyspace, which the next one is likely to take too.
    pub(super) fn last_used(&self) -> usize {
        self.last_used.get()
    }

    async fn serve(self: Rc<Self>, index: usize, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            spawn_local(self.clone().carry(index, client));
        }
    }

    async fn carry(self: Rc<Self>, index: usize, mut client: TcpStream) -> io::Result<()> {
        let link = &self.links[index];
        let mut node = TcpStream::connect(link.node).await?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (from_client, mut to_client) = client.split();
        let (from_node, mut to_node) = node.split();
        let requests = async {
            pump(from_client, &mut to_node, &link.requests, |it| self.inspect(index, it)).await;
            link.closes.pass().await;
            to_node.shutdown().await
        };
        let answers = async {
            tokio::select! {
                () = pump(from_node, &mut to_client, &link.answers, |_| ()) => {}
                () = link.severed.notified() => {}
            }
            to_client.shutdown().await
        };
        let (requests, answers) = tokio::join!(requests, answers);
        requests.and(answers)
    }

    /// Clients send one request at a time over a connection, so each request begins a chunk.
    fn inspect(&self, index: usize, chunk: &[u8]) {
        let text = String::from_utf8_lossy(chunk);
        let line = text.lines().next().unwrap_or_default();
        if line.contains(" /v1/keyspaces/") {
            self.last_used.set(index);
        }
        let trap = self.trap.borrow_mut().take_if(|trap| line.contains(trap.needle));
        if trap.is_some_and(|trap| trap.sprung.send(index).is_ok()) {
            self.links[index].requests.shut();
        }
    }
}

/// Copies through a gate, until either side ends.
async fn pump(
    mut from: ReadHalf<'_>,
    to: &mut WriteHalf<'_>,
    gate: &Gate,
    inspect: impl Fn(&[u8]),
) {
    let mut chunk = vec![0; CHUNK_SIZE];
    while let Ok(size @ 1..) = from.read(&mut chunk).await {
        inspect(&chunk[..size]);
        gate.pass().await;
        if to.write_all(&chunk[..size]).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::LocalSet;
    use tokio::time::timeout;

    use super::*;

    const REQUEST: &[u8] = b"PUT /v1/keyspaces/a/keys HTTP/1.1\r\n\r\n";
    /// How long the test watches for something that must not arrive.
    const QUIET: Duration = Duration::from_millis(50);

    async fn hold_sever_and_deliver() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relay = Relay::start(&[listener.local_addr().unwrap()]).await.unwrap();
        let link = &relay.links[0];
        let sprung = relay.arm("PUT ");
        let mut client = TcpStream::connect(link.address).await.unwrap();
        let (mut node, _) = listener.accept().await.unwrap();
        client.write_all(REQUEST).await.unwrap();
        assert_eq!(sprung.await, Ok(0));

        link.closes.shut();
        link.sever();
        assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        drop(client);
        assert!(timeout(QUIET, node.read_u8()).await.is_err(), "the request is held");

        link.requests.open();
        let mut delivered = vec![0; REQUEST.len()];
        node.read_exact(&mut delivered).await.unwrap();
        assert_eq!(delivered, REQUEST);
        assert!(timeout(QUIET, node.read_u8()).await.is_err(), "the close is held");
        link.closes.open();
        assert_eq!(node.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn a_held_request_arrives_after_its_client_has_left() {
        let test = timeout(Duration::from_secs(30), hold_sever_and_deliver());
        LocalSet::new().run_until(test).await.unwrap();
    }
}
