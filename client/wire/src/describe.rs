//! [`Request::describe`]: what metrics, the slow log and the clients' retries know about each request.
//!
//! The match has no catch-all, so a new request does not compile until it is described.

use crate::{Action, IndexRequest, Level, QueueRequest, Request};

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Description<'a> {
    /// The label `kind` of its metrics.
    pub name: &'static str,
    /// How long it normally takes.
    pub duration: DurationClass,
    /// How many replicas it waits for.
    pub level: RequestedLevel<'a>,
}

/// How long a healthy node may take for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationClass {
    /// It reads or writes the keys of one partition, in a few round trips.
    Keys,
    /// It may wait for other transactions.
    Transaction,
    /// It reads a page of a scan, a history or a query.
    Page,
    /// It may keep nodes busy for long, as a page of a restore does. A retry repeats all that work.
    Long,
    /// It comes from an operator, a consumer group or a queue's worker. Such requests may wait by design.
    Control,
}

/// The consistency level of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedLevel<'a> {
    /// Levels do not apply to it.
    None,
    /// The level that the request names, or always uses.
    Given(Level),
    /// The default of this keyspace for reads.
    ReadDefault(&'a str),
    /// The default of this keyspace for writes.
    WriteDefault(&'a str),
}

impl Request {
    /// Classifies the request.
    pub fn describe(&self) -> Description<'_> {
        use DurationClass::{Control, Keys, Long, Page, Transaction};
        use RequestedLevel::{Given, ReadDefault, WriteDefault};

        let quorum = Given(Level::Quorum);
        let read = |keyspace, level: &Option<Level>| level.map_or(ReadDefault(keyspace), Given);
        let control = |name| (name, Control, RequestedLevel::None);
        let long = |name| (name, Long, RequestedLevel::None);
        let (name, duration, level) = match self {
            Self::Write { action, keyspace, level, .. } => {
                let name = if *action == Action::Put { "put" } else { "delete" };
                (name, Keys, level.map_or(WriteDefault(keyspace), Given))
            }
            Self::Append { .. } | Self::AppendWithAliases { .. } => ("append", Keys, quorum),
            Self::Update { .. } => ("update", Keys, quorum),
            Self::Transaction { .. } | Self::LabeledTransaction { .. } => {
                ("transaction", Transaction, quorum)
            }
            Self::Get { keyspace, level, .. } => ("get", Keys, read(keyspace, level)),
            Self::History { keyspace, level, .. } => ("history", Page, read(keyspace, level)),
            Self::Scan { keyspace, level, .. } | Self::Range { keyspace, level, .. } => {
                ("scan", Page, read(keyspace, level))
            }
            Self::ScanAt { keyspace, scan } => ("scan", Page, read(keyspace, &scan.level)),
            Self::Index { keyspace, request: IndexRequest::SelectInScan(scan, _) } => {
                ("scan", Page, read(keyspace, &scan.level))
            }
            Self::Previous { .. } => ("history", Page, RequestedLevel::None),
            Self::Index { request, .. } if request.is_query() => ("query", Page, quorum),
            Self::Index { request, .. } if request.is_change() => control("index"),
            Self::Index { .. } => long("index"),
            Self::Import { .. } => long("import"),
            Self::Backup { .. } => long("backup"),
            Self::BackupTaken { .. } => control("backup"),
            Self::Erase { .. } => control("erase"),
            Self::Erasures(_) => control("erasures"),
            Self::KeyspaceCreate { .. }
            | Self::KeyspaceCreateWith { .. }
            | Self::KeyspaceCreateExpiring { .. }
            | Self::KeyspaceDefine { .. } => control("keyspace_create"),
            Self::KeyspaceList
            | Self::KeyspaceLayouts
            | Self::KeyspaceDefinitions
            | Self::KeyspaceStates => control("keyspace_list"),
            Self::KeyspaceAlter { .. } | Self::KeyspaceStep { .. } => control("keyspace_alter"),
            Self::Contract { .. } => control("schema"),
            Self::Standby(_) => control("standby"),
            Self::KeyspaceDrop { .. } => control("keyspace_drop"),
            Self::Usage | Self::KeyspaceFacts { .. } | Self::CountEvents { .. } => control("usage"),
            Self::Users | Self::RequireLogins(_) => control("users"),
            Self::Topology { .. } => control("topology"),
            Self::Status => control("status"),
            Self::Process => control("process"),
            Self::Health => control("health"),
            Self::Release => control("release"),
            Self::Ring(_) => control("ring"),
            Self::Load => control("load"),
            Self::Group { .. } => control("group"),
            Self::Queue { request: QueueRequest::Receive { .. }, .. } => control("receive"),
            Self::Queue { request: QueueRequest::Settle(_), .. } => control("settle"),
            Self::Queue { .. } => control("queue"),
        };
        Description { name, duration, level }
    }
}
