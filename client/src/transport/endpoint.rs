//! The QUIC endpoint: one UDP socket, with the settings that measured best.
//!
//! Invariants:
//!
//! - A peer can make us hold at most [`TransportOptions::receive_window`] unread bytes per
//!   connection.
//! - All streams of a connection together cannot fill that window, so an unread stream never blocks
//!   the others.
//! - A send call has less than 64 KiB. The kernel refuses longer ones, quinn-udp drops them, and
//!   the connection would fall back to packets of 1,200 bytes. Hence the limit on segments.
//!
//! It opens no streams and reads no clock.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller, VarInt};
use socket2::{Domain, Protocol, Socket, Type};

/// Kernel buffers of the socket, in bytes per direction. The default size lost thousands of packets
/// per bulk transfer.
const SOCKET_BUFFER_SIZE: usize = 4 << 20;
/// Largest UDP payload between nodes, for loopback and jumbo frames.
const UDP_PAYLOAD_SIZE_MAX: u16 = 9000;
/// Largest UDP payload of Ethernet. Clients stay with it: probing for more costs each connection
/// more than its handshake, and a node keeps a buffer of several packets for each.
const UDP_PAYLOAD_SIZE_USUAL: u16 = 1452;
/// Path MTU discovery ends when it is this close, in bytes. One probe then finds Ethernet's size.
const MTU_PRECISION: u16 = 200;
/// Packets per send call.
const TRANSMIT_SEGMENTS_MAX: usize = 7;
/// Bidirectional streams that the peer may have open.
const BIDIRECTIONAL_STREAMS_MAX: u32 = 100;
/// Large frames that may be in flight at once.
const UNIDIRECTIONAL_STREAMS_MAX: u32 = 16;
/// Unacknowledged bytes of all streams of a connection.
const SEND_WINDOW: u64 = 16 << 20;
/// Packets that a receiver accepts before it sends an acknowledgement.
const ACK_ELICITING_THRESHOLD: u32 = 10;
/// How long a receiver delays an acknowledgement, in the hope of sending it along with data. With
/// 3 ms, most requests of a client that is not busy cost two more packets. The price: a lost last
/// packet is sent again that much later.
const ACK_DELAY_MAX: Duration = Duration::from_millis(25);
/// Bytes that a new connection may have in flight: 32 usual packets. With quinn's default of
/// 12,000, a single probe of MTU discovery fills the window. Quinn then delays the packet that
/// closes the connection, and a rejected client would not learn why.
const INITIAL_WINDOW: u64 = 5 * UDP_PAYLOAD_SIZE_MAX as u64;
/// Unread datagrams that are buffered, in bytes.
const DATAGRAM_BUFFER_SIZE: usize = 1 << 20;

const _: () = assert!(TRANSMIT_SEGMENTS_MAX * (UDP_PAYLOAD_SIZE_MAX as usize) < 65_507);
const _: () = assert!(
    (BIDIRECTIONAL_STREAMS_MAX + UNIDIRECTIONAL_STREAMS_MAX)
        * TransportOptions::DEFAULT.stream_window
        < TransportOptions::DEFAULT.receive_window,
    "streams that nobody reads leave room for those that somebody reads"
);

/// The timeouts and flow-control windows of QUIC connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransportOptions {
    /// A connection is lost after this long without a packet. Default: 10 s.
    pub idle_timeout: Duration,
    /// How often an idle connection sends a keep-alive packet; `None` for never. Default: 3 s. At
    /// an interval of 1 s, 1,000 connections use 3.5 % of a core.
    pub keep_alive: Option<Duration>,
    /// How many unread bytes the peer may send on all streams together. Default: 128 MiB.
    pub receive_window: u32,
    /// How many unread bytes the peer may send on each stream. Default: 1 MiB.
    pub stream_window: u32,
    /// Whether to try packets of up to 9,000 bytes, which only nodes accept. Default: false.
    pub jumbo_frames: bool,
}

impl TransportOptions {
    /// The default options of clients and nodes.
    pub const DEFAULT: Self = Self {
        idle_timeout: Duration::from_secs(10),
        keep_alive: Some(Duration::from_secs(3)),
        receive_window: 128 << 20,
        stream_window: 1 << 20,
        jumbo_frames: false,
    };
}

impl Default for TransportOptions {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Keys that a node keeps across restarts. With them it can tell peers that it has forgotten a
/// connection, and they dial again at once instead of waiting for the idle timeout.
#[derive(Clone)]
pub struct KeptKeys {
    /// Signs stateless resets.
    pub reset: [u8; 64],
    /// Marks connection ids as this node's own.
    pub connection_id: u64,
}

impl std::fmt::Debug for KeptKeys {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeptKeys").finish_non_exhaustive()
    }
}

/// Binds `address` and returns an endpoint that can dial, and accepts connections if `server` is
/// given.
///
/// # Errors
/// The error of the system, for example if the address is in use.
///
/// # Panics
/// Outside a tokio runtime.
pub fn bind(
    address: SocketAddr,
    server: Option<quinn::ServerConfig>,
    keys: Option<&KeptKeys>,
) -> io::Result<quinn::Endpoint> {
    bind_on(Arc::new(TokioRuntime), address, server, keys)
}

/// As [`bind`], with the tasks of the endpoint and its connections on `runtime`.
///
/// # Errors
/// As [`bind`].
pub fn bind_on(
    runtime: Arc<dyn Runtime>,
    address: SocketAddr,
    server: Option<quinn::ServerConfig>,
    keys: Option<&KeptKeys>,
) -> io::Result<quinn::Endpoint> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    // The system caps what it grants without an error; less than this only costs packets.
    socket.set_recv_buffer_size(SOCKET_BUFFER_SIZE)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_SIZE)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        // A system without dual-stack sockets serves only IPv6.
        if let Err(error) = socket.set_only_v6(false) {
            tracing::debug!(%error, "socket is IPv6 only");
        }
    }
    socket.bind(&address.into())?;
    // The warning's arithmetic and its remedy apply only to Linux.
    if cfg!(target_os = "linux")
        && server.is_some()
        && let Some(problem) = capped(socket.recv_buffer_size()?, socket.send_buffer_size()?)
    {
        tracing::warn!("{problem}");
    }

    let mut config = match keys {
        None => quinn::EndpointConfig::default(),
        Some(keys) => {
            let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &keys.reset);
            let mut config = quinn::EndpointConfig::new(Arc::new(reset));
            let id_key = keys.connection_id;
            config.cid_generator(move || {
                Box::new(quinn_proto::HashedConnectionIdGenerator::from_key(id_key))
            });
            config
        }
    };
    config.max_udp_payload_size(payload_size_max(server.is_some())).expect("over QUIC's least");
    let socket = runtime.wrap_udp_socket(UdpSocket::from(socket))?;
    let socket = Arc::new(CappedSocket(socket));
    quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)
}

/// What to tell the operator if a socket with buffers of these sizes got less than it asked for.
fn capped(receive_size: usize, send_size: usize) -> Option<String> {
    // Linux reports twice what it has granted: the other half is for its bookkeeping.
    let granted = [("rmem_max", receive_size / 2), ("wmem_max", send_size / 2)];
    let capped = granted.into_iter().filter(|(_, size)| *size < SOCKET_BUFFER_SIZE);
    let least = capped.clone().map(|(_, size)| size).min()?;
    let settings: Vec<_> =
        capped.map(|(name, _)| format!("net.core.{name}={SOCKET_BUFFER_SIZE}")).collect();
    Some(format!(
        "Linux caps the UDP buffers at {} KiB, so packets are lost under load and large values are slow: run `sysctl -w {}` (for a container, on its host), and restart the node",
        least >> 10,
        settings.join(" ")
    ))
}

/// The quinn configuration for accepting connections.
pub fn server_config(crypto: QuicServerConfig, options: TransportOptions) -> quinn::ServerConfig {
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(Arc::new(transport_config(options)));
    config
}

/// The quinn configuration for connecting.
pub fn client_config(crypto: QuicClientConfig, options: TransportOptions) -> quinn::ClientConfig {
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport_config(options)));
    config
}

fn payload_size_max(jumbo_frames: bool) -> u16 {
    if jumbo_frames { UDP_PAYLOAD_SIZE_MAX } else { UDP_PAYLOAD_SIZE_USUAL }
}

fn transport_config(options: TransportOptions) -> quinn::TransportConfig {
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(payload_size_max(options.jumbo_frames)).minimum_change(MTU_PRECISION);
    let mut acknowledgements = quinn::AckFrequencyConfig::default();
    acknowledgements
        .ack_eliciting_threshold(VarInt::from_u32(ACK_ELICITING_THRESHOLD))
        .max_ack_delay(Some(ACK_DELAY_MAX));
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW);
    let idle_timeout_ms = u32::try_from(options.idle_timeout.as_millis()).unwrap_or(u32::MAX);

    let mut config = quinn::TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(BIDIRECTIONAL_STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(UNIDIRECTIONAL_STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(options.stream_window))
        .receive_window(VarInt::from_u32(options.receive_window))
        .send_window(SEND_WINDOW)
        .mtu_discovery_config(Some(discovery))
        .ack_frequency_config(Some(acknowledgements))
        .congestion_controller_factory(Arc::new(congestion))
        .max_idle_timeout(Some(VarInt::from_u32(idle_timeout_ms).into()))
        .keep_alive_interval(options.keep_alive)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_SIZE))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_SIZE);
    config
}

/// A socket that sends at most [`TRANSMIT_SEGMENTS_MAX`] packets per call.
#[derive(Debug)]
struct CappedSocket(Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for CappedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.0.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments().min(TRANSMIT_SEGMENTS_MAX)
    }

    /// Not capped: it determines the size of the receive buffers, which must hold what the kernel
    /// has coalesced.
    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capped_buffers_are_named_with_their_remedy() {
        let whole = 2 * SOCKET_BUFFER_SIZE;
        let usual = 2 * 212_992;
        assert_eq!(capped(whole, whole), None);
        let both = capped(usual, usual).unwrap();
        assert!(both.contains("at 208 KiB"), "{both}");
        assert!(both.contains("-w net.core.rmem_max=4194304 net.core.wmem_max=4194304`"), "{both}");
        assert!(capped(whole, usual).unwrap().contains("-w net.core.wmem_max=4194304`"));
    }
}
