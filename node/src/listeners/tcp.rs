//! Listening on TCP, and its connections, for the listeners beside QUIC.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use crate::config::Address;

/// The port of a process that was just killed may stay taken for a moment.
const ADDRESS_PAUSE: Duration = Duration::from_millis(20);
const ADDRESS_TRIES: u32 = 50;
/// How many connections may wait to be accepted, unless the system allows fewer (`somaxconn`). After a
/// failover all clients come at once, and one that finds the queue full waits for a second or more.
const BACKLOG: i32 = 65_535;

/// The address of a listener that has none configured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DefaultAddress {
    pub(crate) address: SocketAddr,
    /// Another program often has it, so there is no point in waiting.
    pub(crate) is_shared: bool,
}

/// Listens on the address of `setting`, or on the default one. If that is taken, the node runs
/// without this listener.
///
/// # Errors
/// The configured address cannot be used.
pub(crate) async fn listen(
    setting: &str,
    configured: Option<&Address>,
    default: DefaultAddress,
) -> Result<Option<TcpListener>, (Address, io::Error)> {
    let address = configured.cloned().unwrap_or_else(|| default.address.into());
    match bind(&address, configured.is_some() || !default.is_shared).await {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if configured.is_some() => Err((address, error)),
        Err(error) => {
            tracing::warn!(%address, %error, "not served: set {setting} to a free address");
            Ok(None)
        }
    }
}

async fn bind(address: &Address, waits: bool) -> io::Result<TcpListener> {
    let mut tries = 0;
    loop {
        tries += 1;
        match TcpListener::bind(address.as_str()).await {
            Err(error)
                if waits && error.kind() == io::ErrorKind::AddrInUse && tries < ADDRESS_TRIES =>
            {
                tokio::time::sleep(ADDRESS_PAUSE).await;
            }
            Err(error) => return Err(error),
            Ok(listener) => {
                // `bind` has listened with a backlog of 128. Listening again changes only that.
                SockRef::from(&listener).listen(BACKLOG)?;
                return Ok(listener);
            }
        }
    }
}

/// A connection that tells whether its client has closed it, even before everything is read.
///
/// Such a client gave up while this node stood still, and may have repeated its request elsewhere.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    presence: Presence,
}

/// Whether the client of a [`Connection`] is still there.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Arc<Signs>);

#[derive(Debug, Default)]
struct Signs {
    has_left: AtomicBool,
    has_sent: AtomicBool,
}

impl Presence {
    /// Whether the client had closed the connection when it was last read from.
    pub(crate) fn has_left(&self) -> bool {
        self.0.has_left.load(Ordering::Relaxed)
    }

    /// Whether the node has sent anything since the last call.
    pub(crate) fn take_has_sent(&self) -> bool {
        self.0.has_sent.swap(false, Ordering::Relaxed)
    }
}

impl Connection {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, presence: Presence::default() }
    }

    pub(crate) fn presence(&self) -> Presence {
        self.presence.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            let ready = self.stream.ready(Interest::READABLE).now_or_never();
            let is_closed = matches!(ready, Some(Ok(ready)) if ready.is_read_closed());
            self.presence.0.has_left.fetch_or(is_closed, Ordering::Relaxed);
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.presence.0.has_sent.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.presence.0.has_sent.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_burst_of_connections_waits_to_be_accepted() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let count = allowed.trim().parse::<usize>().unwrap().min(400);
        let listener = bind(&"127.0.0.1:0".parse().unwrap(), false).await.unwrap();
        let mut waiting = Vec::new();
        while waiting.len() < count {
            let connect = TcpStream::connect(listener.local_addr().unwrap());
            let connected = tokio::time::timeout(Duration::from_mins(1), connect).await;
            waiting.push(connected.expect("the queue has room").unwrap());
        }
    }

    #[tokio::test]
    async fn a_client_that_left_is_noticed_before_its_request_is_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut connection = Connection::new(listener.accept().await.unwrap().0);
        let presence = connection.presence();
        client.write_all(b"one two").await.unwrap();
        assert_eq!(connection.read_exact(&mut [0; 4]).await.unwrap(), 4);
        assert!(!presence.has_left());
        drop(client);
        connection.stream.ready(Interest::READABLE).await.unwrap();
        while !presence.has_left() {
            tokio::task::yield_now().await;
            let read = connection.read(&mut [0; 1]).await.unwrap();
            assert!(read == 1 || presence.has_left());
        }
    }
}
