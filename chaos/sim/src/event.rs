//! [`Event`]: what happens in a simulated cluster, and how the trace records it.
//!
//! Invariants:
//!
//! - Each kind of event has its own number. The mark covers the content as far as that is cheap.

use starling_core::peer::PeerMessage;
use starling_core::storage::{StorageAnswer, StorageRequest};
use starling_core::types::{Input, Ticket};
use starling_wire::Response;

/// An event. It is small: large contents are boxed, in the queue and on the way to the core.
pub(super) enum Event {
    Input(Box<Input>),
    /// `connection` is the number of the connection that it was sent over.
    Arrival {
        from: usize,
        connection: u64,
        input: Box<Input>,
    },
    PeerGone(usize),
    /// The core gets the inputs that its node has gathered.
    Batch,
    Commit,
    Committed(Vec<(Ticket, StorageAnswer)>),
    Read(Ticket, Box<StorageRequest>),
    Sync,
    Work,
    /// The helper thread continues a flush or merge.
    Step,
    /// The writer installs finished flushes and merges.
    Finish,
    Dial(usize),
    Boot,
    /// The node crashes, and restarts later.
    Restart,
    FaultBegins(usize),
    FaultEnds(usize),
    LinkDies {
        a: usize,
        b: usize,
        connection: u64,
    },
    ClientActs(usize),
    /// A client checks whether it has waited long enough.
    ClientAlarm(usize),
    ConsumerActs(usize),
    MemberActs(usize),
    OperatorActs(usize),
    RingOperatorActs,
    TopicClientsAct,
    ExpiryClientsAct,
    ErasureClientsAct,
    QueueClientsAct,
    TransactionClientsAct,
    IndexClientsAct,
    /// Passes a result to the node's tasks for indexes, which then run.
    IndexTasks(Box<dyn FnOnce()>),
    /// A change of the ring that was aimed at another one.
    ChangeBegins(usize),
    Answered {
        operation: usize,
        response: Box<Response>,
    },
    Sample,
}

impl Event {
    pub(super) fn kind(&self) -> u8 {
        match self {
            Self::Input(_) => 0,
            Self::Arrival { .. } => 1,
            Self::PeerGone(_) => 2,
            Self::Commit => 3,
            Self::Committed(_) => 4,
            Self::Read(..) => 5,
            Self::Sync => 6,
            Self::Work => 7,
            Self::Dial(_) => 8,
            Self::Boot => 9,
            Self::FaultBegins(_) => 10,
            Self::FaultEnds(_) => 11,
            Self::LinkDies { .. } => 12,
            Self::ClientActs(_) => 13,
            Self::ClientAlarm(_) => 14,
            Self::Answered { .. } => 15,
            Self::Sample => 16,
            Self::Restart => 18,
            Self::Step => 23,
            Self::Finish => 24,
            Self::ConsumerActs(_) => 25,
            Self::MemberActs(_) => 26,
            Self::OperatorActs(_) => 27,
            Self::RingOperatorActs => 31,
            Self::ChangeBegins(_) => 32,
            Self::TopicClientsAct => 33,
            Self::ExpiryClientsAct => 36,
            Self::ErasureClientsAct => 39,
            Self::QueueClientsAct => 41,
            Self::TransactionClientsAct => 43,
            Self::IndexClientsAct => 48,
            Self::IndexTasks(_) => 45,
            Self::Batch => 49,
        }
    }

    /// A cheap fingerprint of the content.
    pub(super) fn mark(&self) -> u64 {
        match self {
            Self::Arrival { from, connection, input } => {
                let content = match &**input {
                    Input::Gossip { bytes, .. } | Input::PushPull { bytes, .. } => {
                        xxhash_rust::xxh3::xxh3_64(bytes)
                    }
                    Input::Peer { message, .. } => message_mark(message),
                    _ => 0,
                };
                content ^ (*from as u64) << 48 ^ connection << 32
            }
            Self::PeerGone(index)
            | Self::Dial(index)
            | Self::ClientActs(index)
            | Self::ConsumerActs(index)
            | Self::MemberActs(index)
            | Self::OperatorActs(index)
            | Self::ChangeBegins(index)
            | Self::ClientAlarm(index) => *index as u64,
            Self::Committed(answers) => {
                answers.iter().fold(0, |sum, (ticket, _)| ticket.0.wrapping_add(sum))
            }
            Self::Read(ticket, _) => ticket.0,
            Self::FaultBegins(fault) | Self::FaultEnds(fault) => *fault as u64,
            Self::Answered { operation, response } => {
                let content = match &**response {
                    Response::Written { stamp, .. } | Response::Appended { stamp, .. } => {
                        stamp.0.time.packed() ^ stamp.0.node.0 << 56
                    }
                    Response::Value { version: Some(version) } => version.stamp.0.time.packed(),
                    Response::Error(error) => error.code as u64,
                    _ => 0,
                };
                content ^ (*operation as u64) << 20
            }
            _ => 0,
        }
    }
}

fn message_mark(message: &PeerMessage) -> u64 {
    match message {
        PeerMessage::Write { op, events, .. } => op ^ (events.0.len() as u64) << 40,
        PeerMessage::Written { op, outcomes } => op ^ (outcomes.0.len() as u64) << 41,
        PeerMessage::Read { op, .. } => op ^ 1 << 60,
        PeerMessage::ReadDone { op, .. } => op ^ 1 << 61,
        PeerMessage::Propose { op, .. }
        | PeerMessage::Voted { op, .. }
        | PeerMessage::Keyspaces { op, .. }
        | PeerMessage::KeyspacesKept { op } => op ^ 1 << 62,
        PeerMessage::Disks { disks, answer, .. } => {
            (disks.0.len() as u64) << 42 | u64::from(*answer) << 63
        }
        PeerMessage::DisksKept { time, .. } => time ^ 1 << 59,
        PeerMessage::Judge { op, .. }
        | PeerMessage::Append { op, .. }
        | PeerMessage::Ordered { op, .. }
        | PeerMessage::Erase { op, .. }
        | PeerMessage::Erased { op, .. }
        | PeerMessage::Queue { op, .. }
        | PeerMessage::QueueDone { op, .. }
        | PeerMessage::Judged { op, .. } => op ^ 1 << 58,
        PeerMessage::Logs { op, requests, .. } => op ^ (requests.len() as u64) << 43,
        PeerMessage::LogsDone { op, answers, .. } => op ^ (answers.len() as u64) << 44,
        PeerMessage::Time { time_ms, .. } | PeerMessage::Times { time_ms, .. } => *time_ms,
        PeerMessage::Formats(formats) => formats.cluster.into(),
        PeerMessage::Ring(_) => 1 << 57,
        PeerMessage::Locks(_) => 1 << 56,
        PeerMessage::Awaited { keyspaces } => 1 << 55 | keyspaces.len() as u64,
        PeerMessage::SealPoll(poll) | PeerMessage::SealConfirmed { poll, .. } => {
            poll.seal ^ 1 << 54
        }
    }
}

/// Describes an event for the trace.
pub(super) fn describe(event: &Event) -> String {
    match event {
        Event::Input(input) => format!("{input:?}"),
        Event::Arrival { from, input, .. } => format!("from n{}: {input:?}", from + 1),
        Event::PeerGone(peer) => format!("n{} is gone", peer + 1),
        Event::Batch => "handles its gathered inputs".to_owned(),
        Event::Commit => "commit".to_owned(),
        Event::Committed(answers) => format!("committed {answers:?}"),
        Event::Read(ticket, request) => format!("read {ticket:?} {request:?}"),
        Event::Sync => "sync".to_owned(),
        Event::Work => "work".to_owned(),
        Event::Step => "carries on with a job".to_owned(),
        Event::Finish => "ends a job".to_owned(),
        Event::Dial(peer) => format!("dials n{}", peer + 1),
        Event::Boot => "starts".to_owned(),
        Event::Restart => "is restarted".to_owned(),
        Event::FaultBegins(fault) => format!("fault {fault} begins"),
        Event::FaultEnds(fault) => format!("fault {fault} ends"),
        Event::LinkDies { a, b, .. } => format!("n{} and n{} give up", a + 1, b + 1),
        Event::ClientActs(client) => format!("client {client} acts"),
        Event::ClientAlarm(client) => format!("client {client} checks its timer"),
        Event::Answered { operation, response } => format!("operation {operation}: {response:?}"),
        Event::ConsumerActs(consumer) => format!("consumer {consumer} acts"),
        Event::OperatorActs(alteration) => format!("the operator turns to change {alteration}"),
        Event::RingOperatorActs => "the operator looks at the ring".to_owned(),
        Event::ChangeBegins(fault) => format!("change {fault} begins"),
        Event::MemberActs(member) => format!("member {member} acts"),
        Event::TopicClientsAct => "the clients of topics act".to_owned(),
        Event::ExpiryClientsAct => "the clients of expiry act".to_owned(),
        Event::ErasureClientsAct => "the clients that erase act".to_owned(),
        Event::TransactionClientsAct => "the clients of transactions act".to_owned(),
        Event::QueueClientsAct => "the clients of queues act".to_owned(),
        Event::IndexClientsAct => "the clients of indexes act".to_owned(),
        Event::IndexTasks(_) => "the tasks for indexes run".to_owned(),
        Event::Sample => "sample".to_owned(),
    }
}
