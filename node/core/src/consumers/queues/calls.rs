//! [`Calls`]: a set of requests to the nodes that serve the partitions of a queue.
//!
//! Each request is retried until it is answered, at another node if the partition's server has
//! changed. This is safe because all these requests are idempotent.

use starling_clock::NodeId;
use starling_wire::{ErrorKind, WireError};

use super::{Link, PAUSE_MS, server_of};
use crate::base::types::Instant;
use crate::keyspaces::Keyspace;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};
use crate::runtime::context::OperationContext;

/// An unanswered request is sent again after this many milliseconds.
const REPEAT_MS: u64 = 2000;

#[derive(Debug)]
struct ServerCall {
    partition: u32,
    request: ServerRequest,
    /// The node that the request was last sent to. `None` before the first attempt and after a
    /// failure.
    asked: Option<NodeId>,
    due: Instant,
    answer: Option<QueueAnswer>,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Calls {
    calls: Vec<ServerCall>,
    /// The most recent transient error. It is reported if the client's request times out.
    pub(super) failure: Option<WireError>,
}

impl Calls {
    pub(super) fn new(requests: impl IntoIterator<Item = (u32, ServerRequest)>) -> Self {
        let due = Instant::default();
        let call = |(partition, request)| ServerCall {
            partition,
            request,
            asked: None,
            due,
            answer: None,
        };
        Self { calls: requests.into_iter().map(call).collect(), failure: None }
    }

    /// Records the response to the request with this index. A transient error schedules a retry
    /// instead.
    pub(super) fn handle_answer(&mut self, now: Instant, index: u32, answer: QueueAnswer) {
        let Some(call) = self.calls.get_mut(index as usize) else { return };
        match answer {
            QueueAnswer::Refused(error) if error.kind() != ErrorKind::ChangeRequest => {
                call.asked = None;
                call.due = now.plus_ms(PAUSE_MS);
                self.failure = Some(error);
            }
            answer => _ = call.answer.get_or_insert(answer),
        }
    }

    /// Makes all unanswered requests due, so that they are sent again immediately.
    pub(super) fn restart(&mut self) {
        self.calls.iter_mut().for_each(|call| call.due = Instant::default());
    }

    /// Sends the requests that are due, and those whose partition is now served by another node.
    /// Returns when to call this method again, or `None` once all requests are answered.
    pub(super) fn send(
        &mut self,
        context: &mut OperationContext<'_>,
        link: &mut Link,
        keyspace: &Keyspace,
        queue: &QueueName,
    ) -> Option<Instant> {
        let now = context.kernel.now.mono;
        for (index, call) in (0..).zip(&mut self.calls).filter(|(_, call)| call.answer.is_none()) {
            let node = server_of(context.kernel, keyspace, call.partition);
            if now < call.due && (call.asked.is_none() || call.asked == node) {
                continue;
            }
            call.asked = node;
            call.due = now.plus_ms(if node.is_some() { REPEAT_MS } else { PAUSE_MS });
            if let Some(node) = node {
                link.ask(context, node, index, queue, call.request.clone());
            }
        }
        self.calls.iter().filter(|call| call.answer.is_none()).map(|call| call.due).min()
    }

    /// Removes and returns the responses, in the order of the requests.
    pub(super) fn take_answers(&mut self) -> impl Iterator<Item = QueueAnswer> {
        std::mem::take(&mut self.calls).into_iter().filter_map(|call| call.answer)
    }
}
