//! Why a command failed, and the exit code that says so.

use std::io;
use std::path::{Path, PathBuf};

use starling_client::{ClientError, TlsError as TlsProblem};
use starling_wire::{ErrorCode, ErrorKind};

use super::rows::RowError;
use starling_node::tls::TlsError;

/// Exit codes of the client commands; those of `starling node` are in its help. 0 is success, 2 an
/// invalid command line.
pub mod exit {
    /// Every failure without a code of its own.
    pub const OTHER: u8 = 1;
    /// `storage`: something is damaged.
    pub const DAMAGED: u8 = 1;
    /// `storage`: the data directory could not be read.
    pub const UNREADABLE: u8 = 2;
    /// Certificates are missing or unusable.
    pub const TLS: u8 = 5;
    /// There is no such key, no event of it in the requested range, or no such keyspace.
    pub const NOT_FOUND: u8 = 10;
    /// Nothing happened; the same command may succeed later.
    pub const NOTHING_HAPPENED: u8 = 11;
    /// It may or may not have happened.
    pub const UNKNOWN: u8 = 12;
    /// Nothing happened, and the same command will never succeed.
    pub const CHANGE_REQUEST: u8 = 13;
    /// Nothing happened; another node may accept it.
    pub const TRY_ELSEWHERE: u8 = 14;
    /// `status`: a node is down or needs help.
    pub const UNHEALTHY: u8 = 15;
    /// Ctrl-C or SIGTERM.
    pub const INTERRUPTED: u8 = 130;
}

/// A command's failure.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages show what the fields are")]
pub enum Failure {
    /// The cluster refused, or did not answer.
    #[error("{0}{hint}", hint = hint(.0))]
    Client(#[from] ClientError),
    /// A step has refused its transaction.
    #[error(transparent)]
    Step(Box<starling_client::RefusedStep>),
    /// A schema was refused, or stored values do not fit it.
    #[error("{0}")]
    Schema(String),
    /// A change of the ring may or may not have been decided.
    #[error("{0}. See `starling ring status`, or repeat the command")]
    Undecided(#[source] ClientError),
    /// The certificates for the connection are missing or unusable.
    #[error(
        "{0}: use --tls to name the directory with ca.pem, client.pem and client.key (`starling cert client` creates one)"
    )]
    Credentials(#[source] starling_client::transport::TlsError),
    /// Certificates could not be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A file of the user could not be read or written.
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    /// A row of the input is invalid.
    #[error(transparent)]
    Row(#[from] RowError),
    /// Some rows of an import were not written. `kind` is the worst outcome among them.
    #[error("{failed} of {rows} rows {verb}; the first: {first}", verb = verb(*kind))]
    Import { failed: u64, rows: u64, first: String, kind: ErrorKind },
    /// There is no such key.
    #[error("no such key: '{0}'")]
    NotFound(String),
    /// The value of the key has expired.
    #[error("no such key: '{key}': its value expired at {at}")]
    Expired { key: String, at: String },
    /// There is no such user, token or consumer group.
    #[error("there is no {0}")]
    Missing(String),
    /// The key had no value at the requested time.
    #[error("the key '{0}' had no value at that time")]
    NotFoundThen(String),
    /// The key has no events in the requested range.
    #[error("the key '{0}' has no events in that range")]
    NoEvent(String),
    /// There is no such keyspace.
    #[error("no such keyspace: '{0}' (`starling keyspace list` shows them all)")]
    NoKeyspace(String),
    /// The answer is incomplete.
    #[error("{0}")]
    Incomplete(String),
    /// The command line is invalid in a way that the parser cannot see.
    #[error("{0}")]
    Usage(String),
    /// Ctrl-C or SIGTERM came first.
    #[error("{0}")]
    Interrupted(String),
    /// Nodes are down or need help.
    #[error("{0}")]
    Unhealthy(String),
    /// The awaited condition did not come true in time.
    #[error("{0}")]
    Waited(String),
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
    /// The directory or bucket of a backup could not be read or written.
    #[error("{0}")]
    Target(String),
    /// A data directory or a backup is damaged.
    #[error("{0}")]
    Damaged(String),
    /// A data directory could not be read.
    #[error(transparent)]
    Unreadable(#[from] starling_storage::Error),
    /// The system denied access to a data directory.
    #[error("{path}: {source}", path = path.display())]
    CannotLook { path: PathBuf, source: io::Error },
    /// A directory contains no storage.
    #[error("{path} is not a node's data directory: it contains no `storage` directory", path = .0.display())]
    NoStorage(PathBuf),
    /// Standard output is closed or full.
    #[error("standard output: {0}")]
    Output(#[source] io::Error),
}

impl Failure {
    /// Adds the path to an error of a user's file.
    pub(crate) fn file(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::File { path: path.to_owned(), source }
    }

    /// The process's exit code. The match lists every variant, so that a new one does not compile
    /// without a code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Client(ClientError::Tls(_)) | Self::Credentials(_) | Self::Tls(_) => exit::TLS,
            Self::Client(error) if lacks_keyspace(error) => exit::NOT_FOUND,
            Self::Client(error) | Self::Undecided(error) => exit_of(error.kind()),
            Self::Import { kind, .. } => exit_of(*kind),
            Self::NotFound(_)
            | Self::Missing(_)
            | Self::NotFoundThen(_)
            | Self::Expired { .. }
            | Self::NoEvent(_)
            | Self::NoKeyspace(_) => exit::NOT_FOUND,
            Self::Waited(_) | Self::Incomplete(_) => exit::NOTHING_HAPPENED,
            Self::Row(error) if matches!(error.without_file(), RowError::Input { .. }) => {
                exit::OTHER
            }
            Self::Row(_) | Self::Step(_) | Self::Schema(_) => exit::CHANGE_REQUEST,
            Self::Usage(_) => 2,
            Self::Unhealthy(_) => exit::UNHEALTHY,
            Self::Interrupted(_) => exit::INTERRUPTED,
            Self::Damaged(_) => exit::DAMAGED,
            Self::Unreadable(_) | Self::CannotLook { .. } | Self::NoStorage(_) => exit::UNREADABLE,
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::Target(_) | Self::File { .. } | Self::System { .. } | Self::Output(_) => {
                exit::OTHER
            }
        }
    }

    /// Whether the reader of the output went away, as `head` does: that is not worth a message.
    pub fn is_quiet(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

fn lacks_keyspace(error: &ClientError) -> bool {
    let code = error.wire().map(|wire| wire.code);
    matches!(code, Some(ErrorCode::KeyspaceUnknown | ErrorCode::KeyspaceDropped))
        && error.kind() == ErrorKind::ChangeRequest
}

/// What to do on the command line about an error that any client may get.
fn hint(error: &ClientError) -> &'static str {
    match error {
        ClientError::NoNode(_) | ClientError::Tls(TlsProblem::NotTrusted { .. }) => {
            ". Check --connect (a running node's address) and --tls (the directory of this cluster's certificates)"
        }
        ClientError::UnknownNode(_) => ": `starling status` lists its nodes",
        ClientError::Unknown { .. } => ". Read the key before you repeat the write",
        _ if error.violation().is_some() => ". `starling schema show KEYSPACE` lists the fields",
        _ => "",
    }
}

/// What happened to rows whose worst failure is of this kind.
fn verb(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Unknown => "were not confirmed and may or may not have been written",
        ErrorKind::NothingHappened | ErrorKind::ChangeRequest | ErrorKind::TryElsewhere => {
            "were not written"
        }
    }
}

fn exit_of(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::NothingHappened => exit::NOTHING_HAPPENED,
        ErrorKind::Unknown => exit::UNKNOWN,
        ErrorKind::ChangeRequest => exit::CHANGE_REQUEST,
        ErrorKind::TryElsewhere => exit::TRY_ELSEWHERE,
    }
}
