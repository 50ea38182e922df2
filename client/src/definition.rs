//! [`KeyspaceDefinition`]: the settings of a keyspace, with how it places and keeps its records.

use std::time::Duration;

use starling_wire::{KeyspaceInfo, KeyspaceSettings, Layout, Request, Response, Topic};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::ttl;

/// The [settings](KeyspaceSettings) of a keyspace, with how it places and keeps its records. By
/// default, the whole key picks the partition.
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
}

impl KeyspaceDefinition {
    /// A keyspace with these settings.
    pub fn new(settings: KeyspaceSettings) -> Self {
        Self { settings, layout: Layout::default(), ttl_ms: None }
    }

    /// A keyspace with a layout as nodes have it.
    #[doc(hidden)] // for nodes and the command line
    pub fn with_layout(settings: KeyspaceSettings, layout: Layout) -> Self {
        Self { settings, layout, ttl_ms: None }
    }

    /// What a key has before this byte, which must be ASCII punctuation, picks its partition. Keys
    /// that share this *partition key* are stored together in order: one partition answers a
    /// [scan](crate::Keyspace::scan) of them, and one [append](crate::Append::key) may change several.
    #[must_use]
    pub fn with_key_separator(mut self, separator: u8) -> Self {
        self.layout.separator = Some(separator);
        self
    }

    /// Its values expire after this time, unless their writes [say otherwise](crate::Write::ttl).
    /// [`Client::set_keyspace_ttl`] changes that later.
    #[must_use]
    pub fn with_ttl(mut self, ttl: impl Into<Option<Duration>>) -> Self {
        self.ttl_ms = ttl.into().map(ttl::milliseconds);
        self
    }

    /// Makes it a topic, as Kafka's clients create one: their records stay in the partitions that they
    /// are sent to. Its number of partitions need not be a power of two.
    #[must_use]
    pub fn topic(mut self) -> Self {
        let count = self.partitions();
        self.layout.topic.get_or_insert(Topic::new(count));
        if 0 < count {
            self.settings.partitions = count.checked_next_power_of_two().unwrap_or(count);
        }
        self
    }

    /// Makes it a [topic](Self::topic) that is only a log. Only Kafka's producers write to it, and
    /// its keys cannot be read.
    #[must_use]
    pub fn without_key_index(self) -> Self {
        let Self { settings, mut layout, ttl_ms } = self.topic();
        layout.topic = layout.topic.map(|topic| Topic { has_key_index: false, ..topic });
        Self { settings, layout, ttl_ms }
    }

    /// Its settings. A topic has its number of partitions rounded up to a power of two there.
    pub fn settings(&self) -> &KeyspaceSettings {
        &self.settings
    }

    /// Its layout as nodes have it.
    #[doc(hidden)] // for nodes and the command line
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The number of its partitions.
    pub fn partitions(&self) -> u32 {
        self.layout.partitions(&self.settings)
    }

    /// The time to live of values whose writes name none.
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    /// The byte that ends its partition keys.
    pub fn key_separator(&self) -> Option<u8> {
        self.layout.separator
    }

    /// Whether it is a [topic](Self::topic).
    pub fn is_topic(&self) -> bool {
        self.layout.topic.is_some()
    }

    /// Whether its keys can be read.
    pub fn has_key_index(&self) -> bool {
        self.layout.has_key_index()
    }

    /// Set if it is a compacted topic: no record goes before it is this old.
    pub fn compaction_lag(&self) -> Option<Duration> {
        self.layout.topic?.compaction_lag_ms.map(Duration::from_millis)
    }

    /// The partition that this library writes a key to. Kafka's producers may send it to any
    /// partition of a topic.
    ///
    /// # Panics
    /// If no keyspace can have this number of partitions. That of an existing one is fine.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        self.layout.partitioning(&self.settings, self.settings.partitions).partition_of(key)
    }
}

impl Client {
    /// Creates a keyspace, and returns how many nodes have stored it so far. Succeeds if it already
    /// exists with the same settings. Topics, partition keys and times to live need data format 3.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceExists` if it has other settings, or with the code of
    /// an invalid setting.
    pub async fn define_keyspace(
        &self,
        definition: KeyspaceDefinition,
    ) -> Result<u32, ClientError> {
        let KeyspaceDefinition { settings, layout, ttl_ms } = definition;
        // The oldest request that can express it, so that nodes of earlier releases accept it.
        let request = match ttl_ms {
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

    /// All keyspaces with their [ids](KeyspaceInfo::id), sorted by name.
    ///
    /// # Errors
    /// As for a read.
    pub async fn keyspace_definitions(
        &self,
    ) -> Result<Vec<(u64, KeyspaceDefinition)>, ClientError> {
        let define = |(KeyspaceInfo { id, settings, .. }, layout, ttl_ms)| {
            (id, KeyspaceDefinition { settings, layout, ttl_ms })
        };
        Ok(self.inner.keyspaces().await?.into_iter().map(define).collect())
    }

    /// The keyspace of this name with its [id](KeyspaceInfo::id), if it exists.
    ///
    /// # Errors
    /// As for a read.
    pub async fn keyspace_definition(
        &self,
        name: &str,
    ) -> Result<Option<(u64, KeyspaceDefinition)>, ClientError> {
        let mut all = self.keyspace_definitions().await?.into_iter();
        Ok(all.find(|(_, definition)| definition.settings.name.as_str() == name))
    }
}
