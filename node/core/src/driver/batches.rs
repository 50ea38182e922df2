//! Handles inputs that have arrived together as a batch.
//!
//! After an input, the core *settles*: all subsystems work until none has anything left to do. *Batchable*
//! inputs only begin or advance reads and writes, so the core settles once for several of them. Their
//! puts then share requests to the replicas, and their ordered writes share a round of cuts.
//!
//! Invariants:
//!
//! - The core is settled before and after every input that is not batchable.
//! - An operation is driven between any two of its replies.

use starling_wire::Request;

use crate::Core;
use crate::base::types::{Input, Now};
use crate::local::storage::StorageAnswer;
use crate::peer::PeerMessage;
use crate::runtime::operations::operation_of;

/// The most inputs in one batch. The limit bounds how long the first input waits to be acted on.
const BATCH_INPUTS_MAX: usize = 64;

impl Core {
    /// Handles one input that came at `now`, whose monotonic part never goes back.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.handle_all(now, [input]);
    }

    /// Handles inputs that came together, in their order.
    pub fn handle_all(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) {
        let kernel = &mut self.kernel;
        kernel.now = Now { mono: now.mono.max(kernel.now.mono), wall_ms: now.wall_ms };
        let mut batched = 0;
        for input in inputs {
            let is_batchable = input.is_batchable();
            if 0 < batched && (!is_batchable || self.replies_to_ready_operation(&input)) {
                self.settle_and_check();
                batched = 0;
            }
            self.route(input);
            batched += 1;
            if !is_batchable || batched == BATCH_INPUTS_MAX {
                self.settle_and_check();
                batched = 0;
            }
        }
        if 0 < batched {
            self.settle_and_check();
        }
    }

    fn settle_and_check(&mut self) {
        self.settle();
        self.check_subsystems();
    }

    /// Whether a batchable input is a reply to an operation that has not been driven since its last input.
    fn replies_to_ready_operation(&mut self, input: &Input) -> bool {
        let request = match input {
            Input::StorageDone { ticket, .. } => ticket.0,
            Input::Peer {
                message:
                    PeerMessage::Written { op, .. }
                    | PeerMessage::ReadDone { op, .. }
                    | PeerMessage::LogsDone { op, .. }
                    | PeerMessage::Judged { op, .. },
                ..
            } => *op,
            _ => return false,
        };
        let operation = operation_of(request);
        self.table_of(operation).is_some_and(|(table, _)| table.is_ready(operation))
    }
}

impl Input {
    /// Whether the core may take further inputs before it acts on this one. Such an input cannot
    /// change the ring, the keyspaces or the members' disks.
    pub fn is_batchable(&self) -> bool {
        match self {
            Self::Request { request, .. } => matches!(
                request,
                Request::Get { .. }
                    | Request::Write { .. }
                    | Request::Append { .. }
                    | Request::Update { .. }
                    | Request::Transaction { .. }
                    | Request::LabeledTransaction { .. }
            ),
            Self::Peer { message, .. } => matches!(
                message,
                PeerMessage::Write { .. }
                    | PeerMessage::Written { .. }
                    | PeerMessage::Read { .. }
                    | PeerMessage::ReadDone { .. }
                    | PeerMessage::Logs { .. }
                    | PeerMessage::LogsDone { .. }
                    | PeerMessage::Judge { .. }
                    | PeerMessage::Append { .. }
                    | PeerMessage::Ordered { .. }
                    | PeerMessage::Judged { .. }
            ),
            Self::StorageDone { answer, .. } => matches!(
                answer,
                StorageAnswer::Applied(_) | StorageAnswer::Event { .. } | StorageAnswer::Logs(_)
            ),
            _ => false,
        }
    }
}
