//! [`Origin`]: where a request comes from. A listener sets it for the task that serves a client, so
//! that the code in between need not pass it on.

use std::net::{IpAddr, SocketAddr};

tokio::task_local! {
    static ORIGIN: Origin;
}

/// The way into the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Listener {
    /// The node's own work.
    #[default]
    Internal,
    Quic,
    Http,
    Kafka,
}

impl Listener {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Quic => "quic",
            Self::Http => "http",
            Self::Kafka => "kafka",
        }
    }
}

/// A listener, and the address of its client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    pub(super) listener: Listener,
    pub(super) address: Option<SocketAddr>,
}

impl Origin {
    pub(crate) fn new(listener: Listener, address: Option<SocketAddr>) -> Self {
        Self { listener, address }
    }

    /// That of the enclosing [`Self::scope`].
    pub(crate) fn current() -> Self {
        ORIGIN.try_with(|origin| *origin).unwrap_or_default()
    }

    /// Runs `work`, whose requests and logins come from here.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ORIGIN.scope(self, work)
    }

    pub(crate) fn is_kafka(self) -> bool {
        self.listener == Listener::Kafka
    }

    /// Without the port, which a client changes with every connection.
    pub(crate) fn host(self) -> Option<IpAddr> {
        self.address.map(|address| address.ip())
    }
}
