//! Listeners: the protocols by which clients reach the node.
//!
//! ```text
//! quic    the protocol of clients (PROTOCOL.md)    on the network thread
//! kafka   Kafka's protocol                         on the network thread
//! http    data, metrics and health                 on a thread of its own
//! ```
//!
//! On a machine with cores to spare, their connections are on [`Workers`].
//!
//! A listener finds out who its client is, and translates between its protocol and the [`Handle`].
//! `server.rs` opens it. It needs more from the core only if its protocol promises something new, as
//! Kafka's does with numbered batches.
//!
//! Invariants:
//!
//! - A listener knows the node only through its [`Context`].
//! - It bounds the memory that its clients can take up.

pub(crate) mod attempt;
pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod local;
pub(crate) mod quic;
mod relay;
mod shortage;
mod tcp;
mod window;

use std::sync::Arc;

use starling_client::transport::{Credentials, Resolver};
use tokio::sync::watch;

use crate::handle::Handle;
use crate::io::workers::Workers;
use shortage::Pool;

/// What every listener gets from the node.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) handle: Handle,
    /// They change when certificates are renewed.
    pub(crate) credentials: watch::Receiver<Credentials>,
    /// For the names of other nodes.
    pub(crate) resolver: Resolver,
    pub(crate) workers: Workers,
    pub(crate) budgets: Budgets,
}

/// The memory that all clients of a node share. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Budgets {
    /// For large requests over QUIC.
    requests: Pool,
    /// For large items of subscriptions that clients have not read yet.
    items: Pool,
    kafka: kafka::Memory,
}

impl Budgets {
    pub(crate) fn new(handle: &Handle) -> Self {
        let plan = handle.limits().memory;
        Self {
            requests: Pool::new(plan.pool_bytes),
            items: Pool::new(plan.pool_bytes),
            kafka: kafka::Memory::new(&plan, Arc::clone(handle.memory())),
        }
    }
}
