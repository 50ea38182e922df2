//! Why the core refuses a request. [`Refusal`] is precise; [`WireError`] is what the client gets.
//!
//! Invariants:
//!
//! - The documentation of every variant says what happened to the write: callers need to know that
//!   first.
//! - The text says what to do about it.

use starling_clock::{NodeId, SkewError};
use starling_wire::{ErrorCode, WireError};

use crate::base::limits::{ERROR_TEXT_MAX, JOINED_MAX, KEYSPACES_MAX};
use crate::peer::WriteOutcome;

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nothing happened.
    #[error("the key is empty: a key has 1 to 4096 bytes")]
    KeyEmpty,
    /// Nothing happened.
    #[error("the key has {size} bytes, over the limit of {limit}: use a shorter key, or its hash")]
    KeyTooLarge {
        /// Bytes offered.
        size: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// Nothing happened.
    #[error(
        "the value has {size} bytes, over this node's limit of {limit}: split it, or raise limits.payload_size_max"
    )]
    PayloadTooLarge {
        /// Bytes offered.
        size: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// Nothing happened.
    #[error("no such keyspace: {name:?}; create it first (starling keyspace create)")]
    KeyspaceUnknown {
        /// The requested name, truncated.
        name: String,
    },
    /// Nothing happened.
    #[error(
        "keyspace {name:?} already exists with different settings ({difference}): choose another name, or change its settings (starling keyspace alter)"
    )]
    KeyspaceExists {
        /// Its name.
        name: String,
        /// The existing and the requested settings.
        difference: String,
    },
    /// Nothing happened.
    #[error("invalid keyspace name: use 1 to 249 of A-Z a-z 0-9 - _ .")]
    KeyspaceNameInvalid,
    /// Nothing happened.
    #[error("invalid keyspace settings: {0}")]
    KeyspaceSettingsInvalid(&'static str),
    /// Nothing happened.
    #[error(
        "the cluster has reached its limit of {KEYSPACES_MAX} keyspaces (1024 before data format 4): drop one (starling keyspace drop), or use key prefixes instead"
    )]
    KeyspacesFull,
    /// Nothing happened.
    #[error("other changes to keyspaces are in progress: try again")]
    KeyspacesBusy,
    /// Nothing happened.
    #[error(
        "the level needs {needed} replicas, but this keyspace has only {replicas}: lower the level"
    )]
    LevelTooLarge {
        /// Replicas that the level needs.
        needed: u8,
        /// N, or the number of members if that is less.
        replicas: usize,
    },
    /// Nothing happened.
    #[error("level ANY is only for writes: read at ONE or higher")]
    LevelNotForReads,
    /// Nothing happened.
    #[error("{0}")]
    OutOfBounds(&'static str),
    /// Nothing happened.
    #[error("{0}")]
    Malformed(&'static str),
    /// Nothing happened.
    #[error("the last stamp that this client has seen is {0}: reconnect")]
    ClockSkew(SkewError),
    /// Nothing happened: peers would refuse the write's stamp.
    #[error(
        "this node's next stamp would be {0}: use another node until the clocks have caught up"
    )]
    ClockAhead(SkewError),
    /// Nothing happened.
    #[error(
        "the request was routed for ring epoch {theirs}, but this node is at {ours}: refresh the topology"
    )]
    WrongEpoch {
        /// The epoch of the request.
        theirs: u64,
        /// The epoch of this node.
        ours: u64,
    },
    /// Nothing happened.
    #[error("the node is starting: try again")]
    Starting,
    /// Nothing happened.
    #[error(
        "the node does not know this keyspace, but others may: it hears from too few of them, or has just started"
    )]
    KeyspacesMissing,
    /// Nothing happened.
    #[error(
        "this node has a new disk and refuses writes until enough other nodes know about it: start those that are down (`starling status` names them), or use another node"
    )]
    NewDisk,
    /// Nothing happened.
    #[error("the node is stopping: use another")]
    Stopping,
    /// Nothing happened.
    #[error("this node's disk does not have everything yet: use another node")]
    Incomplete,
    /// Nothing happened.
    #[error("this node's disk does not answer in time: use another node")]
    DiskStalled,
    /// Nothing happened.
    #[error("this node does not hear from a majority of the cluster: use another node")]
    CutOff,
    /// Nothing happened.
    #[error("the keyspace was dropped")]
    KeyspaceDropped,
    /// Nothing happened.
    #[error(
        "keyspace {name:?} takes conditional writes only: say which version of the key the write follows (if_absent, if_version; over HTTP, If-None-Match and If-Match)"
    )]
    ConditionalOnly {
        /// Its name.
        name: String,
    },
    /// Nothing happened.
    #[error("this node does not hold partition {partition}: use node {}", one_of(homes))]
    NotHome {
        /// The partition of the keyspace.
        partition: u32,
        /// The nodes that hold it.
        homes: Vec<NodeId>,
    },
    /// Nothing happened.
    #[error("the node is busy with {in_flight} requests: slow down")]
    Overloaded {
        /// The number of requests in flight.
        in_flight: usize,
    },
    /// Nothing happened.
    #[error("the node that decides on conditional writes of this key cannot be asked: try again")]
    NotAsked,
    /// Nothing happened.
    #[error("too few replicas can tell which partition of the topic has this key: try again")]
    KeyNotPlaced,
    /// Nothing happened for this retry.
    #[error(
        "too few replicas can tell whether an earlier attempt of this request took effect: try again, or use another node"
    )]
    EarlierAttemptUnknown,
    /// Nothing happened for this retry; the first attempt is in flight.
    #[error("{JOINED_MAX} retries of this request are already waiting")]
    TooManyRetries,
    /// Nothing happened: no stamp could be given in time.
    #[error(
        "the node could not stamp the write in time: its disk is slow, or it has just started; try again"
    )]
    NoStamp,
    /// Nothing happened.
    #[error("the time that the client allowed for this attempt has passed: try again")]
    TooLate,
    /// Nothing was dispatched.
    #[error(
        "the level needs {needed} replicas, but only {reachable} of {replicas} are reachable: start more nodes, or lower the level"
    )]
    Unavailable {
        /// Reachable replicas.
        reachable: usize,
        /// Replicas that the level needs.
        needed: usize,
        /// Replicas of the key.
        replicas: usize,
    },
    /// The write MAY become visible later.
    #[error("only {acks} of {needed} replicas answered in time: retry with the same request id")]
    Timeout {
        /// Replicas that took it.
        acks: usize,
        /// Replicas that the level needs.
        needed: usize,
    },
    /// The write MAY become visible later: replicas refused it, but hints may still deliver it.
    #[error(
        "only {acks} of {needed} replicas accepted the write, and others refused it ({}): retry with the same request id",
        reason(outcome)
    )]
    Failed {
        /// Replicas that took it.
        acks: usize,
        /// Replicas that the level needs.
        needed: usize,
        /// The outcome at one of them.
        outcome: WriteOutcome,
    },
    /// The write MAY become visible later: connections were lost after it was sent.
    #[error(
        "only {acks} of {needed} replicas accepted the write before connections to others were lost: retry with the same request id"
    )]
    Lost {
        /// Replicas that took it.
        acks: usize,
        /// Replicas that the level needs.
        needed: usize,
    },
    /// Every replica refused it, and nothing is stored anywhere.
    #[error("every replica refused the write: {}", reason(outcome))]
    Refused {
        /// The outcome at one of them.
        outcome: WriteOutcome,
    },
    /// Nothing happened.
    #[error(
        "this node's storage stopped after a failed sync: use another node, and restart this one"
    )]
    StoragePoisoned,
    /// Nothing was written.
    #[error(
        "this node's disk is full: free some space (dropping a keyspace does), or use another node"
    )]
    DiskFull,
    /// Nothing happened.
    #[error("data on this node's disk is damaged and was not served: use another node")]
    Damaged,
    /// The change MAY happen later.
    #[error("only {nodes} of {needed} nodes have confirmed the change: repeat it, which is safe")]
    KeyspaceTimeout {
        /// Nodes that have it.
        nodes: usize,
        /// Nodes that must have it.
        needed: usize,
    },
    /// Nothing happened.
    #[error("this node has reached its limit of {0} change subscriptions: use another node")]
    SubscriptionsMax(usize),
    /// Nothing happened.
    #[error(
        "this needs data format {needed}, but the cluster uses {format}. It rises once all members are up, run a release that knows it, and have no lower cluster.format_max{}",
        if nodes.is_empty() { String::new() } else { format!(": see to node {}", all_of(nodes)) }
    )]
    OldFormat {
        /// The format that the request needs.
        needed: u32,
        /// The cluster's.
        format: u32,
        /// The members that hold it back.
        nodes: Vec<NodeId>,
    },
    /// Nothing happened.
    #[error(
        "a restore or an import that keeps stamps needs all nodes, but node {0} is not reachable: start it"
    )]
    ImportNeeds(NodeId),
    /// Nothing happened.
    #[error("this import has ended, or another one has taken its place in the keyspace")]
    NotImporting,
    /// Nothing happened.
    #[error("{0}")]
    Ring(String),
    /// Nothing happened.
    #[error("{0}")]
    Lifecycle(String),
    /// Nothing happened.
    #[error("another keyspace has the name {name:?}, and is never overwritten: drop it first")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// Nothing happened.
    #[error("invalid keyspace settings: {0}")]
    Replication(String),
    /// Nothing happened.
    #[error("this node is leaving the cluster: use another")]
    Leaving,
    /// Nothing happened.
    #[error("this node's disk does not take the new ring: use another node, and see to this one")]
    Outdated,
    /// Nothing happened.
    #[error("a transaction has held the key for longer than this attempt could wait: try again")]
    KeyLocked,
    /// Nothing happened.
    #[error(
        "keyspace {name:?} also takes plain writes, which no transaction can hold back: make it ordered (starling keyspace alter --ordered)"
    )]
    NotOrdered {
        /// The name of the keyspace.
        name: String,
    },
    /// Nothing happened.
    #[error(
        "{}: {name:?} takes writes again after `starling keyspace alter --writable`",
        starling_wire::READ_ONLY
    )]
    ReadOnly {
        /// The name of the keyspace.
        name: String,
    },
    /// Nothing happened for this attempt.
    #[error("the keyspace is becoming ordered or read-only, which needs all nodes: try again")]
    Sealing,
    /// Nothing happened for this attempt.
    #[error(
        "writes wait while the keyspace gets more partitions: try again, and if this lasts, repeat `starling keyspace grow`"
    )]
    Growing,
    /// The setting has changed, but writes from before MAY still take effect.
    #[error(
        "the change is stored, and finishes by itself once {0}: repeat the command to wait for that"
    )]
    SealUnfinished(String),
    /// Nothing happened.
    #[error("step {0}: {1}")]
    InStep(usize, Box<Refusal>),
    /// Nothing happened.
    #[error("{0}; nothing was written")]
    Unfit(Box<starling_schema::Violation>),
    /// Nothing happened.
    #[error(transparent)]
    SchemaInvalid(starling_schema::SchemaError),
    /// Nothing happened.
    #[error("{}{}", starling_wire::BREAKING_CHANGE, .0)]
    BreakingChange(String),
    /// Nothing happened.
    #[error("the transaction was given up, because {}: try again", .0.trim_end_matches(": try again"))]
    Undecided(String),
    /// Nothing happened.
    #[error(
        "a read of a past time could not wait for the transactions of that time to end: try again"
    )]
    PastUnsettled,
    /// The transaction may have happened, or may still happen.
    #[error("the transaction may have happened ({0}): retry with the same request id")]
    Unconfirmed(String),
}

impl Refusal {
    /// The code for the client. The match lists every variant, so that a new one does not compile
    /// until it is classified.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::KeyEmpty => ErrorCode::KeyEmpty,
            Self::KeyTooLarge { .. } => ErrorCode::KeyTooLarge,
            Self::PayloadTooLarge { .. } => ErrorCode::PayloadTooLarge,
            Self::KeyspaceUnknown { .. } => ErrorCode::KeyspaceUnknown,
            Self::NameTaken { .. } | Self::KeyspaceExists { .. } => ErrorCode::KeyspaceExists,
            Self::KeyspaceNameInvalid => ErrorCode::KeyspaceNameInvalid,
            Self::KeyspaceSettingsInvalid(_) | Self::Replication(_) => {
                ErrorCode::KeyspaceSettingsInvalid
            }
            Self::LevelTooLarge { .. } => ErrorCode::LevelTooLarge,
            Self::LevelNotForReads => ErrorCode::LevelNotForReads,
            Self::InStep(_, refusal) => refusal.code(),
            Self::OutOfBounds(_)
            | Self::Unfit(_)
            | Self::SchemaInvalid(_)
            | Self::BreakingChange(_)
            | Self::NotOrdered { .. }
            | Self::ReadOnly { .. }
            | Self::KeyspacesFull
            | Self::NotImporting
            | Self::Lifecycle(_)
            | Self::Ring(_) => ErrorCode::OutOfBounds,
            Self::Malformed(_) => ErrorCode::Malformed,
            Self::ClockSkew(_) | Self::ClockAhead(_) => ErrorCode::ClockSkew,
            Self::WrongEpoch { .. } => ErrorCode::WrongEpoch,
            Self::EarlierAttemptUnknown
            | Self::Starting
            | Self::OldFormat { .. }
            | Self::KeyspacesMissing
            | Self::Stopping
            | Self::Leaving
            | Self::Outdated
            | Self::NewDisk
            | Self::DiskStalled
            | Self::CutOff
            | Self::Incomplete => ErrorCode::NotReady,
            Self::KeyspaceDropped => ErrorCode::KeyspaceDropped,
            Self::ConditionalOnly { .. } => ErrorCode::ConditionalOnly,
            Self::NotHome { .. } => ErrorCode::NotHome,
            Self::Overloaded { .. }
            | Self::NotAsked
            | Self::KeyLocked
            | Self::Sealing
            | Self::Growing
            | Self::PastUnsettled
            | Self::Undecided(_)
            | Self::KeyNotPlaced
            | Self::TooManyRetries
            | Self::KeyspacesBusy
            | Self::TooLate
            | Self::NoStamp => ErrorCode::Overloaded,
            Self::Unavailable { .. } | Self::ImportNeeds(_) => ErrorCode::Unavailable,
            Self::Timeout { .. } | Self::KeyspaceTimeout { .. } | Self::SealUnfinished(_) => {
                ErrorCode::Timeout
            }
            Self::Failed { .. } | Self::Lost { .. } | Self::Unconfirmed(_) => ErrorCode::Failed,
            Self::Refused { outcome } => code_of_outcome(*outcome),
            Self::StoragePoisoned => ErrorCode::StoragePoisoned,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::Damaged => ErrorCode::Damaged,
            Self::SubscriptionsMax(_) => ErrorCode::SubscriptionsMax,
        }
    }
}

/// The code for a write that the replicas have refused with this outcome.
fn code_of_outcome(outcome: WriteOutcome) -> ErrorCode {
    match outcome {
        WriteOutcome::Full => ErrorCode::DiskFull,
        WriteOutcome::Skewed => ErrorCode::ClockSkew,
        WriteOutcome::NotHome => ErrorCode::WrongEpoch,
        WriteOutcome::Invalid => ErrorCode::PayloadTooLarge,
        WriteOutcome::Overloaded => ErrorCode::Overloaded,
        WriteOutcome::NoKeyspace | WriteOutcome::OtherDisks | WriteOutcome::NewDisk => {
            ErrorCode::NotReady
        }
        WriteOutcome::Applied
        | WriteOutcome::Older
        | WriteOutcome::Duplicate
        | WriteOutcome::Replaced
        | WriteOutcome::Late
        | WriteOutcome::Superseded(_)
        | WriteOutcome::Closed(_)
        | WriteOutcome::BelowFloor
        | WriteOutcome::Poisoned => ErrorCode::Failed,
    }
}

/// Nodes to choose from: `1, 2 or 3`.
fn one_of(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    match &nodes[..] {
        [others @ .., last] if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => nodes.concat(),
    }
}

/// Nodes that are all meant: `1, 2, 3`.
pub(crate) fn all_of(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Why a replica refused a write.
fn reason(outcome: &WriteOutcome) -> &'static str {
    match outcome {
        WriteOutcome::Full => "its disk is full, free some space",
        WriteOutcome::Poisoned => "its storage stopped after a failed sync",
        WriteOutcome::Overloaded => "it is busy",
        WriteOutcome::Skewed => "the stamp is too far ahead of the cluster's time",
        WriteOutcome::NoKeyspace => "it does not know the keyspace",
        WriteOutcome::NotHome => {
            "it does not hold this key: the nodes have different cluster.members"
        }
        WriteOutcome::Invalid => "the event is over its limits: give all nodes the same ones",
        WriteOutcome::OtherDisks => "a node's disk was just replaced",
        WriteOutcome::NewDisk => "its disk is new, and too few nodes know about it yet",
        WriteOutcome::Closed(_) | WriteOutcome::BelowFloor => "the event's stamp is too old",
        WriteOutcome::Applied
        | WriteOutcome::Older
        | WriteOutcome::Duplicate
        | WriteOutcome::Replaced
        | WriteOutcome::Late
        | WriteOutcome::Superseded(_) => "there is a newer event",
    }
}

impl From<Refusal> for WireError {
    fn from(refusal: Refusal) -> Self {
        let mut text = refusal.to_string();
        text.truncate(text.floor_char_boundary(ERROR_TEXT_MAX));
        Self::new(refusal.code(), text)
    }
}

/// Why the core cannot start. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The node is not one of the configured members.
    #[error("node {0} is not in cluster.members: add it, or correct node.id")]
    NotAMember(NodeId),
    /// A member has no address.
    #[error("member {0} has no address in cluster.members")]
    NoAddress(NodeId),
    /// Gossip's settings or this node's own state are out of bounds.
    #[error(transparent)]
    Gossip(#[from] starling_gossip::GossipError),
    /// The node is no longer a member.
    #[error(
        "this node was {}: to use its machine again, empty the data directory and join under a new id",
        if *is_dead { "declared dead" } else { "removed from the cluster" }
    )]
    Removed {
        /// An operator has declared it dead.
        is_dead: bool,
    },
    /// State that an earlier run stored cannot be read.
    #[error("cannot read {name:?} from storage: it was written by another release")]
    BadMeta {
        /// Its name.
        name: String,
    },
}
