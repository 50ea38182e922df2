//! [`Proxy`]: the network between the nodes. It delays, drops, repeats and reorders datagrams,
//! without privileges.
//!
//! Every node has a front: the address that the other nodes use to reach it. What node 1 sends to
//! the front of node 2 leaves from the front of node 1, so that answers take the same way back. A
//! node is recognized by the address at which it listens, since it dials from there too. Clients
//! reach the nodes directly.
//!
//! A node also acts as a client of other nodes, from other ports: when it joins, serves HTTP or keeps
//! an index. Such a *stranger* is recognized by the process that has its port, and uses the links of
//! that node. The datagrams of any other stranger are passed on unharmed.
//!
//! Invariants:
//!
//! - Queues are bounded: a full link drops datagrams, as routers do.
//! - Randomness comes from the seed; which datagram it affects does not.
//!
//! The proxy has its own thread, so that a busy harness does not slow the network.

use std::cell::RefCell;
use std::collections::BTreeMap;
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

use super::ports::has_udp_port;
use super::time::{Clock, micros};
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
#[derive(Debug, Default)]
struct Weather {
    nodes: usize,
    blocked: Vec<bool>,
    quality: Vec<Quality>,
    /// Delay of every datagram besides that of its link's quality, in microseconds.
    distance_us: u64,
    /// The process id of each node that was started.
    pids: BTreeMap<usize, u32>,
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
            ..Weather::default()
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
        let places = nodes.iter().map(|&listen| Place { listen, reached_at: listen });
        let weather = Arc::default();
        Self { weather, stop: None, thread: None, places: places.collect() }
    }

    fn weather(&self) -> MutexGuard<'_, Weather> {
        self.weather.lock().expect("nothing panics while it holds this lock")
    }

    /// Puts all nodes this far apart, whatever else happens to their links.
    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        self.weather().distance_us = micros(round_trip) / 2;
    }

    /// Notes the process that a node runs in from now on.
    pub(super) fn set_pid(&self, node: usize, pid: u32) {
        self.weather().pids.insert(node, pid);
    }

    /// Blocks the links for which `is_cut` returns true, given their two ends, and opens all
    /// others.
    pub(super) fn cut(&self, is_cut: impl Fn(usize, usize) -> bool) {
        let mut weather = self.weather();
        let nodes = weather.nodes;
        for (link, is_blocked) in weather.blocked.iter_mut().enumerate() {
            *is_blocked = is_cut(link / nodes, link % nodes);
        }
    }

    /// Sets the quality of every link, given its two ends.
    pub(super) fn shape(&self, quality: impl Fn(usize, usize) -> Quality) {
        let mut weather = self.weather();
        let nodes = weather.nodes;
        for (link, current) in weather.quality.iter_mut().enumerate() {
            *current = quality(link / nodes, link % nodes);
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

/// How a datagram leaves the proxy.
#[derive(Clone)]
struct Exit {
    socket: Rc<tokio::net::UdpSocket>,
    target: SocketAddr,
}

impl Exit {
    fn send(&self, datagram: &[u8]) {
        // What the socket does not accept is lost, as on any network.
        let _ = self.socket.try_send_to(datagram, self.target);
    }
}

/// A sender that is not the listening socket of a node, as one node sees it.
#[derive(Clone)]
struct Stranger {
    /// The socket that stands for it.
    socket: Rc<tokio::net::UdpSocket>,
    /// The other node whose process it belongs to.
    owner: Option<usize>,
}

/// State of the proxy's thread.
struct Links {
    clock: Clock,
    fronts: Vec<Rc<tokio::net::UdpSocket>>,
    nodes: Vec<SocketAddr>,
    weather: Arc<Mutex<Weather>>,
    way: RefCell<Way>,
    /// By their addresses, and the nodes that they talk to.
    strangers: RefCell<BTreeMap<(SocketAddr, usize), Stranger>>,
    /// Wakes the sender when a datagram is queued.
    news: Notify,
}

struct Way {
    random: ChaCha8Rng,
    /// The delayed datagrams, by when they are due in microseconds, and then by their numbers.
    waiting: BTreeMap<(u64, u64), (Exit, Vec<u8>)>,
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
    let fronts = sockets.into_iter().map(|it| tokio::net::UdpSocket::from_std(it).map(Rc::new));
    let Ok(fronts) = fronts.collect::<std::io::Result<Vec<_>>>() else { return };
    let count = nodes.len();
    let way = Way {
        random: ChaCha8Rng::seed_from_u64(seed),
        waiting: BTreeMap::new(),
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
                let exit = Exit { socket: self.fronts[from].clone(), target: self.nodes[to] };
                self.pass(from, to, &exit, &buffer[..size]);
            } else if let Ok(Stranger { socket, owner }) = self.stranger(sender, to).await {
                let exit = Exit { socket, target: self.nodes[to] };
                match owner {
                    Some(from) => self.pass(from, to, &exit, &buffer[..size]),
                    None => exit.send(&buffer[..size]),
                }
            }
        }
    }

    /// The stranger that sends from `address` to node `to`. A new one gets a task for its answers.
    async fn stranger(
        self: &Rc<Self>,
        address: SocketAddr,
        to: usize,
    ) -> std::io::Result<Stranger> {
        if let Some(stranger) = self.strangers.borrow().get(&(address, to)) {
            return Ok(stranger.clone());
        }
        let socket = Rc::new(tokio::net::UdpSocket::bind(("127.0.0.1", 0)).await?);
        // A new socket would refuse the first datagram.
        socket.writable().await?;
        let owner = self.owner_of(address).filter(|&owner| owner != to);
        let stranger = Stranger { socket: socket.clone(), owner };
        self.strangers.borrow_mut().insert((address, to), stranger.clone());
        let links = self.clone();
        spawn_local(async move {
            let exit = Exit { socket: links.fronts[to].clone(), target: address };
            let mut buffer = vec![0; DATAGRAM_SIZE_MAX];
            while let Ok(Ok(size)) =
                tokio::time::timeout(STRANGER_TIMEOUT, socket.recv(&mut buffer)).await
            {
                match owner {
                    Some(owner) => links.pass(to, owner, &exit, &buffer[..size]),
                    None => exit.send(&buffer[..size]),
                }
            }
            links.strangers.borrow_mut().remove(&(address, to));
        });
        Ok(stranger)
    }

    /// The node whose process has the port of this address.
    fn owner_of(&self, address: SocketAddr) -> Option<usize> {
        let pids =
            self.weather.lock().expect("nothing panics while it holds this lock").pids.clone();
        pids.into_iter().find(|&(_, pid)| has_udp_port(pid, address.port())).map(|(node, _)| node)
    }

    /// Takes a datagram over the link between two nodes.
    fn pass(&self, from: usize, to: usize, exit: &Exit, datagram: &[u8]) {
        let link = from * self.nodes.len() + to;
        let quality = {
            let weather = self.weather.lock().expect("nothing panics while it holds this lock");
            if weather.blocked[link] {
                return;
            }
            let quality = weather.quality[link];
            Quality { delay_us: quality.delay_us + weather.distance_us, ..quality }
        };
        if quality == Quality::default() {
            exit.send(datagram);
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
            let turn = (due_us, way.number);
            way.waiting.insert(turn, (exit.clone(), datagram.to_vec()));
        }
        self.news.notify_one();
    }

    /// Sends datagrams when they are due.
    async fn deliver(self: Rc<Self>) {
        loop {
            let next_us = self.way.borrow().waiting.keys().next().map(|&(due_us, _)| due_us);
            match next_us {
                Some(due_us) if due_us <= self.clock.now_us() => {
                    let next = self.way.borrow_mut().waiting.pop_first();
                    if let Some((_, (exit, datagram))) = next {
                        exit.send(&datagram);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::HARNESS_TIMEOUT;

    #[test]
    fn the_other_ports_of_a_node_use_its_links() {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let nodes = [bind(), bind()];
        let proxy = Proxy::start(&nodes.each_ref().map(|it| it.local_addr().unwrap()), 1).unwrap();
        proxy.set_pid(0, std::process::id());
        proxy.set_round_trip(Duration::from_millis(100));
        let client = bind();
        client.set_read_timeout(Some(HARNESS_TIMEOUT)).unwrap();
        nodes[1].set_read_timeout(Some(HARNESS_TIMEOUT)).unwrap();

        let clock = Clock::start();
        let mut buffer = [0; 1];
        client.send_to(b"?", proxy.places[1].reached_at).unwrap();
        let (_, sender) = nodes[1].recv_from(&mut buffer).unwrap();
        nodes[1].send_to(b"!", sender).unwrap();
        client.recv(&mut buffer).unwrap();
        assert_eq!(&buffer, b"!");
        assert!(100_000 <= clock.now_us());
    }
}
