//! [`LocalClient`] and [`Feed`]: how a listener that translates another protocol makes requests and
//! follows changes, without a connection.
//!
//! Invariants:
//!
//! - The core prepares the next item of a feed only once the last one was used.
//! - What is dropped is closed.
//! - A request that its client may not make does not reach the core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use starling_core::types::{ConnectionId, Input, SubscriptionId};
use starling_wire::{ChangesRequest, Header, LogRequest, Request, RequestId, Response};
use tokio::sync::{mpsc, oneshot};

use super::Door;
use crate::access::Principal;
use crate::driver::{Driver, Item};

/// A client within the process of the node.
pub(crate) struct LocalClient {
    driver: Driver,
    id: ConnectionId,
    who: Principal,
    calls: Rc<Calls>,
}

/// Requests without an answer.
#[derive(Default)]
struct Calls {
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<Response>>>,
    last: Cell<u64>,
}

impl Door for Calls {
    fn answer(self: Rc<Self>, id: u64, response: &Response) {
        let waiting = self.waiting.borrow_mut().remove(&id);
        if let Some(waiting) = waiting {
            // The caller may have stopped waiting.
            let _ = waiting.send(response.clone());
        }
    }

    fn finish(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(std::future::ready(()))
    }
}

impl LocalClient {
    pub(crate) fn new(driver: Driver, who: Principal) -> Self {
        let (id, calls) = (ConnectionId(driver.name()), Rc::<Calls>::default());
        driver.open(id, calls.clone());
        Self { driver, id, who, calls }
    }

    pub(crate) fn who(&self) -> &Principal {
        &self.who
    }

    /// Sends requests that came together. An answer does not come if the node stops first.
    pub(crate) fn send(
        &self,
        requests: impl IntoIterator<Item = (Header, Request)>,
    ) -> Vec<oneshot::Receiver<Response>> {
        let (mut answers, mut numbered) = (Vec::new(), Vec::new());
        for (header, request) in requests {
            let (sender, answer) = oneshot::channel();
            answers.push(answer);
            if let Err(error) = self.driver.access().check(&self.who, &request) {
                // The caller waits right behind this.
                let _ = sender.send(Response::Error(error));
                continue;
            }
            let id = self.calls.last.get() + 1;
            self.calls.last.set(id);
            self.calls.waiting.borrow_mut().insert(id, sender);
            numbered.push((id, header, request));
        }
        self.driver.request(self.id, numbered);
        answers
    }

    /// Sends a request that changes nothing if it is repeated. `None` if the node stops first.
    pub(crate) async fn ask(&self, timeout_ms: u32, request: Request) -> Option<Response> {
        let answer = self.send([(header(timeout_ms), request)]).pop()?;
        answer.await.ok()
    }
}

impl Drop for LocalClient {
    fn drop(&mut self) {
        self.driver.close(self.id);
    }
}

/// The header of a request without an id.
pub(crate) fn header(timeout_ms: u32) -> Header {
    let request = RequestId { client: 0, sequence: 0 };
    Header { request, attempt: 0, timeout_ms, epoch: 0, observed: 0, until: 0 }
}

/// A subscription and its items.
pub(crate) struct Feed {
    driver: Driver,
    id: SubscriptionId,
    items: mpsc::Receiver<Item>,
    /// The last item was used.
    is_ready: bool,
}

impl Feed {
    /// Follows the node's own change log.
    pub(crate) fn of_changes(driver: Driver, request: ChangesRequest) -> Self {
        Self::new(driver, |subscription| Input::Subscribe { subscription, request })
    }

    /// Follows the logs of partitions.
    pub(crate) fn of_logs(driver: Driver, request: LogRequest) -> Self {
        Self::new(driver, |subscription| Input::SubscribeLogs { subscription, request })
    }

    /// Reads the logs of partitions for one request. The caller takes each item at once, and drops
    /// the feed before it waits for anything else.
    pub(crate) fn of_fetch(driver: Driver, request: LogRequest) -> Self {
        Self::new(driver, |subscription| Input::FetchLogs { subscription, request })
    }

    fn new(driver: Driver, subscribe: impl FnOnce(SubscriptionId) -> Input) -> Self {
        let id = SubscriptionId(driver.name());
        let items = driver.add_subscription(id);
        driver.feed(subscribe(id));
        Self { driver, id, items, is_ready: false }
    }

    /// The next item; `None` after the last one.
    pub(crate) async fn next(&mut self) -> Option<Item> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    /// As [`Self::next`]. The last item counts as used.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        if std::mem::take(&mut self.is_ready) {
            self.driver.feed(Input::SubscriptionReady { subscription: self.id });
        }
        let item = std::task::ready!(self.items.poll_recv(context));
        match &item {
            // The core knows that this was the last: there is nothing left to tell it.
            Some(item) if item.is_last() => drop(self.driver.remove_subscription(self.id)),
            item => self.is_ready = item.is_some(),
        }
        Poll::Ready(item)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        if self.driver.remove_subscription(self.id) {
            self.driver.feed(Input::Unsubscribe { subscription: self.id });
        }
    }
}
