//! Listeners: the protocols by which clients reach the node.
//!
//! ```text
//! quic    the protocol of clients (PROTOCOL.md)    request ->          -> core
//! kafka   Kafka's protocol                         answer  <-  driver  <- core
//! http    data, metrics and health
//! ```
//!
//! For each client a listener opens a [`Door`] at the driver, submits the client's requests, and closes
//! it when the client leaves. A new protocol is a new listener: the driver and the core do not change.
//!
//! Invariants:
//!
//! - The driver knows listeners only as [`Door`], the core not at all.
//! - A submitted request is answered exactly once, unless its client has left.
//! - A listener bounds the memory that its clients can take up.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod local;
pub(crate) mod quic;
mod requests;
mod tcp;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

use starling_core::producers::{Placed, Rejected};
use starling_core::types::{ConnectionId, Instant};
use starling_wire::{Action, Response};

pub(crate) use requests::{Asked, RequestMetrics};

/// Carries answers to one client.
pub(crate) trait Door {
    /// Sends the answer to the request that the client numbered `id`. Never waits.
    fn answer(self: Rc<Self>, id: u64, response: &Response);

    /// Accepts no more answers. The future completes when the client has read the earlier ones.
    fn finish(&self) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// The clients of all listeners, and their unanswered requests.
#[derive(Default)]
pub(crate) struct Clients {
    doors: BTreeMap<ConnectionId, Rc<dyn Door>>,
    /// By the request's number in the core: a client may use an id twice.
    waiting: Vec<Option<Waiting>>,
    /// Free places in `waiting`.
    free: Vec<usize>,
    metrics: RequestMetrics,
}

struct Waiting {
    connection: ConnectionId,
    id: u64,
    asked: Asked,
    since: Instant,
}

impl Clients {
    pub(crate) fn open(&mut self, connection: ConnectionId, door: Rc<dyn Door>) {
        let before = self.doors.insert(connection, door);
        assert!(before.is_none(), "names are used once");
    }

    /// `false` if it was closed before.
    pub(crate) fn close(&mut self, connection: ConnectionId) -> bool {
        self.doors.remove(&connection).is_some()
    }

    pub(crate) fn doors(&self) -> impl Iterator<Item = &Rc<dyn Door>> {
        self.doors.values()
    }

    pub(crate) fn metrics(&self) -> &RequestMetrics {
        &self.metrics
    }

    /// Registers a request and returns its number in the core.
    pub(crate) fn begin(
        &mut self,
        (connection, id): (ConnectionId, u64),
        asked: Asked,
        since: Instant,
    ) -> u64 {
        let waiting = Some(Waiting { connection, id, asked, since });
        let number = if let Some(number) = self.free.pop() {
            self.waiting[number] = waiting;
            number
        } else {
            self.waiting.push(waiting);
            self.waiting.len() - 1
        };
        number as u64
    }

    /// Completes a request. Returns the client's listener and its id of the request, unless the client
    /// has left.
    pub(crate) fn end(
        &mut self,
        number: u64,
        response: &Response,
        now: Instant,
    ) -> Option<(Rc<dyn Door>, u64)> {
        let number = usize::try_from(number).expect("it was an index");
        let waiting = self.waiting[number].take().expect("a request is answered once");
        self.free.push(number);
        self.metrics.answered(waiting.asked, response, now.0.saturating_sub(waiting.since.0));
        Some((self.doors.get(&waiting.connection)?.clone(), waiting.id))
    }

    /// Counts each record of a producer's batch as a request.
    pub(crate) fn count_records(
        &mut self,
        actions: &[Action],
        result: &Result<Placed, Rejected>,
        took_us: u64,
    ) {
        self.metrics.produced(actions, result, took_us);
    }

    /// Counts a request that does not reach the core.
    pub(crate) fn refuse(
        &mut self,
        connection: ConnectionId,
        response: &Response,
    ) -> Option<Rc<dyn Door>> {
        self.metrics.refused(response);
        self.doors.get(&connection).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use starling_wire::codec::List;

    use super::*;

    #[derive(Default)]
    struct Recorder(RefCell<Vec<u64>>);

    impl Door for Recorder {
        fn answer(self: Rc<Self>, id: u64, _: &Response) {
            self.0.borrow_mut().push(id);
        }

        fn finish(&self) -> Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(std::future::ready(()))
        }
    }

    #[test]
    fn answers_find_their_requests_even_if_a_client_uses_an_id_twice() {
        let (mut clients, door) = (Clients::default(), Rc::new(Recorder::default()));
        let (connection, other) = (ConnectionId(1), ConnectionId(2));
        clients.open(connection, door.clone());
        clients.open(other, Rc::new(Recorder::default()));
        let mut begin = |client| clients.begin(client, Asked::default(), Instant(0));
        let numbers =
            [(connection, 7), (other, 7), (connection, 7), (connection, 8)].map(&mut begin);
        let response = Response::Keyspaces { keyspaces: List::default(), is_complete: true };
        for number in [numbers[3], numbers[0], numbers[2]] {
            let (door, id) = clients.end(number, &response, Instant(1)).unwrap();
            door.answer(id, &response);
        }
        assert_eq!(*door.0.borrow(), [8, 7, 7]);

        assert!(clients.close(other));
        assert!(!clients.close(other));
        assert!(clients.end(numbers[1], &response, Instant(1)).is_none());
        // Places are used again.
        assert!(clients.begin((connection, 9), Asked::default(), Instant(2)) < 4);
    }
}
