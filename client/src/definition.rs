//! [`KeyspaceDefinition`]: the settings of a keyspace, and how it places and keeps its records.

use std::time::Duration;

use starling_wire::{
    Ancestor, KeyspaceInfo, KeyspaceOption, KeyspaceSettings, Layout, Request, Response, Topic,
};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::routing::Listed;
use crate::ttl;

/// The [settings](KeyspaceSettings) of a keyspace, together with how it places and keeps its
/// records. By default, a key's partition is chosen by the whole key.
///
/// ```no_run
/// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
/// use starling_client::{KeyspaceDefinition, KeyspaceSettings};
///
/// let settings = KeyspaceSettings { name: "orders".into(), ..KeyspaceSettings::default() };
/// client.define_keyspace(KeyspaceDefinition::new(settings).with_key_separator(b'#')).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceDefinition {
    settings: KeyspaceSettings,
    layout: Layout,
    ttl_ms: Option<u64>,
    has_compacted_log: bool,
    is_ordered: bool,
    is_read_only: bool,
    ancestors: Vec<Ancestor>,
}

impl KeyspaceDefinition {
    /// Defines a keyspace with these settings.
    pub fn new(settings: KeyspaceSettings) -> Self {
        Self::with_layout(settings, Layout::default())
    }

    /// Defines a keyspace with a layout in the form that nodes store.
    #[doc(hidden)] // for nodes and the command line
    pub fn with_layout(settings: KeyspaceSettings, layout: Layout) -> Self {
        Self {
            settings,
            layout,
            ttl_ms: None,
            has_compacted_log: false,
            is_ordered: false,
            is_read_only: false,
            ancestors: Vec::new(),
        }
    }

    /// Defines a keyspace as nodes list it.
    #[doc(hidden)] // for nodes and the command line
    pub fn listed(settings: KeyspaceSettings, layout: Layout, options: &[KeyspaceOption]) -> Self {
        let is_on = |tag| KeyspaceOption::find(options, tag).is_some();
        Self {
            settings,
            layout,
            ttl_ms: KeyspaceOption::find(options, KeyspaceOption::TTL_MS),
            has_compacted_log: is_on(KeyspaceOption::COMPACTED_LOG),
            is_ordered: is_on(KeyspaceOption::ORDERED),
            is_read_only: is_on(KeyspaceOption::READ_ONLY),
            ancestors: Ancestor::all_in(options),
        }
    }

    /// Makes the keyspace ordered: every write goes through its log, so its keys are linearizable, and
    /// it takes [transactions](Client::transaction). An existing keyspace becomes ordered with
    /// [`Client::order_keyspace`]. Needs data format 6.
    #[must_use]
    pub fn ordered(mut self) -> Self {
        self.is_ordered = true;
        self
    }

    /// Chooses a key's partition by the part of the key before `separator`, which must be ASCII
    /// punctuation. Keys that share this *partition key* are stored together in order: one
    /// partition answers a [scan](crate::Keyspace::scan) of them, and one
    /// [append](crate::Append::key) may change several of them.
    #[must_use]
    pub fn with_key_separator(mut self, separator: u8) -> Self {
        self.layout.separator = Some(separator);
        self
    }

    /// Sets the default time to live: values expire after this time, unless a write [sets its
    /// own](crate::Write::ttl). Change it later with [`Client::set_keyspace_ttl`].
    #[must_use]
    pub fn with_ttl(mut self, ttl: impl Into<Option<Duration>>) -> Self {
        self.ttl_ms = ttl.into().map(ttl::milliseconds);
        self
    }

    /// Compacts the keyspace's log: its retention removes only events that a later event of their
    /// key has replaced. So a consumer that starts at any time gets every key. Change it later with
    /// [`Client::set_keyspace_compaction`].
    #[must_use]
    pub fn with_compacted_log(mut self) -> Self {
        self.has_compacted_log = true;
        self
    }

    /// Makes the keyspace a topic, like those that Kafka clients create: each record stays in the
    /// partition that its producer sends it to. A topic's number of partitions need not be a power
    /// of two.
    #[must_use]
    pub fn topic(mut self) -> Self {
        let count = self.partitions();
        self.layout.topic.get_or_insert(Topic::new(count));
        if count > 0 {
            self.settings.partitions = count.checked_next_power_of_two().unwrap_or(count);
        }
        self
    }

    /// Makes the keyspace a [topic](Self::topic) that is stored only as a log. Only Kafka producers
    /// can write to it, and its records cannot be read by key.
    #[must_use]
    pub fn without_key_index(self) -> Self {
        let mut topic = self.topic();
        topic.layout.topic = topic.layout.topic.map(|it| Topic { has_key_index: false, ..it });
        topic
    }

    /// The settings of the keyspace. For a topic, their `partitions` field is rounded up to a power
    /// of two; [`Self::partitions`] returns the real number.
    pub fn settings(&self) -> &KeyspaceSettings {
        &self.settings
    }

    /// The layout of the keyspace, in the form that nodes store.
    #[doc(hidden)] // for nodes and the command line
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The number of partitions.
    pub fn partitions(&self) -> u32 {
        self.layout.partitions(&self.settings)
    }

    /// The default time to live, for writes that do not set their own.
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    /// The byte that ends the partition key within a key, if the keyspace has one.
    pub fn key_separator(&self) -> Option<u8> {
        self.layout.separator
    }

    /// Whether the keyspace is a [topic](Self::topic).
    pub fn is_topic(&self) -> bool {
        self.layout.topic.is_some()
    }

    /// Whether records can be read by key.
    pub fn has_key_index(&self) -> bool {
        self.layout.has_key_index()
    }

    /// Whether the log is [compacted](Self::with_compacted_log).
    pub fn has_compacted_log(&self) -> bool {
        self.has_compacted_log || self.compaction_lag().is_some()
    }

    /// Whether the keyspace is [ordered](Self::ordered). A conditional-only keyspace is too.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered || self.settings.conditional_only
    }

    /// Whether the keyspace is [read-only](Client::set_keyspace_read_only).
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The keyspaces whose logs this one continues, if it has grown or was a standby.
    #[doc(hidden)] // for nodes and the command line
    pub fn ancestors(&self) -> &[Ancestor] {
        &self.ancestors
    }

    /// For a compacted topic, the age that a record must reach before compaction may remove it.
    /// `None` for any other keyspace.
    pub fn compaction_lag(&self) -> Option<Duration> {
        self.layout.topic?.compaction_lag_ms.map(Duration::from_millis)
    }

    /// The partition that this library writes a key to. Kafka's producers may send it to any
    /// partition of a topic.
    ///
    /// # Panics
    /// If the number of partitions is invalid. That never applies to the definition of an existing
    /// keyspace.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        self.layout.partitioning(&self.settings, self.settings.partitions).partition_of(key)
    }
}

impl Client {
    /// Creates a keyspace, and returns how many nodes have stored it so far. Succeeds if it already
    /// exists with the same settings. Topics, partition keys and times to live need data format 3.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceExists` if the keyspace exists with other settings,
    /// or with another code if a setting is invalid.
    pub async fn define_keyspace(
        &self,
        definition: KeyspaceDefinition,
    ) -> Result<u32, ClientError> {
        let KeyspaceDefinition { settings, layout, ttl_ms, has_compacted_log, .. } = definition;
        let is_ordered = definition.is_ordered && !settings.conditional_only;
        // Use the oldest request that can express the definition, so that nodes of earlier releases
        // accept it.
        let request = match ttl_ms {
            _ if has_compacted_log || is_ordered => {
                let mut options = KeyspaceOption::list(ttl_ms, has_compacted_log);
                options.extend(
                    is_ordered.then(|| KeyspaceOption::switch(KeyspaceOption::ORDERED, true)),
                );
                Request::KeyspaceDefine { settings, layout, options: options.into() }
            }
            None if layout == Layout::default() => Request::KeyspaceCreate { settings },
            None => Request::KeyspaceCreateWith { settings, layout },
            Some(ttl_ms) => Request::KeyspaceCreateExpiring { settings, layout, ttl_ms },
        };
        let mut call = self.inner.call(&request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceCreated { nodes } => {
                self.inner.request_refresh();
                Ok(nodes)
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Returns all keyspaces with their [ids](KeyspaceInfo::id), sorted by name.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn keyspace_definitions(
        &self,
    ) -> Result<Vec<(u64, KeyspaceDefinition)>, ClientError> {
        let define = |(KeyspaceInfo { id, settings, .. }, layout, options): Listed| {
            (id, KeyspaceDefinition::listed(settings, layout, &options))
        };
        Ok(self.inner.keyspaces().await?.into_iter().map(define).collect())
    }

    /// Returns the keyspace `name` with its [id](KeyspaceInfo::id), or `None` if it does not exist.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn keyspace_definition(
        &self,
        name: &str,
    ) -> Result<Option<(u64, KeyspaceDefinition)>, ClientError> {
        let mut all = self.keyspace_definitions().await?.into_iter();
        Ok(all.find(|(_, definition)| definition.settings.name.as_str() == name))
    }
}
