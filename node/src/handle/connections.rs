//! [`Connections`]: counts and limits the connections of clients.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What a client speaks. Connections are counted by it, so that those of one kind cannot lock out
/// the others.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocol {
    /// Starling's own, over QUIC.
    Starling,
    /// That of Apache Kafka.
    Kafka,
}

/// A client's connection, which counts until this is dropped.
pub(crate) type Admitted = OwnedSemaphorePermit;

/// By [`Protocol`].
#[derive(Debug)]
pub(super) struct Connections {
    most: [usize; 2],
    free: [Arc<Semaphore>; 2],
}

impl Connections {
    pub(super) fn new(most: [usize; 2]) -> Self {
        Self { most, free: most.map(|most| Arc::new(Semaphore::new(most))) }
    }

    pub(super) fn admit(&self, protocol: Protocol) -> Option<Admitted> {
        Arc::clone(&self.free[protocol as usize]).try_acquire_owned().ok()
    }

    pub(super) fn counts(&self) -> [usize; 2] {
        std::array::from_fn(|at| self.most[at] - self.free[at].available_permits())
    }
}
