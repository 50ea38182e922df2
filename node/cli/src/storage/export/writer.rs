//! [`Writer`]: turns the merged events into the lines of each keyspace's export.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use indicatif::ProgressBar;
use starling_client::{KeyspaceDefinition, Version};
use starling_clock::{NodeId, Stamp};
use starling_ring::MEMBERS_MAX;
use starling_storage::batch::KEYLESS_MARKER;
use starling_storage::offline::export::Sink;
use starling_storage::{Annotation, Attributes, Event, KeyspaceId, LogId, Role};

use super::catalog::Catalog;
use super::cluster::Cluster;
use super::files::Files;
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
        let (written, nodes, line) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let mut writer = Self { cluster, catalog, bar, files, written, nodes, rows: 0, line };
        for (id, settings) in catalog.iter() {
            writer.begin_keyspace(id, Some(settings))?;
        }
        Ok(writer)
    }

    /// Completes the files. Returns them by name, and the nodes that have stamped their events.
    pub(super) fn finish(mut self) -> Result<(Vec<Written>, BTreeSet<NodeId>), Failure> {
        let mut written: Vec<Written> = self.written.into_values().collect();
        written.sort_by(|one, other| one.name.cmp(&other.name));
        for file in &written {
            self.files.append(file.id, &export_format::last_line(file.rows))?;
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
        let head = Head {
            format: FORMAT,
            keyspace: name.clone(),
            history: true,
            prefix: String::new(),
            settings: settings.map(Settings::from),
        };
        let lacks_records = settings.is_some_and(|it| !it.has_key_index());
        self.written
            .insert(id, Written { id, name, path, rows: 0, lost_attributes: false, lacks_records });
        self.files.append(id, &head.to_line())
    }
}

impl Sink for Writer<'_> {
    type Error = Failure;

    fn wants(&self, keyspace: KeyspaceId) -> bool {
        self.catalog.wants(keyspace)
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
        let Event { keyspace, key, stamp, request, action, attributes, payload, .. } = event;
        if !Role::of(&key, &attributes).is_shown() {
            return Ok(());
        }
        if !self.written.contains_key(&keyspace) {
            self.begin_keyspace(keyspace, None)?;
        }
        let written = self.written.get_mut(&keyspace).expect("it was begun");
        if key == KEYLESS_MARKER && Annotation::of(&attributes).role == Role::Record {
            written.lacks_records = true;
            return Ok(());
        }
        let Annotation { deadline_ms, revision, .. } = Annotation::of(&attributes);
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

    fn progress(&mut self, bytes: u64) {
        if bytes != self.bar.position() {
            self.bar.set_position(bytes);
        }
    }
}
