//! The commands that talk to a cluster: how they connect, and the arguments that they share.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Args, Subcommand};
use starling_client::{
    Client, ClientConfig, Credentials, Durability, Keyspace, Level, TlsFiles, Write,
};
use starling_node::units::{self, UnitError};
use tokio::signal::unix::{SignalKind, signal};

use super::output::Out;
use super::{
    Failure, append, certificates, changes, data, erase, export, groups, hot, import, index,
    keyspace, queue, republish, ring, schema, status, transaction, update, user,
};
use starling_node::config::Address;

/// How long to wait until the nodes know that a command has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// How to reach the cluster.
#[derive(Clone, Debug, Args)]
pub struct ConnectArgs {
    /// Comma-separated node addresses; one reachable node is enough to find the rest.
    #[arg(
        long,
        global = true,
        env = "STARLING_CONNECT",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:7400",
        value_parser = clap::value_parser!(Address)
    )]
    pub connect: Vec<Address>,
    /// Directory with ca.pem, client.pem and client.key. A node that is started without
    /// certificates creates such a directory in its data directory.
    #[arg(
        long,
        global = true,
        env = "STARLING_TLS",
        value_name = "DIR",
        default_value = "starling-data/tls"
    )]
    pub tls: PathBuf,
    /// How long to wait for the cluster, retries included. A write that is not confirmed in time
    /// may still have happened (exit code 12).
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON value per line.
    #[arg(long, global = true, help_heading = Resettable::Reset)]
    pub json: bool,
}

impl ConnectArgs {
    /// Connects.
    ///
    /// # Errors
    /// [`Failure::Credentials`] without certificates, [`Failure::Client`] if no node answers.
    pub async fn connect(&self) -> Result<Client, Failure> {
        let files = TlsFiles::of_client(&self.tls);
        let credentials = Credentials::from_files(&files).map_err(Failure::Credentials)?;
        let mut config = ClientConfig::new(self.connect.iter().map(Address::as_str), credentials);
        config.request_timeout = self.timeout;
        config.connect_timeout = config.connect_timeout.min(self.timeout);
        Ok(Client::connect(config).await?)
    }
}

/// Which keyspace.
#[derive(Clone, Debug, Args)]
pub struct KeyspaceArg {
    /// The keyspace. `default` always exists; create others with `starling keyspace create`.
    #[arg(short, long, default_value = "default", value_name = "NAME")]
    pub keyspace: String,
}

impl KeyspaceArg {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.keyspace
    }

    /// The keyspace, accessed by `client`.
    pub fn of(&self, client: &Client) -> Keyspace {
        client.keyspace(self.keyspace.as_str())
    }
}

/// How a read is done.
#[derive(Clone, Debug, Args)]
pub struct ReadArgs {
    /// How many replicas must answer: one, two, quorum, all, or a number [default: the keyspace's
    /// read level]. A lower level tolerates more failed nodes, but may miss the newest event.
    #[arg(short, long)]
    pub level: Option<Level>,
}

/// How a write is done.
#[derive(Clone, Debug, Args)]
pub struct WriteArgs {
    /// How many replicas must confirm the write: one, two, quorum, all, a number, or any (a hint,
    /// which another node keeps for an unreachable replica, counts too) [default: the keyspace's
    /// write level]. A lower level tolerates more failed nodes, but reads may miss the event for a
    /// while.
    #[arg(short, long)]
    pub level: Option<Level>,
    /// When a replica confirms the write: sync (once it is on disk) or interval (shortly before it
    /// is on disk: faster, but the write is lost if all replicas crash at once) [default: the
    /// keyspace's durability].
    #[arg(short, long)]
    pub durability: Option<Durability>,
}

impl WriteArgs {
    /// Sets the options that were given.
    pub(crate) fn apply(&self, mut write: Write) -> Write {
        if let Some(level) = self.level {
            write = write.level(level);
        }
        if let Some(durability) = self.durability {
            write = write.durability(durability);
        }
        write
    }
}

/// Commands that talk to a cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Write a value.
    Put(data::PutArgs),
    /// Write several events of a key atomically.
    ///
    /// The events get consecutive offsets in the log of their partition, and no read shows only
    /// some of them. The last event becomes the value of the key, and its stamp is printed.
    Append(append::AppendArgs),
    /// Change fields of a JSON value, and print the new value.
    ///
    /// All changes are applied atomically and exactly once, even if other updates of the key run at
    /// the same time. The value keeps its headers.
    Update(update::UpdateArgs),
    /// Write, check and read several keys atomically, and print the result of each step.
    ///
    /// The steps may be on any keys of ordered keyspaces. All of them happen, or none. If a
    /// step is refused, the error names it.
    Transaction(transaction::TransactionArgs),
    /// Read the newest value of a key.
    Get(data::GetArgs),
    /// Delete a key; its history is kept.
    #[command(visible_alias = "delete")]
    Del(data::DelArgs),
    /// Erase keys: permanently remove their values from histories, logs and indexes.
    ///
    /// Afterwards no request returns the erased values, and consumers get a delete that is marked
    /// as an erasure. The bytes are removed from the disks later: see --status and --now. Backups
    /// keep the values until those backups are pruned.
    Erase(erase::EraseArgs),
    /// Show all events of a key, oldest first.
    History(data::HistoryArgs),
    /// List keys and their values, partition by partition.
    Scan(data::ScanArgs),
    /// Find keys by a field of their values, using a secondary index.
    Query(index::QueryArgs),
    /// Create, list and drop secondary indexes.
    #[command(subcommand)]
    Index(index::Command),
    /// Import an export, JSON, CSV or the dump of another database. Files may be compressed.
    ///
    /// An export needs no options: it restores every value byte for byte, into the keyspace it came
    /// from or the one named by -k. The keyspace must exist, unless --keep-stamps is given.
    ///
    /// In any other file, each row becomes an event, and --key names the field that holds its key.
    /// Rows with the same key, or in the same partition of a topic, are written in file order.
    /// Importing a file twice writes every row twice, the second time as a newer event.
    ///
    /// If the keyspace has a schema, the columns of a table get their types from it, and a row that
    /// does not fit it is a bad row.
    Import(Box<import::ImportArgs>),
    /// Export a keyspace to a file.
    ///
    /// Writes every key and value as JSON lines that `starling import` restores byte for byte. The
    /// export is not a snapshot: a key that changes meanwhile is written with the value that it has
    /// when the export reaches it.
    Export(export::ExportArgs),
    /// Stream the events of a keyspace.
    ///
    /// Each event appears once, and the events of a partition appear in the order of its log. The
    /// log is the same at every node. An event enters it a few milliseconds after it was written.
    Changes(changes::ChangesArgs),
    /// Publish the current value of every key again, for consumers of a log that has lost keys.
    ///
    /// Each key gets a new version with the same value, headers and expiry, and with the header
    /// `starling.snapshot`. So a conditional write that expects the previous version conflicts, and
    /// event stores (--conditional-only) refuse the command. Other programs can keep writing at
    /// quorum: no old value follows a newer one.
    Republish(republish::RepublishArgs),
    /// Show the state of the cluster.
    ///
    /// For health checks: the exit code is 0 if all nodes are healthy, 15 if a node is down or
    /// needs attention, and 11 if no node can be reached. A damaged, full or stalled disk needs
    /// attention, as do a cut link and a log that stands still. With one of the --wait options,
    /// the exit code is 0 once the condition holds, and 11 if --timeout passes first.
    Status(status::StatusArgs),
    /// Show the keys and partitions with the most requests.
    ///
    /// The rates cover the last 5 to 10 seconds, at all nodes that store data. Nodes count requests
    /// in a fixed amount of memory, so a rate may be slightly too low when many keys are in use.
    Hot(hot::HotArgs),
    /// Show which nodes hold which keys, or add, remove and replace nodes.
    ///
    /// The cluster keeps serving all requests while the ring changes, and there is nothing to clean
    /// up afterwards. A command that is given during a change modifies that change. With --wait,
    /// the exit code is 11 if the change was cancelled.
    Ring(ring::RingArgs),
    /// Create, alter, drop and show keyspaces.
    #[command(subcommand)]
    Keyspace(keyspace::Command),
    /// Set, show and check the JSON Schema of a keyspace, and name its owner.
    #[command(subcommand)]
    Schema(schema::Command),
    /// Show, reset and delete consumer groups.
    #[command(subcommand)]
    Groups(groups::Command),
    /// Work on the jobs of a queue, and manage queues and their dead letters.
    ///
    /// A queue hands out each write of a keyspace as a job, to any number of workers. The jobs of
    /// one key come one at a time, in order. A job that fails is retried, and becomes a dead letter
    /// after its last attempt.
    #[command(subcommand)]
    Queue(queue::Command),
    /// Manage users and their rights. They apply on nodes that have `access.enabled` set.
    #[command(subcommand)]
    User(user::Command),
}

/// Connects and runs a command.
///
/// # Errors
/// [`Failure`], with its exit code.
pub(crate) async fn run(connect: &ConnectArgs, mut command: ClientCommand) -> Result<(), Failure> {
    let out = Out::new(connect.json);
    // Errors that need no cluster are reported without one, and standard input may take longer than
    // a connection lasts.
    match &mut command {
        ClientCommand::Put(args) => args.read_value(out)?,
        ClientCommand::Append(args) => args.read_values(out)?,
        ClientCommand::Transaction(args) => args.read()?,
        ClientCommand::Import(args) => args.open()?,
        ClientCommand::Export(args) => args.check()?,
        ClientCommand::Ring(args) => args.check()?,
        ClientCommand::Schema(args) => args.prepare()?,
        _ => {}
    }
    let waits = matches!(&command, ClientCommand::Status(args) if args.waits());
    let connecting = async {
        if waits { status::connect_with_retries(connect).await } else { connect.connect().await }
    };
    let run = async |client: &Client| match command {
        ClientCommand::Put(args) => data::put(client, out, args).await,
        ClientCommand::Append(args) => append::run(client, out, args).await,
        ClientCommand::Update(args) => update::run(client, out, args).await,
        ClientCommand::Transaction(args) => transaction::run(client, out, args).await,
        ClientCommand::Get(args) => data::get(client, out, args).await,
        ClientCommand::Del(args) => data::del(client, out, args).await,
        ClientCommand::Erase(args) => erase::run(client, out, args, connect.timeout).await,
        ClientCommand::History(args) => data::history(client, out, args).await,
        ClientCommand::Scan(args) => data::scan(client, out, args).await,
        ClientCommand::Query(args) => index::query(client, out, args).await,
        ClientCommand::Index(args) => index::run(client, out, args).await,
        ClientCommand::Import(args) => import::run(client, out, *args).await,
        ClientCommand::Export(args) => export::run(client, out, args).await,
        ClientCommand::Changes(args) => changes::run(client, out, args).await,
        ClientCommand::Republish(args) => republish::run(client, out, args).await,
        ClientCommand::Status(args) => status::status(client, out, args, connect.timeout).await,
        ClientCommand::Hot(args) => hot::run(client, out, args).await,
        ClientCommand::Ring(args) => ring::run(client, out, args).await,
        ClientCommand::Keyspace(args) => keyspace::run(client, out, args, connect.timeout).await,
        ClientCommand::Schema(args) => schema::run(client, out, args).await,
        ClientCommand::Groups(args) => groups::run(client, out, args).await,
        ClientCommand::Queue(args) => Box::pin(queue::run(client, out, args)).await,
        ClientCommand::User(args) => user::run(client, out, args).await,
    };
    connected(connect, connecting, run).await
}

/// Runs a command with the client that `connecting` gives, whose certificates are kept up to date.
pub(crate) async fn connected(
    connect: &ConnectArgs,
    connecting: impl Future<Output = Result<Client, Failure>>,
    command: impl AsyncFnOnce(&Client) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let out = Out::new(connect.json);
    let files = TlsFiles::of_client(&connect.tls);
    // If they cannot be read, connecting fails.
    let certificates = files.read().ok();
    let client = connecting.await?;
    let done = tokio::select! {
        done = command(&client) => done,
        never = certificates::watch(&client, out, &files, certificates) => match never {},
    };
    // Nodes that are gone do not confirm the close.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, client.close()).await;
    done
}

/// Waits for Ctrl-C or SIGTERM.
pub(super) async fn interrupt() {
    let signals = [SignalKind::interrupt(), SignalKind::terminate()].map(signal);
    let [Ok(mut interrupt), Ok(mut terminate)] = signals else {
        // Then they end the process by themselves.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Parses a timeout.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    match units::duration(text) {
        Ok(timeout) if !timeout.is_zero() => Ok(timeout),
        Err(error) if error != UnitError::Duration => Err(error.to_string()),
        _ => Err("expected a duration of more than zero, such as 10s or 500ms".to_owned()),
    }
}
