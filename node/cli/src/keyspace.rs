//! `starling keyspace`: creates, alters, drops, brings back and shows keyspaces.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use starling_client::{
    Client, ClientError, Contract, Durability, KeyspaceDefinition, KeyspaceSetting,
    KeyspaceSettings, KeyspaceUsage, Level, LogRetention,
};

use super::output::{Out, count, printable, size};
use super::{Failure, backup, confirm, ring, schema};
use starling_core::keyspaces::default_replication;
use starling_node::io::time::utc;
use starling_node::usage::{Kept, log_bytes};
use starling_node::{json, units};
use starling_wire::Ttl;
use starling_wire::{KeyspaceStage, KeyspaceState, KeyspaceStep};

/// Most keys that are counted before a keyspace is dropped.
const KEYS_COUNTED_MAX: u32 = 1000;

/// `starling keyspace`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a keyspace. Succeeds if it already exists with the same settings.
    Create(CreateArgs),
    /// Change the settings of a keyspace.
    Alter(AlterArgs),
    /// Give a keyspace more partitions. Every event keeps its offset.
    ///
    /// The keyspace is copied while it serves, and then its writes wait for a few seconds. Its
    /// consumer groups and queue workers must be stopped for that last step. To continue after an
    /// interruption, run the command again. Kafka's tools add partitions to a topic instead.
    Grow(backup::GrowArgs),
    /// Permanently delete a keyspace with all its keys and their history.
    #[command(visible_alias = "delete")]
    Drop(DropArgs),
    /// Bring back a keyspace that a program has dropped, with its log and its consumer groups'
    /// offsets.
    ///
    /// This works for a day after a drop through HTTP, the Kafka protocol or the client library,
    /// unless the nodes needed the disk space. `starling keyspace drop` cannot be undone.
    Undrop {
        /// The name of the keyspace.
        name: String,
    },
    /// Free the disk space of a dropped keyspace now, or abandon an unfinished restore or a standby.
    Purge(DropArgs),
    /// List the keyspaces.
    List {
        /// List the dropped keyspaces that can be brought back, the keyspaces that are being
        /// restored, and the standbys.
        #[arg(long)]
        dropped: bool,
    },
    /// Show the settings and the owner of a keyspace, and how much of it each node stores.
    Show {
        /// The name of the keyspace.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The name of the keyspace: 1 to 249 of the characters A-Z, a-z, 0-9, '-', '_' and '.'.
    name: String,
    /// How many nodes keep each key: 1 to 16, and no more than the cluster has [default: 3, or all
    /// nodes of a smaller cluster]. More replicas survive more failures and use more disk.
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=16))]
    replication: Option<u8>,
    /// The number of partitions: a power of two; for a topic, any
    /// number. Each partition is read by one member of a consumer group. Choose 64 or 256 for a
    /// large keyspace on more than about 24 nodes.
    #[arg(short, long, default_value_t = 16)]
    partitions: u32,
    /// Choose a key's partition by the part before this character, its partition key: with '#',
    /// that is order/7 for order/7#item/1. Keys with the same partition key are stored together in
    /// order, and one append may change several of them. Cannot change later.
    #[arg(long, value_name = "CHARACTER", value_parser = json::parse_separator, allow_hyphen_values = true)]
    key_separator: Option<u8>,
    /// Create a topic, like those that Kafka clients create: each record stays in the partition
    /// that its producer sends it to. The history is kept as long as the change stream, unless you
    /// set limits for the history.
    #[arg(long, conflicts_with_all = ["key_separator", "ordered", "conditional_only"])]
    topic: bool,
    /// Store the topic only as a log. That is faster and smaller, but only Kafka producers can
    /// write to the topic, and records cannot be read by key. Cannot change later.
    #[arg(long, requires = "topic")]
    no_key_index: bool,
    /// Default consistency level of writes.
    #[arg(long, default_value = "quorum")]
    write_level: Level,
    /// Default consistency level of reads.
    #[arg(long, default_value = "quorum")]
    read_level: Level,
    /// Default durability of writes: sync or interval.
    #[arg(long, default_value = "sync")]
    durability: Durability,
    /// Keep only this many of the newest versions of each key [default: all]. Older versions are
    /// deleted permanently.
    #[arg(long, value_name = "VERSIONS", value_parser = clap::value_parser!(u32).range(1..))]
    history_versions: Option<u32>,
    /// Keep replaced versions for this long [default: forever]. Older ones are deleted permanently.
    #[arg(long, value_name = "TIME", value_parser = units::milliseconds)]
    history_age: Option<u64>,
    /// Put every write through the change stream's log, so that every key is linearizable and the
    /// keyspace takes transactions. Recommended for an application's tables.
    #[arg(long)]
    ordered: bool,
    /// Like --ordered, and refuse puts and deletes without a condition (--if-absent, --if-version).
    #[arg(long)]
    conditional_only: bool,
    /// Keep the change stream for this long, or `forever` so that new consumers get every event.
    /// Older events are deleted permanently [default: set by the nodes, normally a week and, except
    /// for topics, at most 4GiB per node].
    #[arg(long, value_name = "TIME", value_parser = parse_log_age)]
    log_age: Option<LogRetention>,
    /// Keep this much of each partition's change stream (such as 10GiB), regardless of its age
    /// unless --log-age is given. Older events are deleted permanently.
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    log_size: Option<u64>,
    /// Keep the last event of each key in the change stream beyond --log-age, so that a consumer
    /// that starts at any time gets every key.
    #[arg(long, conflicts_with = "log_size")]
    compact: bool,
    /// Expire values after this time (such as 30m), unless a write sets its own time to live
    /// [default: forever].
    #[arg(long, value_name = "TIME", value_parser = units::ttl)]
    ttl: Option<Ttl>,
}

#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// The name of the keyspace.
    name: String,
    /// How many nodes keep each key: 1 to 16. This changes the ring, and takes effect once the data
    /// has moved. --dry-run, --wait and --force apply only to this option.
    #[arg(short, long, value_parser = clap::value_parser!(u8).range(1..=16))]
    replication: Option<u8>,
    /// Default consistency level of writes.
    #[arg(long)]
    write_level: Option<Level>,
    /// Default consistency level of reads.
    #[arg(long)]
    read_level: Option<Level>,
    /// Default durability of writes: sync or interval.
    #[arg(long)]
    durability: Option<Durability>,
    /// Keep only this many of the newest versions of each key, or `all`. Older versions are deleted
    /// permanently.
    #[arg(long, value_name = "VERSIONS", value_parser = parse_versions)]
    history_versions: Option<KeyspaceSetting>,
    /// Keep replaced versions for this long, or `all` of them. Older ones are deleted permanently.
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    history_age: Option<KeyspaceSetting>,
    /// Keep the change stream for this long, or `forever`; `default` leaves it to the nodes'
    /// settings. Older events are deleted permanently, within a minute.
    #[arg(long, value_name = "TIME", value_parser = parse_log_age)]
    log_age: Option<LogRetention>,
    /// Keep this much of each partition's change stream (such as 10GiB), regardless of its age
    /// unless --log-age is set; `default` removes the keyspace's own size limit. Older events are
    /// deleted permanently.
    #[arg(long, value_name = "SIZE", value_parser = parse_log_size)]
    log_size: Option<KeyspaceSetting>,
    /// Keep the last event of each key in the change stream beyond its age. `starling republish`
    /// brings back the keys that the stream has already lost.
    #[arg(long)]
    compact: bool,
    /// Let the age of the change stream remove the last events of keys again.
    #[arg(long, conflicts_with = "compact")]
    no_compact: bool,
    /// Expire values that are written from now on after this time (such as 30m), or keep them
    /// `forever`, unless a write sets its own time to live.
    #[arg(long, value_name = "TIME", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// Protect the keyspace: every request to drop it is refused.
    #[arg(long)]
    protect: bool,
    /// Allow the keyspace to be dropped again.
    #[arg(long, conflicts_with = "protect")]
    unprotect: bool,
    /// Put every write through the change stream's log from now on, so that every key is
    /// linearizable and the keyspace takes transactions. Needs all nodes, and cannot be undone.
    #[arg(long)]
    ordered: bool,
    /// Like --ordered, and refuse puts and deletes without a condition.
    #[arg(long)]
    conditional_only: bool,
    /// Accept puts and deletes without a condition again. The keyspace stays ordered.
    #[arg(long, conflicts_with = "conditional_only")]
    no_conditional_only: bool,
    /// Refuse all writes. Returns once no write can take effect any more, and the change stream has
    /// all acknowledged ones. Needs all nodes.
    #[arg(long)]
    read_only: bool,
    /// Accept writes again.
    #[arg(long, conflicts_with = "read_only")]
    writable: bool,
    #[command(flatten)]
    options: ring::Options,
}

impl AlterArgs {
    /// Those that take effect at once.
    fn settings(&self) -> Vec<KeyspaceSetting> {
        let settings = [
            self.write_level.map(KeyspaceSetting::WriteLevel),
            self.read_level.map(KeyspaceSetting::ReadLevel),
            self.durability.map(KeyspaceSetting::Durability),
            self.history_versions,
            self.history_age,
            self.log_age.map(KeyspaceSetting::LogRetention),
            self.log_size,
        ];
        settings.into_iter().flatten().collect()
    }
}

fn parse_versions(text: &str) -> Result<KeyspaceSetting, String> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(KeyspaceSetting::HistoryVersionsMax(None));
    }
    match text.parse() {
        Ok(versions @ 1..) => Ok(KeyspaceSetting::HistoryVersionsMax(Some(versions))),
        _ => Err("expected a number from 1, or all".to_owned()),
    }
}

fn parse_age(text: &str) -> Result<KeyspaceSetting, String> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(KeyspaceSetting::HistoryAgeMsMax(None));
    }
    let age_ms = units::milliseconds(text).map_err(|error| format!("{error}; or write `all`"))?;
    Ok(KeyspaceSetting::HistoryAgeMsMax(Some(age_ms)))
}

fn parse_log_size(text: &str) -> Result<KeyspaceSetting, String> {
    if text.eq_ignore_ascii_case("default") {
        return Ok(KeyspaceSetting::LogBytes(None));
    }
    let bytes = units::size(text).map_err(|error| format!("{error}; or write `default`"))?;
    Ok(KeyspaceSetting::LogBytes(Some(bytes)))
}

fn parse_log_age(text: &str) -> Result<LogRetention, String> {
    match text.to_ascii_lowercase().as_str() {
        "default" => Ok(LogRetention::Node),
        "forever" => Ok(LogRetention::Forever),
        _ => units::milliseconds(text)
            .map(LogRetention::AgeMs)
            .map_err(|error| format!("{error}; or write `forever` or `default`")),
    }
}

#[derive(Debug, Args)]
pub(crate) struct DropArgs {
    /// The name of the keyspace.
    name: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

/// Runs the command.
pub(super) async fn run(
    client: &Client,
    out: Out,
    command: Command,
    timeout: Duration,
) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(client, out, args).await,
        Command::Alter(args) => alter(client, out, args).await,
        Command::Grow(args) => Box::pin(backup::grow(client, out, &args, timeout)).await,
        Command::Drop(args) => drop_keyspace(client, out, args).await,
        Command::Undrop { name } => {
            client.undrop_keyspace(&name).await?;
            crate::erase::tell_consumers_after_undrop(client, &name).await?;
            let json = json!({ "undropped": json::keyspace(&find(client, &name).await?) });
            out.value(&json, || format!("keyspace {name} is back\n"))
        }
        Command::Purge(args) => purge(client, out, args).await,
        Command::List { dropped: true } => list_hidden(client, out).await,
        Command::List { dropped: false } => {
            let all =
                client.keyspace_definitions().await?.into_iter().map(|(_, keyspace)| keyspace);
            show(client, out, all, None).await
        }
        Command::Show { name } => {
            let keyspace = find(client, &name).await?;
            let kept = Kept::ask(client, &name).await;
            let contract = schema::contract_if_told(&client.keyspace(name)).await?;
            show(client, out, [keyspace], Some(&Details { kept, contract })).await
        }
    }
}

/// All keyspaces that the nodes store; none if they are of a release that has no such list.
async fn states(client: &Client) -> Result<Vec<KeyspaceState>, Failure> {
    match client.keyspace_states().await {
        Err(ClientError::Refused(_)) => Ok(Vec::new()),
        states => Ok(states?.0),
    }
}

/// What only `keyspace show` tells.
struct Details {
    kept: Kept,
    contract: Option<Contract>,
}

async fn show(
    client: &Client,
    out: Out,
    keyspaces: impl IntoIterator<Item = KeyspaceDefinition>,
    details: Option<&Details>,
) -> Result<(), Failure> {
    let states = states(client).await?;
    for keyspace in keyspaces {
        let mut json = json::keyspace(&keyspace);
        let mut line = line(&keyspace);
        if states.iter().any(|it| it.is_protected && it.name == keyspace.settings().name) {
            json.insert("protected".to_owned(), true.into());
            line.insert_str(line.len() - 1, ", protected");
        }
        if let Some(Details { kept, contract }) = details {
            if let Some(contract) = contract.as_ref().filter(|it| !it.owner.is_empty()) {
                json.insert("owner".to_owned(), contract.owner.as_str().into());
                line += &format!("  owner: {}\n", printable(contract.owner.as_bytes()));
            }
            if let Some(contract) = contract.as_ref().filter(|it| it.schema().is_some()) {
                json.insert("schema_version".to_owned(), contract.version().into());
                line += &format!("  schema: version {}\n", contract.version());
            }
            json.insert("usage".to_owned(), kept.json());
            line += &kept_text(kept);
        }
        out.value(&json.into(), || line)?;
    }
    Ok(())
}

async fn list_hidden(client: &Client, out: Out) -> Result<(), Failure> {
    let standbys = match client.standbys().await {
        // The nodes are of an earlier release, or the user is no admin.
        Err(ClientError::Refused(_)) => Vec::new(),
        standbys => standbys?,
    };
    for KeyspaceState { id, name, stage, .. } in states(client).await? {
        if let Some(standby) = standbys.iter().find(|it| it.keyspace.id == id) {
            backup::show_standby(out, standby)?;
            continue;
        }
        let (name, dropped) = match stage {
            KeyspaceStage::Live | KeyspaceStage::Importing => continue,
            KeyspaceStage::Restoring => (name.0, None),
            KeyspaceStage::Dropped { at_ms } => (name.0, Some(utc(at_ms))),
        };
        let json = json!({ "name": name, "dropped": dropped, "restoring": dropped.is_none() });
        let state = dropped.map_or("being restored".to_owned(), |at| format!("dropped at {at}"));
        out.value(&json, || format!("{name}  {state}\n"))?;
    }
    Ok(())
}

async fn purge(client: &Client, out: Out, DropArgs { name, yes }: DropArgs) -> Result<(), Failure> {
    if !states(client).await?.iter().any(|it| it.name.0 == name && !it.is_in_use()) {
        let what = format!(
            "keyspace {name} that is dropped or being restored (`starling keyspace list --dropped` shows them)"
        );
        return Err(Failure::Missing(what));
    }
    if !yes {
        confirm_drop(&name, &format!("all that is kept of the dropped keyspace {name}")).await?;
    }
    let purged = client.purge_keyspace(&name).await?;
    out.value(&json!({ "purged": name, "keyspaces": purged }), || {
        format!("purged keyspace {name}\n")
    })
}

pub(super) async fn find(client: &Client, name: &str) -> Result<KeyspaceDefinition, Failure> {
    let found = client.keyspace_definition(name).await?;
    found.map(|(_, keyspace)| keyspace).ok_or_else(|| Failure::NoKeyspace(name.to_owned()))
}

async fn alter(client: &Client, out: Out, args: AlterArgs) -> Result<(), Failure> {
    let changes = args.settings();
    let compaction = (args.compact || args.no_compact).then_some(args.compact);
    let conditional_only =
        (args.conditional_only || args.no_conditional_only).then_some(args.conditional_only);
    let read_only = (args.read_only || args.writable).then_some(args.read_only);
    let protection = (args.protect || args.unprotect).then_some(args.protect);
    let AlterArgs { name, replication, options, ordered, ttl, .. } = args;
    let switches = [compaction, conditional_only, read_only, protection];
    let is_altered =
        !changes.is_empty() || ordered || ttl.is_some() || switches.iter().any(Option::is_some);
    let usage = |what: &str| Err(Failure::Usage(what.to_owned()));
    if !is_altered && replication.is_none() {
        return usage("nothing to change: `starling keyspace alter --help` lists the settings");
    } else if replication.is_none() && options != ring::Options::default() {
        return usage("--dry-run, --wait and --force need --replication");
    } else if options.dry_run && is_altered {
        return usage("--dry-run is for --replication alone: leave out the other settings");
    }
    alter_settings(client, &name, changes, compaction).await?;
    if let Some(ttl) = ttl.map(units::ttl_length) {
        client.set_keyspace_ttl(&name, ttl).await?;
    }
    if let Some(is_protected) = protection {
        client.protect_keyspace(&name, is_protected).await?;
    }
    if let Some(is_conditional_only) = conditional_only {
        client.set_keyspace_conditional_only(&name, is_conditional_only).await?;
    }
    if ordered {
        client.order_keyspace(&name).await?;
    }
    if let Some(is_read_only) = read_only {
        client.set_keyspace_read_only(&name, is_read_only).await?;
    }
    let keyspace = find(client, &name).await?;
    // Nodes that know no changes of the ring have none under way.
    let is_moving = async || {
        let status = client.ring().status().await;
        status.is_ok_and(|status| status.replication.iter().any(|it| it.keyspace == name))
    };
    let replication = match replication {
        Some(same) if same == keyspace.settings().replication && !is_moving().await => None,
        replication => replication,
    };
    if is_altered || replication.is_none() {
        show(client, out, [keyspace], None).await?;
    }
    let Some(replication) = replication else { return Ok(()) };
    let change = client.ring().set_replication(&name, replication);
    let goal = ring::Goal::Replication { keyspace: name, replication };
    ring::carry_out(client, out, change, &goal, &options).await
}

/// Changes settings, and turns compaction on or off.
async fn alter_settings(
    client: &Client,
    name: &str,
    changes: Vec<KeyspaceSetting>,
    compaction: Option<bool>,
) -> Result<(), Failure> {
    let before = find(client, name).await?;
    // Compaction comes first, so that a shorter age takes no keys. But a bound of size has to go
    // before it, and a topic derives its compaction from its age.
    let comes_last = before.is_topic() || before.settings().log_bytes.is_some();
    if let Some(is_compacted) = compaction.filter(|_| !comes_last) {
        client.set_keyspace_compaction(name, is_compacted).await?;
    }
    if !changes.is_empty() {
        client.alter_keyspace(name, changes).await?;
    }
    if let Some(is_compacted) = compaction.filter(|_| comes_last) {
        client.set_keyspace_compaction(name, is_compacted).await?;
    }
    Ok(())
}

async fn drop_keyspace(client: &Client, out: Out, args: DropArgs) -> Result<(), Failure> {
    let DropArgs { name, yes } = args;
    let keyspace = find(client, &name).await?;
    let mut pages = client.keyspace(name.as_str()).scan("").page_size(KEYS_COUNTED_MAX).pages();
    // It must go even if it cannot be read, as on full disks.
    let keys = pages.next().await.ok().map(|rows| rows.map_or(0, |rows| rows.len() as u64));
    let more = if pages.cursor().is_some() { "more than " } else { "" };
    let held = keys.map_or_else(
        || {
            if keyspace.has_key_index() {
                "whose keys cannot be counted now"
            } else {
                "which is only a log"
            }
            .to_owned()
        },
        |keys| format!("which has {more}{}", count(keys, "key")),
    );
    let lost = format!("keyspace {name}, {held}");
    if !yes {
        confirm_drop(&name, &lost).await?;
    }
    let meant = states(client).await?.into_iter().find(|it| it.name.0 == name && it.is_in_use());
    let nodes = client.drop_keyspace(&name).await?;
    // The name was confirmed, and the space may be needed now.
    if let Some(meant) = meant {
        client.step_keyspace(&name, meant.id, KeyspaceStep::Purge).await?;
    }
    let json = json!({
        "dropped": json::keyspace(&keyspace),
        "keys": keys,
        "more_keys": !more.is_empty(),
        "nodes": nodes,
    });
    out.value(&json, || {
        let nodes = count(nodes.into(), "node");
        format!("dropped {lost}; {nodes} confirmed\n")
    })
}

/// Asks for the name to be typed again.
async fn confirm_drop(name: &str, lost: &str) -> Result<(), Failure> {
    if !confirm::is_possible() {
        let what = format!("this permanently deletes {lost}: confirm with --yes");
        return Err(Failure::Usage(what));
    }
    let warning = format!("This permanently deletes {lost}, including their history.");
    if confirm::by_name(&warning, "keyspace", name).await {
        return Ok(());
    }
    Err(Failure::Usage("the name does not match: nothing was dropped".to_owned()))
}

async fn create(client: &Client, out: Out, args: CreateArgs) -> Result<(), Failure> {
    // Chosen here, so that the output can show it.
    let replication = args.replication.unwrap_or_else(|| default_replication(client.nodes().len()));
    let settings = KeyspaceSettings {
        name: args.name.into(),
        replication,
        partitions: args.partitions,
        write_level: args.write_level,
        read_level: args.read_level,
        durability: args.durability,
        history_versions_max: args.history_versions,
        history_age_ms_max: args.history_age,
        conditional_only: args.conditional_only,
        log_retention: args.log_age.unwrap_or_default(),
        log_bytes: args.log_size,
    };
    let mut keyspace =
        KeyspaceDefinition::new(settings.clone()).with_ttl(args.ttl.and_then(units::ttl_length));
    if let Some(separator) = args.key_separator {
        keyspace = keyspace.with_key_separator(separator);
    }
    if args.topic {
        keyspace = if args.no_key_index { keyspace.without_key_index() } else { keyspace.topic() };
    }
    if args.compact {
        keyspace = keyspace.with_compacted_log();
    }
    if args.ordered {
        keyspace = keyspace.ordered();
    }
    let nodes = client.define_keyspace(keyspace.clone()).await?;
    // The nodes choose how much history a topic keeps.
    if args.topic
        && let Ok(created) = find(client, &settings.name).await
    {
        keyspace = created;
    }
    let json = json!({ "keyspace": json::keyspace(&keyspace), "nodes": nodes });
    let name = settings.name.as_str();
    out.value(&json, || {
        let replicas = count(settings.replication.into(), "replica");
        let nodes = count(nodes.into(), "node");
        format!("keyspace {name} is ready with {replicas}; {nodes} confirmed\n")
    })
}

/// What sets a keyspace apart from one that places records by their whole keys.
fn layout_text(keyspace: &KeyspaceDefinition) -> String {
    let separator = |byte| format!(", partition keys end at {}", char::from(byte));
    let words = [
        (keyspace.is_topic(), ", a topic"),
        (!keyspace.has_key_index(), " without a key index"),
        (keyspace.has_compacted_log(), ", compacted"),
        (keyspace.is_ordered() && !keyspace.settings().conditional_only, ", ordered"),
        (keyspace.is_read_only(), ", read-only"),
    ];
    let topic = words.iter().filter(|(holds, _)| *holds).map(|(_, words)| *words);
    topic.collect::<String>() + &keyspace.key_separator().map_or_default(separator)
}

fn line(keyspace: &KeyspaceDefinition) -> String {
    let settings = keyspace.settings();
    let layout = layout_text(keyspace);
    let history = match (settings.history_versions_max, settings.history_age_ms_max) {
        (None, None) => "all history".to_owned(),
        (Some(versions), None) => count(versions.into(), "version"),
        (None, Some(age)) => format!("history of {}", age_text(age)),
        (Some(versions), Some(age)) => {
            format!("{} of {}", count(versions.into(), "version"), age_text(age))
        }
    };
    let ttl = keyspace
        .ttl()
        .map(|ttl| format!(", values expire after {}", age_text(json::milliseconds(ttl))));
    let ttl = ttl.unwrap_or_default();
    let only = if settings.conditional_only { ", conditional writes only" } else { "" };
    let log = match settings.log_retention {
        LogRetention::Node => String::new(),
        LogRetention::AgeMs(age) => format!(", changes of {}", age_text(age)),
        LogRetention::Forever if settings.log_bytes.is_some() => String::new(),
        LogRetention::Forever => ", all changes".to_owned(),
    };
    let bound = |bytes| format!(", {} of changes per partition", size(bytes));
    let log = log + &settings.log_bytes.map_or_default(bound);
    format!(
        "{}  {}, {}, writes {} ({}), reads {}, {history}{log}{only}{ttl}{layout}\n",
        settings.name.as_str(),
        count(settings.replication.into(), "replica"),
        count(keyspace.partitions().into(), "partition"),
        settings.write_level,
        settings.durability,
        settings.read_level,
    )
}

/// A line for each node, and one for each remark.
fn kept_text(kept: &Kept) -> String {
    let mut text = String::new();
    for (node, usage) in &kept.nodes {
        let tables = size(usage.table_bytes);
        let log = size(log_bytes(usage));
        let oldest = usage.oldest_ms.map_or_default(|ms| format!(" since {}", utc(ms)));
        let bounds = bounds_text(usage);
        text += &format!("  node {node}: tables {tables}, log {log}{oldest}, keeps {bounds}\n");
        if usage.lacking_logs > 0 {
            let logs = count(usage.lacking_logs, "log");
            text += &format!("    it lacks records of {logs}, and is fetching them\n");
        }
        if usage.files_given_up > 0 {
            let files = count(usage.files_given_up, "file");
            text += &format!("    it has removed {files} early, because its disk was full\n");
        }
    }
    for node in &kept.unreported {
        text += &format!("  node {node}: no report\n");
    }
    if let Some(percent) = kept.excess_of_old_versions() {
        text += &format!(
            "  Old versions take about {percent} % of the tables. If you do not need them, keep fewer:\n"
        );
        text += "  `starling keyspace alter` with --history-versions or --history-age.\n";
    }
    if kept.nodes.values().any(|usage| usage.has_unenforced_bound) {
        text += "  A bound from before data format 4 is not enforced. To enforce it, set it again in that format:\n";
        text += "  `starling keyspace alter` with --log-age or --log-size.\n";
    }
    text
}

fn bounds_text(usage: &KeyspaceUsage) -> String {
    let bounds = [
        usage.age_ms_max.map(age_text),
        usage.partition_bytes_max.map(|bytes| format!("{} per partition", size(bytes))),
        usage.node_bytes_max.map(|bytes| format!("{} of archives", size(bytes))),
    ];
    let bounds: Vec<String> = bounds.into_iter().flatten().collect();
    let text = if bounds.is_empty() { "any age and size".to_owned() } else { bounds.join(" or ") };
    if usage.has_unenforced_bound { format!("more than {text}") } else { text }
}

fn age_text(ms: u64) -> String {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    match (ms / DAY_MS, ms % DAY_MS) {
        // As it is set; months have no fixed length.
        (days, 0) if days > 0 => count(days, "day"),
        _ => units::duration_text(Duration::from_millis(ms)),
    }
}
