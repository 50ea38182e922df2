//! `starling import --keep-stamps`: fills a keyspace with the events of an export as they were.
//!
//! Invariants:
//!
//! - All files are read and checked before the cluster is changed.
//! - The same command continues an import that was interrupted: the cluster knows which events it
//!   is taking, and how far it has come.

use std::io;
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::json;
use starling_client::{
    Action, Client, ClientError, ErrorKind, KeyspaceDefinition, KeyspaceSettings,
};
use starling_core::keyspaces::KeyspaceSpec;
use starling_node::io::time::Clock;
use starling_wire::{self as wire, Annotation, KEY_SIZE_MAX, Topology, WireAttributes};

use super::contract::Exported;
use super::sorted::{Sorted, Unsorted};
use super::source::{Source, SourceRows};
use crate::Failure;
use crate::client::interrupt;
use crate::output::{Out, count};
use crate::rows::{Row, RowError};

/// Bytes of events that are written at a time, to all partitions at once.
const CHUNK_BYTES: u64 = 2 << 20;
/// The first data format whose nodes take the revisions of imported events.
const REVISIONS_FORMAT: u32 = 5;

pub(super) async fn run(
    client: &Client,
    out: Out,
    name: String,
    source: Source,
) -> Result<(), Failure> {
    let clock = Clock::start();
    let settings = source.export.as_ref().and_then(|head| head.settings.as_ref());
    let settings = settings.map(|it| it.to_settings(&name)).transpose().map_err(Failure::Usage)?;
    let contract = Exported::of(source.export.as_ref())?;
    let progress = out.progress_bar(source.size).with_message("sorting");
    let (rows, topology) = (source.rows(None, &progress), client.topology().await?);
    // Not on this thread, which keeps the connections alive.
    let sorted = tokio::task::spawn_blocking(move || sort(rows, &topology)).await;
    progress.finish_and_clear();
    let (mut sorted, events) = sorted.map_err(|error| temporary(io::Error::other(error)))??;

    create(client, out, &name, settings).await?;
    let keeps_revisions = !sorted.has_revisions || takes_revisions(client).await?;
    if !keeps_revisions {
        out.complain(
            "the events lose their revisions, because the cluster is not at data format 5",
        );
    }
    let progress = out.progress_bar(Some(sorted.size)).with_message("writing");
    let written = tokio::select! {
        written = write(client, &name, &mut sorted, keeps_revisions, &progress) => written,
        () = interrupt() => Err(Failure::Interrupted("interrupted; to continue, run the same command again".to_owned())),
    };
    progress.finish_and_clear();
    let is_new = written.map_err(|failure| match failure {
        Failure::Client(error) if error.kind() != ErrorKind::ChangeRequest => unfinished(&error),
        failure => failure,
    })?;
    contract.hand_to(out, &client.keyspace(name.as_str())).await.map_err(|it| unfinished(&it))?;
    let elapsed = Duration::from_micros(clock.mono().0);
    let json = json!({
        "keyspace": name,
        "taken": events,
        "was_complete": !is_new,
        "elapsed_ms": u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
    });
    out.value(&json, || {
        let events = count(events, "event");
        if is_new {
            format!("{events} written to {name} in {:.1} s\n", elapsed.as_secs_f64())
        } else {
            format!("{name} already has the {events} of this file\n")
        }
    })
}

/// The events in stamp order, and how many there are.
fn sort(rows: SourceRows, topology: &Topology) -> Result<(Sorted, u64), Failure> {
    let (mut unsorted, mut events) = (Unsorted::new().map_err(temporary)?, 0);
    let clock = Clock::start();
    let numbering = rows.numbering().clone();
    let unstamped = |number: u64, reason: String| {
        numbering.error(number, |number| RowError::Unstamped { number, reason })
    };
    for row in rows {
        let row = row?;
        // 0: the node does not know the time yet, and the import will wait for that.
        let now_ms =
            Some(topology.time_ms).filter(|ms| *ms > 0).map(|ms| ms + clock.mono().0 / 1000);
        let number = row.number;
        let event = event(row, now_ms, topology.payload_size_max);
        let event = event.map_err(|reason| unstamped(number, reason))?;
        unsorted.add(number, &event).map_err(temporary)?;
        events += 1;
    }
    let sorted = unsorted.sort().map_err(temporary)?;
    if let Some((first, number)) = sorted.duplicate {
        let reason = format!("{} has the same one", numbering.name(first));
        return Err(unstamped(number, reason).into());
    }
    Ok((sorted, events))
}

/// The event of a row, or why the nodes would refuse it.
fn event(row: Row, now_ms: Option<u64>, payload_size_max: u64) -> Result<wire::Row, String> {
    let stamp = row.exported.ok_or("it has none")?;
    let stamp_ms = stamp.time.physical_ms();
    if stamp_ms == 0 || now_ms.is_some_and(|now_ms| now_ms < stamp_ms) {
        return Err(format!("{stamp} is not between 1970 and the cluster's time"));
    }
    if !(1..=KEY_SIZE_MAX).contains(&row.key.len()) {
        return Err(format!("a key has 1 to {KEY_SIZE_MAX} bytes, this one has {}", row.key.len()));
    }
    let action = if row.payload.is_some() { Action::Put } else { Action::Delete };
    let payload = row.payload.unwrap_or_default();
    if payload_size_max < payload.len() as u64 {
        return Err(format!(
            "its value has {} bytes, and the nodes take {payload_size_max}: raise limits.payload_size_max",
            payload.len()
        ));
    }
    let attributes = row.attributes.encode().map_err(|error| error.to_string())?;
    let annotation = Annotation { revision: row.revision, ..Annotation::default() };
    let version = wire::Version {
        stamp: stamp.into(),
        request: row.request.unwrap_or_default(),
        action,
        attributes: WireAttributes(annotation.attach(&attributes).unwrap_or(attributes)),
        payload: payload.into(),
    };
    Ok(wire::Row { key: row.key.into(), version })
}

/// Creates the keyspace. One that exists keeps its settings, as the user may have chosen others.
async fn create(
    client: &Client,
    out: Out,
    name: &str,
    exported: Option<KeyspaceDefinition>,
) -> Result<(), Failure> {
    if let Some((_, known)) = client.keyspace_definition(name).await? {
        let spec = |it: KeyspaceDefinition| KeyspaceSpec::from(it.settings().clone());
        if let Some(difference) = exported.and_then(|it| spec(known).difference(&spec(it))) {
            out.complain(&format!("keyspace {name} exists, and keeps its settings ({difference})"));
        }
        return Ok(());
    }
    let usual = KeyspaceSettings { name: name.into(), ..KeyspaceSettings::default() };
    let keyspace = exported.unwrap_or(KeyspaceDefinition::new(usual));
    let (settings, members) = (keyspace.settings(), client.nodes().len());
    if members < settings.replication.into() {
        return Err(Failure::Usage(format!(
            "the export has {}, but this cluster has {}: create the keyspace first (`starling keyspace create`)",
            count(settings.replication.into(), "replica"),
            count(members as u64, "member"),
        )));
    }
    client.define_keyspace(keyspace).await?;
    Ok(())
}

async fn takes_revisions(client: &Client) -> Result<bool, ClientError> {
    let node = client.topology().await?.node;
    Ok(REVISIONS_FORMAT <= client.release(node.0).await?.format)
}

/// Returns whether there was anything left to do.
async fn write(
    client: &Client,
    name: &str,
    sorted: &mut Sorted,
    keeps_revisions: bool,
    progress: &ProgressBar,
) -> Result<bool, Failure> {
    let mut import = client.import(name, sorted.digest).await?;
    if import.is_complete() {
        return Ok(false);
    }
    loop {
        let (rows, size) = sorted.take(CHUNK_BYTES).map_err(temporary)?;
        if rows.is_empty() {
            import.finish().await?;
            return Ok(true);
        }
        let kept = |row: wire::Row| {
            let revision = Annotation::of(&row.version.attributes).revision;
            (row.into(), revision.filter(|_| keeps_revisions))
        };
        import.write_with_revisions(rows.into_iter().map(kept)).await?;
        progress.inc(size);
    }
}

fn unfinished(error: &ClientError) -> Failure {
    let cause = error.wire().map_or_else(|| error.to_string(), ToString::to_string);
    Failure::Incomplete(format!(
        "the import is not finished: {cause}. To continue, run the same command again"
    ))
}

fn temporary(source: io::Error) -> Failure {
    Failure::System { what: "sort the events in a temporary file (TMPDIR says where)", source }
}
