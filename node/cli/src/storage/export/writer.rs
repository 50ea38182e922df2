//! [`Writer`]: turns the merged events into the lines of each keyspace's export.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use indicatif::ProgressBar;
use starling_client::{KeyspaceDefinition, Version};
use starling_clock::{NodeId, Stamp};
use starling_event::sibling;
use starling_ring::MEMBERS_MAX;
use starling_storage::batch::KEYLESS_MARKER;
use starling_storage::offline::export::Sink;
use starling_storage::{Annotation, Attributes, Event, KeyspaceId, LogId, Role};

use super::catalog::Catalog;
use super::cluster::Cluster;
use super::files::Files;
use super::transactions::{Decisions, Unwritten};
use crate::Failure;
use crate::export_format::{self, FORMAT, Head, Settings};

/// Rows between two updates of the count beside the progress bar.
const ROWS_PER_UPDATE: u64 = 4096;

/// The export of one keyspace.
pub(super) struct Written {
    pub(super) id: KeyspaceId,
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) rows: u64,
    /// How many of the rows are in an earlier export of the same file.
    earlier_rows: u64,
    /// Whether an event had malformed attributes, and was written without them.
    pub(super) lost_attributes: bool,
    /// Whether it is a topic with records that only its logs have.
    pub(super) lacks_records: bool,
}

/// See the module documentation.
pub(super) struct Writer<'a> {
    cluster: &'a Cluster,
    catalog: &'a Catalog,
    bar: &'a ProgressBar,
    files: Files,
    written: BTreeMap<KeyspaceId, Written>,
    /// The nodes that have stamped the events.
    nodes: BTreeSet<NodeId>,
    /// The greatest stamp of all events so far.
    newest: Stamp,
    decisions: Decisions,
    rows: u64,
    line: Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Begins the export of every known keyspace: an empty one still has its settings.
    pub(super) fn begin(
        cluster: &'a Cluster,
        catalog: &'a Catalog,
        files: Files,
        bar: &'a ProgressBar,
    ) -> Result<Self, Failure> {
        let mut writer = Self {
            cluster,
            catalog,
            bar,
            files,
            written: BTreeMap::new(),
            nodes: BTreeSet::new(),
            newest: Stamp::ZERO,
            decisions: Decisions::default(),
            rows: 0,
            line: Vec::new(),
        };
        for (id, settings) in catalog.iter() {
            writer.begin_keyspace(id, Some(settings))?;
        }
        Ok(writer)
    }

    /// The unfinished transactions that the merge has found.
    pub(super) fn decisions(&self) -> &Decisions {
        &self.decisions
    }

    /// Adds the events of unfinished transactions, with stamps after all others. They form a second
    /// export in their keyspace's file, because the events of a key are adjacent within an export.
    pub(super) fn append_unwritten(&mut self, unwritten: Vec<Unwritten>) -> Result<(), Failure> {
        let mut previous = None;
        for Unwritten { event, revision } in unwritten {
            if previous.replace(event.keyspace) != Some(event.keyspace) {
                self.begin_second_export(event.keyspace)?;
            }
            self.newest = sibling(self.newest, 1);
            self.write(Event { stamp: self.newest, ..event }, Some(revision))?;
        }
        Ok(())
    }

    /// Completes the files. Returns them by name, and the nodes that have stamped their events.
    pub(super) fn finish(mut self) -> Result<(Vec<Written>, BTreeSet<NodeId>), Failure> {
        let mut written: Vec<Written> = self.written.into_values().collect();
        written.sort_by(|one, other| one.name.cmp(&other.name));
        for file in &written {
            self.files.append(file.id, &export_format::last_line(file.rows - file.earlier_rows))?;
        }
        self.files.publish()?;
        Ok((written, self.nodes))
    }

    fn begin_keyspace(
        &mut self,
        id: KeyspaceId,
        settings: Option<&KeyspaceDefinition>,
    ) -> Result<(), Failure> {
        let name = settings
            .map_or_else(|| format!("unnamed-{:016x}", id.0), |it| it.settings().name.0.clone());
        let path = self.files.add(id, &name)?;
        let head = head_line(&name, id, self.catalog);
        let lacks_records = settings.is_some_and(|it| !it.has_key_index());
        let file = Written {
            id,
            name,
            path,
            rows: 0,
            earlier_rows: 0,
            lost_attributes: false,
            lacks_records,
        };
        self.written.insert(id, file);
        self.files.append(id, &head)
    }

    fn begin_second_export(&mut self, id: KeyspaceId) -> Result<(), Failure> {
        let Some(file) = self.written.get_mut(&id) else { return Ok(()) };
        file.earlier_rows = file.rows;
        self.files.append(id, &export_format::last_line(file.rows))?;
        self.files.append(id, &head_line(&file.name, id, self.catalog))
    }

    fn write(&mut self, event: Event, revision: Option<u64>) -> Result<(), Failure> {
        let Event { keyspace, key, stamp, request, action, attributes, payload, .. } = event;
        if !self.written.contains_key(&keyspace) {
            self.begin_keyspace(keyspace, None)?;
        }
        let written = self.written.get_mut(&keyspace).expect("it was begun");
        if key == KEYLESS_MARKER && Annotation::of(&attributes).role == Role::Record {
            written.lacks_records = true;
            return Ok(());
        }
        let deadline_ms = Annotation::of(&attributes).deadline_ms;
        let attributes = Attributes::decode(&attributes);
        written.lost_attributes |= attributes.is_err();
        written.rows += 1;
        let attributes = attributes.unwrap_or_default();
        self.line.clear();
        let mut version = Version { stamp, request, action, attributes, payload };
        export_format::name_ttl(&mut version, deadline_ms, false);
        export_format::encode(&key, &version, revision, &mut self.line);
        if self.nodes.len() < MEMBERS_MAX {
            self.nodes.insert(stamp.node);
        }
        self.rows += 1;
        if self.rows.is_multiple_of(ROWS_PER_UPDATE) {
            self.bar.set_message(format!("{} rows", self.rows));
        }
        self.files.append(keyspace, &self.line)
    }
}

fn head_line(name: &str, id: KeyspaceId, catalog: &Catalog) -> Vec<u8> {
    let head = Head {
        format: FORMAT,
        keyspace: name.to_owned(),
        history: true,
        prefix: String::new(),
        at: None,
        settings: catalog.get(id).map(Settings::from),
        schema: catalog.schemas.get(&id).cloned(),
        owner: catalog.owners.get(&id).cloned(),
    };
    head.to_line()
}

impl Sink for Writer<'_> {
    type Error = Failure;

    fn wants(&self, keyspace: KeyspaceId) -> bool {
        self.catalog.wants(keyspace) || self.catalog.has_statuses(keyspace)
    }

    fn is_home(&self, replica: usize, log: LogId) -> bool {
        let settings = self.catalog.get(log.keyspace).map(KeyspaceDefinition::settings);
        let homes = settings.and_then(|it| self.cluster.homes(it.replication, log.partition));
        homes.zip(self.cluster.given[replica].node).is_some_and(|(homes, it)| homes.contains(&it))
    }

    fn floor_start(&self, keyspace: KeyspaceId) -> Stamp {
        self.catalog.floor_start(keyspace)
    }

    fn event(&mut self, event: Event) -> Result<(), Failure> {
        self.newest = self.newest.max(event.stamp);
        if self.catalog.has_statuses(event.keyspace) {
            self.decisions.observe(&event);
        } else if event.role().is_shown() {
            let revision = Annotation::of(&event.attributes).revision;
            self.write(event, revision)?;
        } else {
            self.decisions.note_lock(event.keyspace);
        }
        Ok(())
    }

    fn progress(&mut self, bytes: u64) {
        if bytes != self.bar.position() {
            self.bar.set_position(bytes);
        }
    }
}
