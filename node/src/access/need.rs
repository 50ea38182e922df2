//! [`Need`]: the right that a request needs.

use starling_wire::{
    BackupRequest, ContractRequest, ErasuresRequest, GroupRequest, IndexRequest, QueueRequest,
    Request, RingEdit, RingRequest, StepOperation, TransactionStep,
};

use super::Right;

/// What a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    Nothing,
    /// This right in this keyspace.
    In(Right, &'a str),
    /// This right in all keyspaces.
    Everywhere(Right),
    /// This right in at least one keyspace.
    Anywhere(Right),
    /// This right in this consumer group.
    InGroup(Right, &'a str),
    /// The right to read the keyspace, and this right in the consumer group with the queue's name.
    /// An admin of the keyspace needs neither.
    InQueue {
        right: Right,
        keyspace: &'a str,
        queue: &'a str,
    },
    /// The right to read at least one keyspace or group. The list has the groups that the client may use.
    GroupList,
}

impl<'a> Need<'a> {
    /// What a step of a transaction needs: the same as alone.
    pub(crate) fn of_step(step: &'a TransactionStep) -> impl Iterator<Item = Self> {
        let rights: &[Right] = match step.operation {
            StepOperation::Check | StepOperation::Read => &[Right::Read],
            StepOperation::Write(_) => &[Right::Write],
            StepOperation::Update(_) => &[Right::Write, Right::Read],
        };
        rights.iter().map(|right| Self::In(*right, &step.keyspace))
    }

    /// What this request needs. Updates, transactions, and those of groups about offsets need more: see
    /// [`super::Access::check`].
    pub(crate) fn of(request: &'a Request) -> Self {
        match request {
            Request::Write { keyspace, .. }
            | Request::Append { keyspace, .. }
            | Request::AppendWithAliases { keyspace, .. }
            | Request::Update { keyspace, .. } => Self::In(Right::Write, keyspace),
            // The first step stands for the transaction. One without steps is refused anyway.
            Request::Transaction { steps } | Request::LabeledTransaction { steps, .. } => {
                steps.first().and_then(|step| Self::of_step(step).next()).unwrap_or(Self::Nothing)
            }
            Request::Get { keyspace, .. }
            | Request::History { keyspace, .. }
            | Request::Range { keyspace, .. }
            | Request::Scan { keyspace, .. }
            | Request::ScanAt { keyspace, .. }
            | Request::KeyspaceFacts { keyspace }
            | Request::CountEvents { keyspace, .. }
            | Request::Previous { keyspace, .. }
            | Request::Index {
                keyspace,
                request:
                    IndexRequest::List
                    | IndexRequest::Coverage { .. }
                    | IndexRequest::Query(_)
                    | IndexRequest::QueryWithin(..)
                    | IndexRequest::SelectInQuery(..)
                    | IndexRequest::SelectInScan(..),
            }
            | Request::Backup {
                keyspace,
                request: BackupRequest::Versions { .. } | BackupRequest::Describe,
                ..
            } => Self::In(Right::Read, keyspace),
            Request::KeyspaceCreate { settings }
            | Request::KeyspaceCreateWith { settings, .. }
            | Request::KeyspaceCreateExpiring { settings, .. }
            | Request::KeyspaceDefine { settings, .. } => Self::In(Right::Admin, &settings.name),
            Request::KeyspaceAlter { name, .. }
            | Request::KeyspaceDrop { name, .. }
            | Request::KeyspaceStep { name, .. }
            | Request::Backup { keyspace: name, .. }
            | Request::Index { keyspace: name, .. }
            | Request::Erase { keyspace: name, .. }
            | Request::Import { keyspace: name, .. } => Self::In(Right::Admin, name),
            Request::Group { request: GroupRequest::List, .. } => Self::GroupList,
            Request::Group { group, request: GroupRequest::Delete } => {
                Self::InGroup(Right::Admin, group)
            }
            Request::Group { group, .. } => Self::InGroup(Right::Read, group),
            Request::Queue { keyspace, queue, request } => Self::of_queue(keyspace, queue, request),
            Request::Contract { keyspace, request } => Self::of_contract(keyspace, request),
            Request::Ring(request) => Self::of_ring(request),
            Request::Erasures(ErasuresRequest::Hurry)
            | Request::RequireLogins(_)
            | Request::Standby(_)
            | Request::BackupTaken { .. } => Self::Everywhere(Right::Admin),
            Request::Erasures(ErasuresRequest::List(_)) => Self::Anywhere(Right::Read),
            Request::Topology { .. }
            | Request::Erasures(ErasuresRequest::Status)
            | Request::Load
            | Request::Users
            | Request::Status
            | Request::Release
            | Request::Usage
            | Request::Process
            | Request::Health
            | Request::KeyspaceStates
            | Request::KeyspaceLayouts
            | Request::KeyspaceDefinitions
            | Request::KeyspaceList => Self::Nothing,
        }
    }

    fn of_contract(keyspace: &'a str, request: &ContractRequest) -> Self {
        match request {
            ContractRequest::Get => Self::In(Right::Read, keyspace),
            ContractRequest::Alter { .. } | ContractRequest::Restore { .. } => {
                Self::In(Right::Admin, keyspace)
            }
            ContractRequest::Hashes => Self::Nothing,
        }
    }

    fn of_ring(request: &'a RingRequest) -> Self {
        match request {
            RingRequest::Change {
                edit: RingEdit::Replication { keyspace, .. },
                force: false,
                ..
            } => Self::In(Right::Admin, keyspace),
            RingRequest::Change { .. }
            | RingRequest::Throttle { .. }
            | RingRequest::Recover { .. } => Self::Everywhere(Right::Admin),
            RingRequest::Status
            | RingRequest::Placement
            | RingRequest::History
            | RingRequest::Join { .. } => Self::Nothing,
        }
    }

    fn of_queue(keyspace: &'a str, queue: &'a str, request: &QueueRequest) -> Self {
        let right = match request {
            QueueRequest::List if keyspace.is_empty() => return Self::Anywhere(Right::Read),
            QueueRequest::List | QueueRequest::Count => return Self::In(Right::Read, keyspace),
            // A worker's first use creates its queue.
            QueueRequest::Create(_)
            | QueueRequest::CreateFiltered(..)
            | QueueRequest::ListJobs { .. }
            | QueueRequest::ListDue { .. }
            | QueueRequest::Describe
            | QueueRequest::Receive { .. }
            | QueueRequest::Settle(_)
            | QueueRequest::DeadLetters { .. } => Right::Read,
            QueueRequest::Alter(_)
            | QueueRequest::Drop
            | QueueRequest::Rewind { .. }
            | QueueRequest::RunNow(_)
            | QueueRequest::GiveUp(_)
            | QueueRequest::RetryDead(_)
            | QueueRequest::ReviveDead(_)
            | QueueRequest::DropDead(_) => Right::Admin,
        };
        Self::InQueue { right, keyspace, queue }
    }
}
