//! [`Calls`]: questions to the nodes that serve some partitions of a queue. Each is repeated, at
//! another node if need be, until it has an answer. All of them can be repeated without harm.

use starling_clock::NodeId;
use starling_wire::{ErrorKind, WireError};

use super::{Link, PAUSE_MS, server_of};
use crate::base::types::Instant;
use crate::keyspaces::Keyspace;
use crate::peer::{QueueAnswer, QueueAsk, QueueName};
use crate::runtime::asker::Asker;

/// A question without an answer is sent again after this many milliseconds.
const REPEAT_MS: u64 = 2000;

#[derive(Debug)]
struct Call {
    partition: u32,
    ask: QueueAsk,
    /// The node that was asked last, unless that has failed.
    asked: Option<NodeId>,
    due: Instant,
    answer: Option<QueueAnswer>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: Vec<Call>,
    /// The last failure that may pass.
    pub(super) failure: Option<WireError>,
}

impl Calls {
    pub(super) fn new(asks: impl IntoIterator<Item = (u32, QueueAsk)>) -> Self {
        let due = Instant::default();
        let call = |(partition, ask)| Call { partition, ask, asked: None, due, answer: None };
        Self { calls: asks.into_iter().map(call).collect(), failure: None }
    }

    /// Takes the answer to the call with this index.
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

    /// Sends all open questions again.
    pub(super) fn restart(&mut self) {
        self.calls.iter_mut().for_each(|call| call.due = Instant::default());
    }

    /// Sends the questions that are due, or whose node is no longer on duty. Returns when to call
    /// again, or `None` once all have their answers.
    pub(super) fn send(
        &mut self,
        asker: &mut Asker<'_>,
        link: &mut Link,
        keyspace: &Keyspace,
        queue: &QueueName,
    ) -> Option<Instant> {
        let now = asker.kernel.now.mono;
        for (index, call) in (0..).zip(&mut self.calls).filter(|(_, call)| call.answer.is_none()) {
            let node = server_of(asker.kernel, keyspace, call.partition);
            if now < call.due && (call.asked.is_none() || call.asked == node) {
                continue;
            }
            call.asked = node;
            call.due = now.plus_ms(if node.is_some() { REPEAT_MS } else { PAUSE_MS });
            if let Some(node) = node {
                link.ask(asker, node, index, queue, call.ask.clone());
            }
        }
        self.calls.iter().filter(|call| call.answer.is_none()).map(|call| call.due).min()
    }

    /// The answers, in the order of the questions.
    pub(super) fn take_answers(&mut self) -> impl Iterator<Item = QueueAnswer> {
        std::mem::take(&mut self.calls).into_iter().filter_map(|call| call.answer)
    }
}
