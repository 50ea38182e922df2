//! [`QueueOperation`]: runs the handler of one client request about a queue, and carries out its
//! calls.
//!
//! Invariant: the client gets exactly one response, by its deadline at the latest.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_storage::KeyspaceId;
use starling_wire::{ErrorCode, Header, QueueRequest, QueueResponse, Request, Response, WireError};

use super::calls::Calls;
use super::{Link, TableRequester, cleanup, handlers, server_of};
use crate::base::error::Refusal;
use crate::base::types::{Client, Instant};
use crate::consumers::state_table::StateTable;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, RequestPurpose};
use crate::runtime::task::{self, PendingCall, Task};
use crate::runtime::work::{self, Mismatch, PeerEvent, Replied, Work};

/// What a handler can do. The *state table* is the internal keyspace in which queues store their state.
#[derive(Debug)]
pub(super) enum HandlerCall {
    /// Sends a request to the state table.
    Table(Request),
    /// Writes to the state table, within the time limit that the client has set for its attempt.
    WriteWithinClientLimit(Request),
    /// Sends requests to the nodes that serve these partitions, until all are answered.
    Servers(Vec<(u32, ServerRequest)>),
    /// Tells the queue's servers that its settings have changed. Has no reply.
    Reload,
    /// Deletes a key of the state table. Has no reply.
    Delete(Bytes),
    /// Deletes the keys with this prefix from the state table. Has no reply.
    DeleteAll(String),
}

/// The reply to a [`HandlerCall`].
#[derive(Debug)]
pub(super) enum HandlerReply {
    Table(Response),
    Servers(Vec<QueueAnswer>),
}

/// A handler's access to the node.
pub(super) type Context = task::Context<HandlerCall, HandlerReply>;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct QueueOperation {
    client: Client,
    header: Header,
    deadline: Instant,
    /// The code of the error at the deadline, which says whether the request may have had an effect.
    timeout_code: ErrorCode,
    queue: QueueName,
    task: Task<HandlerCall, HandlerReply, Result<QueueResponse, WireError>>,
    /// The requests to the partitions' servers that the handler waits for.
    server_requests: Option<Calls>,
}

impl QueueOperation {
    /// Starts a validated request. `new_id` becomes the queue's id if the request creates the queue.
    pub(super) fn new(
        kernel: &Kernel,
        (client, header): (Client, Header),
        queue: QueueName,
        request: QueueRequest,
        new_id: u64,
    ) -> Self {
        let is_read = request.is_read();
        let ids = handlers::Ids { new_queue: new_id, request: header.request };
        Self {
            client,
            header,
            deadline: kernel.deadline(&header),
            timeout_code: if is_read { ErrorCode::ReadTimeout } else { ErrorCode::Timeout },
            task: Task::new(|cx| handlers::handle(cx, queue.clone(), request, ids)),
            queue,
            server_requests: None,
        }
    }

    /// Takes a response of the state table. An error ends the round, so that the client need not wait
    /// for the other responses.
    pub(super) fn handle_stored(&mut self, reply_index: usize, response: Response) {
        if matches!(response, Response::Error(_)) {
            self.task.with_replies(|replies| {
                for reply in replies {
                    reply.get_or_insert_with(|| HandlerReply::Table(response.clone()));
                }
            });
        }
        self.task.deliver(reply_index, HandlerReply::Table(response));
    }

    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
        link: &mut Link,
        table: &mut StateTable<TableRequester>,
    ) -> Next {
        let result = loop {
            let (calls, result) = self.task.run(context.kernel);
            for call in calls {
                self.carry_out(call, context, link, table);
            }
            if let Some(result) = result {
                break result;
            }
            let mut wake_at = self.deadline;
            if let Some(calls) = &mut self.server_requests {
                let keyspace =
                    match context.kernel.named_keyspace_with(KeyspaceId(self.queue.keyspace)) {
                        Ok(keyspace) => keyspace,
                        Err(refusal) => break Err(refusal.into()),
                    };
                let Some(resend_at) = calls.send(context, link, &keyspace, &self.queue) else {
                    // `HandlerCall::Servers` is always alone in its round.
                    self.task.deliver(0, HandlerReply::Servers(calls.take_answers().collect()));
                    self.server_requests = None;
                    continue;
                };
                wake_at = wake_at.min(resend_at);
            }
            if context.kernel.now.mono < self.deadline {
                return Next::Wait(Some(wake_at));
            }
            break Err(self.timeout());
        };
        context.kernel.answer(self.client, result.map_or_else(Response::Error, Response::Queue));
        Next::Done
    }

    fn carry_out(
        &mut self,
        PendingCall { call, place }: PendingCall<HandlerCall>,
        context: &mut OperationContext<'_>,
        link: &mut Link,
        table: &mut StateTable<TableRequester>,
    ) {
        let sender = || {
            TableRequester::Operation(context.id, place.expect("table calls are always awaited"))
        };
        match call {
            HandlerCall::Table(request) => table.ask(sender(), request),
            HandlerCall::WriteWithinClientLimit(request) => {
                table.ask_within(&self.header, sender(), request);
            }
            HandlerCall::Servers(requests) => self.server_requests = Some(Calls::new(requests)),
            HandlerCall::Reload => self.tell_servers_to_reload(context.kernel, link),
            HandlerCall::Delete(key) => cleanup::delete(table, key),
            HandlerCall::DeleteAll(prefix) => cleanup::begin(table, prefix),
        }
    }

    /// Servers read the settings before they hand out jobs, so this message may be lost. It only lets
    /// workers that are already waiting notice the change sooner.
    fn tell_servers_to_reload(&self, kernel: &mut Kernel, link: &mut Link) {
        let Ok(keyspace) = kernel.keyspace_with(KeyspaceId(self.queue.keyspace)) else { return };
        let server = |partition| server_of(kernel, &keyspace, partition);
        let nodes: BTreeSet<NodeId> = (0..keyspace.partitions()).filter_map(server).collect();
        for node in nodes {
            link.send(kernel, node, 0, &self.queue, ServerRequest::Reload);
        }
    }

    fn timeout(&mut self) -> WireError {
        let failure = self.server_requests.take().and_then(|calls| calls.failure);
        let cause = failure.map_or_default(|error| format!(": {error}"));
        let message = format!("the replicas of the queue did not answer in time{cause}");
        WireError::new(self.timeout_code, message)
    }
}

impl Work for QueueOperation {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let RequestPurpose::Queue(index) = replied.purpose else { return Err(Mismatch) };
        let answer = match replied.reply {
            work::Reply::Queue(answer) => answer,
            work::Reply::Unsent => QueueAnswer::Refused(Refusal::NotAsked.into()),
            _ => return Err(Mismatch),
        };
        if let Some(calls) = &mut self.server_requests {
            calls.handle_answer(kernel.now.mono, index, answer);
        }
        Ok(())
    }

    fn handle_peer(&mut self, _: Instant, _: NodeId, _: PeerEvent) -> bool {
        self.server_requests.is_some()
    }

    fn handle_degraded(&mut self, _: &Kernel, _: NodeId) -> bool {
        self.server_requests.is_some()
    }

    fn handle_epoch(&mut self, _: &Kernel) -> bool {
        self.server_requests.iter_mut().for_each(Calls::restart);
        true
    }
}
