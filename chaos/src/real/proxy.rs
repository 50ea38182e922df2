//! [`Proxy`]: the network between the nodes. It delays, drops, repeats and reorders datagrams,
//! without privileges.
//!
//! Every node has a front: the address that the other nodes use to reach it. What node 1 sends to
//! the front of node 2 leaves from the front of node 1, so that answers take the same way back. A
//! node is recognized by the address at which it listens, since it dials from there too. Clients
//! reach the nodes directly. A node that joins asks as a client, from another port, and knows only
//! the fronts: its datagrams are passed on unharmed.
//!
//! Invariants:
//!
//! - Queues are bounded: a full link drops datagrams, as routers do.
//! - Randomness comes from the seed; which datagram it affects does not.
//!
//! The proxy has its own thread, so that a busy harness does not slow the network.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use socket2::SockRef;
use tokio::sync::{Notify, oneshot};
use tokio::task::{LocalSet, spawn_local};

use super::time::Clock;
use crate::processes::{HarnessError, Place, io_error};

/// Longest datagram, in bytes.
const DATAGRAM_SIZE_MAX: usize = 65_536;
/// Kernel buffers of a front, in bytes per direction.
const SOCKET_BUFFER_SIZE: usize = 4 << 20;
/// Delayed datagrams on all links together.
const WAITING_MAX: usize = 50_000;
/// Longest wait for a narrow link before a datagram is dropped, in microseconds.
const QUEUE_US_MAX: u64 = 200_000;
/// How long the socket for a stranger stays without an answer.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(30);

/// What a link does to datagrams; by default nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Quality {
    /// Delay of every datagram, in microseconds.
    pub(super) delay_us: u64,
    /// Longest random extra delay, in microseconds, by which datagrams are reordered.
    pub(super) jitter_us: u64,
    /// Lost datagrams per thousand.
    pub(super) lost: u32,
    /// Repeated datagrams per thousand.
    pub(super) repeated: u32,
    /// Bytes per second; 0 for no limit.
    pub(super) bytes_per_second: u64,
}

/// The current state of all links.
#[derive(Debug)]
struct Weather {
    nodes: usize,
    blocked: Vec<bool>,
    quality: Vec<Quality>,
}

/// The network between the nodes; dropping it stops its thread.
#[derive(Debug)]
pub(super) struct Proxy {
    weather: Arc<Mutex<Weather>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    /// Address and front of each node.
    pub(super) places: Vec<Place>,
}

impl Proxy {
    /// Starts a front for each of these nodes.
    pub(super) fn start(nodes: &[SocketAddr], seed: u64) -> Result<Self, HarnessError> {
        let failed = || io_error("the network between the nodes");
        let mut sockets = Vec::new();
        let mut places = Vec::new();
        for &listen in nodes {
            let socket = UdpSocket::bind(("127.0.0.1", 0)).map_err(failed())?;
            socket.set_nonblocking(true).map_err(failed())?;
            let reached_at = socket.local_addr().map_err(failed())?;
            let buffers = SockRef::from(&socket);
            buffers.set_recv_buffer_size(SOCKET_BUFFER_SIZE).map_err(failed())?;
            buffers.set_send_buffer_size(SOCKET_BUFFER_SIZE).map_err(failed())?;
            places.push(Place { listen, reached_at });
            sockets.push(socket);
        }
        let count = nodes.len();
        let weather = Weather {
            nodes: count,
            blocked: vec![false; count * count],
            quality: vec![Quality::default(); count * count],
        };
        let weather = Arc::new(Mutex::new(weather));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed())?;
        let (stop, stopped) = oneshot::channel();
        let (seen, nodes) = (weather.clone(), nodes.to_vec());
        let thread = std::thread::Builder::new().name("network".to_owned()).spawn(move || {
            runtime.block_on(LocalSet::new().run_until(carry(sockets, nodes, seen, seed, stopped)));
        });
        let thread = Some(thread.map_err(failed())?);
        Ok(Self { weather, stop: Some(stop), thread, places })
    }

    /// No proxy: the nodes reach one another directly, and their links cannot fail.
    pub(super) fn absent(nodes: &[SocketAddr]) -> Self {
        let weather = Weather { nodes: 0, blocked: Vec::new(), quality: Vec::new() };
        let places = nodes.iter().map(|&listen| Place { listen, reached_at: listen });
        let weather = Arc::new(Mutex::new(weather));
        Self { weather, stop: None, thread: None, places: places.collect() }
    }

    fn weather(&self) -> MutexGuard<'_, Weather> {
        self.weather.lock().expect("nothing panics while it holds this lock")
    }

    /// Blocks the links for which `is_cut` returns true, given their two ends, and opens all
    /// others.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) {
        let mut weather = self.weather();
        let nodes = weather.nodes;
        for link in 0..nodes * nodes {
            weather.blocked[link] = is_cut(link / nodes, link % nodes);
        }
    }

    /// Sets the quality of every link, given its two ends.
    pub(super) fn shape(&self, quality: impl Fn(usize, usize) -> Quality) {
        let mut weather = self.weather();
        let nodes = weather.nodes;
        for link in 0..nodes * nodes {
            weather.quality[link] = quality(link / nodes, link % nodes);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

/// A delayed datagram.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    due_us: u64,
    /// Orders datagrams that are due at the same time.
    number: u64,
    from: usize,
    to: usize,
    datagram: Vec<u8>,
}

/// State of the proxy's thread.
struct Links {
    clock: Clock,
    fronts: Vec<tokio::net::UdpSocket>,
    nodes: Vec<SocketAddr>,
    weather: Arc<Mutex<Weather>>,
    way: RefCell<Way>,
    /// The socket that stands for each sender that is no node, at each node that it talks to.
    strangers: RefCell<BTreeMap<(SocketAddr, usize), Rc<tokio::net::UdpSocket>>>,
    /// Wakes the sender when a datagram is queued.
    news: Notify,
}

struct Way {
    random: ChaCha8Rng,
    waiting: BinaryHeap<Reverse<Waiting>>,
    /// When each link has sent everything in its queue.
    free_at_us: Vec<u64>,
    number: u64,
}

async fn carry(
    sockets: Vec<UdpSocket>,
    nodes: Vec<SocketAddr>,
    weather: Arc<Mutex<Weather>>,
    seed: u64,
    stopped: oneshot::Receiver<()>,
) {
    let fronts = sockets.into_iter().map(tokio::net::UdpSocket::from_std);
    let Ok(fronts) = fronts.collect::<std::io::Result<Vec<_>>>() else { return };
    let count = nodes.len();
    let way = Way {
        random: ChaCha8Rng::seed_from_u64(seed),
        waiting: BinaryHeap::new(),
        free_at_us: vec![0; count * count],
        number: 0,
    };
    let (clock, way, news) = (Clock::start(), RefCell::new(way), Notify::new());
    let strangers = RefCell::default();
    let links = Rc::new(Links { clock, fronts, nodes, weather, way, strangers, news });
    for front in 0..count {
        spawn_local(links.clone().take(front));
    }
    spawn_local(links.deliver());
    // Completes when the proxy is dropped.
    let _ = stopped.await;
}

impl Links {
    /// Receives datagrams for node `to`.
    async fn take(self: Rc<Self>, to: usize) {
        let mut buffer = vec![0; DATAGRAM_SIZE_MAX];
        loop {
            // The error belongs to an earlier datagram, whose node was down.
            let Ok((size, sender)) = self.fronts[to].recv_from(&mut buffer).await else { continue };
            if let Some(from) = self.nodes.iter().position(|&node| node == sender) {
                self.pass(from, to, &buffer[..size]);
            } else if let Ok(socket) = self.socket_for(sender, to).await {
                // What the socket does not accept is lost, as on any network.
                let _ = socket.send_to(&buffer[..size], self.nodes[to]).await;
            }
        }
    }

    /// The socket from which a stranger's datagrams go to node `to`.
    async fn socket_for(
        self: &Rc<Self>,
        stranger: SocketAddr,
        to: usize,
    ) -> std::io::Result<Rc<tokio::net::UdpSocket>> {
        if let Some(socket) = self.strangers.borrow().get(&(stranger, to)) {
            return Ok(socket.clone());
        }
        let socket = Rc::new(tokio::net::UdpSocket::bind(("127.0.0.1", 0)).await?);
        self.strangers.borrow_mut().insert((stranger, to), socket.clone());
        let (links, own) = (self.clone(), socket.clone());
        spawn_local(async move {
            let mut buffer = vec![0; DATAGRAM_SIZE_MAX];
            while let Ok(Ok(size)) =
                tokio::time::timeout(STRANGER_TIMEOUT, own.recv(&mut buffer)).await
            {
                let _ = links.fronts[to].send_to(&buffer[..size], stranger).await;
            }
            links.strangers.borrow_mut().remove(&(stranger, to));
        });
        Ok(socket)
    }

    fn pass(&self, from: usize, to: usize, datagram: &[u8]) {
        let link = from * self.nodes.len() + to;
        let quality = {
            let weather = self.weather.lock().expect("nothing panics while it holds this lock");
            if weather.blocked[link] {
                return;
            }
            weather.quality[link]
        };
        if quality == Quality::default() {
            self.send(from, to, datagram);
            return;
        }
        let mut way = self.way.borrow_mut();
        let mut of_thousand = |part: u32| way.random.random_range(0..1000) < part;
        if of_thousand(quality.lost) {
            return;
        }
        let copies = 1 + u8::from(of_thousand(quality.repeated));
        for _ in 0..copies {
            let now_us = self.clock.now_us();
            let mut due_us = now_us + quality.delay_us;
            due_us += way.random.random_range(0..=quality.jitter_us);
            if let Some(took_us) =
                (datagram.len() as u64 * 1_000_000).checked_div(quality.bytes_per_second)
            {
                let free_at_us = way.free_at_us[link].max(now_us);
                if now_us + QUEUE_US_MAX < free_at_us {
                    return;
                }
                way.free_at_us[link] = free_at_us + took_us;
                due_us += free_at_us + took_us - now_us;
            }
            if WAITING_MAX <= way.waiting.len() {
                return;
            }
            way.number += 1;
            let (number, datagram) = (way.number, datagram.to_vec());
            way.waiting.push(Reverse(Waiting { due_us, number, from, to, datagram }));
        }
        self.news.notify_one();
    }

    fn send(&self, from: usize, to: usize, datagram: &[u8]) {
        // What the socket does not accept is lost, as on any network.
        let _ = self.fronts[from].try_send_to(datagram, self.nodes[to]);
    }

    /// Sends datagrams when they are due.
    async fn deliver(self: Rc<Self>) {
        loop {
            let next_us = self.way.borrow().waiting.peek().map(|Reverse(next)| next.due_us);
            match next_us {
                Some(due_us) if due_us <= self.clock.now_us() => {
                    let next = self.way.borrow_mut().waiting.pop();
                    if let Some(Reverse(it)) = next {
                        self.send(it.from, it.to, &it.datagram);
                    }
                }
                Some(due_us) => tokio::select! {
                    () = self.clock.until(due_us) => {}
                    () = self.news.notified() => {}
                },
                None => self.news.notified().await,
            }
        }
    }
}
