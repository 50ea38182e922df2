//! [`Kind`]: the kinds of requests whose progress is checked, and the clients that make them.

use std::time::Duration;

/// A Kafka producer turns to another broker after this long.
pub(super) const PRODUCER_TIMEOUT: Duration = Duration::from_secs(1);

/// A kind of request. Those whose names say nothing else go through the Rust library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Put,
    Get,
    Update,
    Append,
    Query,
    /// A consumer that follows the keyspace receives the row.
    Follow,
    Commit,
    /// A member joins a group, and gets its partitions.
    Join,
    Erase,
    Alter,
    Transaction,
    /// A worker gets a job of a queue, and acknowledges it.
    Job,
    HttpPut,
    HttpUpdate,
    HttpBatch,
    HttpQuery,
    Produce,
}

/// The rounds that the clients repeat, one client each. All requests of a round are about the same
/// new row.
pub(super) const ROUNDS: [&[Kind]; 15] = [
    &[Kind::Put, Kind::Get],
    &[Kind::Update],
    &[Kind::Append],
    &[Kind::Put, Kind::Query],
    &[Kind::Put, Kind::Follow],
    &[Kind::Commit],
    &[Kind::Join],
    &[Kind::Put, Kind::Erase],
    &[Kind::Alter],
    &[Kind::Transaction],
    &[Kind::Put, Kind::Job],
    &[Kind::HttpUpdate],
    &[Kind::HttpBatch],
    &[Kind::HttpPut, Kind::HttpQuery],
    &[Kind::Produce],
];

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "a put",
            Self::Get => "a get",
            Self::Update => "an update",
            Self::Append => "an append",
            Self::Query => "a query",
            Self::Follow => "a consumer's event",
            Self::Commit => "a commit",
            Self::Join => "a member's join",
            Self::Erase => "an erasure",
            Self::Alter => "a change of a keyspace",
            Self::Transaction => "a transaction",
            Self::Job => "a job",
            Self::HttpPut => "a put by HTTP",
            Self::HttpUpdate => "an update by HTTP",
            Self::HttpBatch => "a batch by HTTP",
            Self::HttpQuery => "a query by HTTP",
            Self::Produce => "a producer's batch",
        }
    }

    /// How long the client waits for a node that has failed before it turns to another one, as
    /// `ClientConfig::silence_timeout` describes. G26 allows this on top of its bounds.
    pub(super) fn failover(self) -> Duration {
        match self {
            Self::Query => Duration::from_millis(500),
            Self::Follow
            | Self::Commit
            | Self::Join
            | Self::Erase
            | Self::Alter
            | Self::Transaction
            | Self::Job => Duration::from_secs(1),
            Self::Produce => PRODUCER_TIMEOUT,
            // The library hedges requests for keys within moments, and HTTP goes to sound nodes.
            Self::Put
            | Self::Get
            | Self::Update
            | Self::Append
            | Self::HttpPut
            | Self::HttpUpdate
            | Self::HttpBatch
            | Self::HttpQuery => Duration::ZERO,
        }
    }

    /// How long the client pauses after such a request.
    pub(super) fn pause(self) -> Duration {
        match self {
            // These make work for every node.
            Self::Join | Self::Erase | Self::Alter => Duration::from_millis(300),
            // The next request of the round must find a row that was just written.
            Self::Put | Self::HttpPut => Duration::ZERO,
            _ => Duration::from_millis(100),
        }
    }
}
