//! Converts keyspaces to and from the clients' protocol, which splits a [`KeyspaceSpec`] into
//! settings, a layout and options.

use starling_wire::{
    KeyspaceOption, KeyspaceSettings, KeyspaceStage, KeyspaceState, Layout, Request, Topic,
};

use crate::base::error::Refusal;
use crate::keyspaces::settings::{check_separator, require};
use crate::keyspaces::{Enforced, Keyspace, KeyspaceSpec, Kind, Stage, WriteRule};

impl From<KeyspaceSettings> for KeyspaceSpec {
    fn from(settings: KeyspaceSettings) -> Self {
        Self::from_wire(settings, Layout::default(), None)
    }
}

impl KeyspaceSpec {
    /// A keyspace as a node has listed it.
    pub fn from_wire(settings: KeyspaceSettings, layout: Layout, ttl_ms: Option<u64>) -> Self {
        let kind = match layout.topic {
            Some(Topic { first_partitions, has_key_index, compaction_lag_ms, .. }) => {
                Kind::Topic { first_partitions, has_key_index, compaction_lag_ms }
            }
            None => Kind::Keyed { separator: layout.separator },
        };
        let writes =
            if settings.conditional_only { WriteRule::ConditionalOnly } else { WriteRule::Plain };
        Self {
            kind,
            partitions: layout.partitions(&settings),
            name: settings.name,
            replication: settings.replication,
            write_level: settings.write_level,
            read_level: settings.read_level,
            durability: settings.durability,
            writes,
            is_read_only: false,
            history_versions_max: settings.history_versions_max,
            history_age_ms_max: settings.history_age_ms_max,
            log_retention: settings.log_retention,
            log_bytes: settings.log_bytes,
            has_compacted_log: false,
            enforced: Enforced::default(),
            ttl_ms,
            ancestors: Vec::new(),
        }
    }

    /// The keyspace that a client asks a cluster of this many members to create.
    pub(crate) fn from_request(
        mut settings: KeyspaceSettings,
        mut layout: Layout,
        ttl_ms: Option<u64>,
        members: usize,
    ) -> Result<Self, Refusal> {
        // A request can say more about a topic than a spec holds, so it is checked here.
        if let Some(topic) = &mut layout.topic {
            topic.first_partitions = 0;
            match topic.partitions {
                0 => topic.partitions = settings.partitions,
                count => settings.partitions = count.checked_next_power_of_two().unwrap_or(count),
            }
            Self::from(settings.clone()).complete(members)?;
            check_separator(layout.separator)?;
            let rule = "a topic has no key separator: producers pick its partitions";
            require(layout.separator.is_none(), rule)?;
        }
        Ok(Self::from_wire(settings, layout, ttl_ms))
    }

    /// The oldest request that can create it.
    pub fn to_request(&self) -> Request {
        let (settings, layout) = (self.to_settings(), self.to_layout());
        match self.ttl_ms {
            _ if self.has_compacted_log || self.writes == WriteRule::Ordered => {
                Request::KeyspaceDefine { settings, layout, options: self.to_options().into() }
            }
            Some(ttl_ms) => Request::KeyspaceCreateExpiring { settings, layout, ttl_ms },
            None if self.kind == Kind::PLAIN => Request::KeyspaceCreate { settings },
            None => Request::KeyspaceCreateWith { settings, layout },
        }
    }

    /// The settings that every version of the protocol has.
    pub fn to_settings(&self) -> KeyspaceSettings {
        KeyspaceSettings {
            name: self.name.clone(),
            partitions: self.log_count(),
            replication: self.replication,
            write_level: self.write_level,
            read_level: self.read_level,
            durability: self.durability,
            conditional_only: self.is_conditional_only(),
            history_versions_max: self.history_versions_max,
            history_age_ms_max: self.history_age_ms_max,
            log_retention: self.log_retention,
            log_bytes: self.log_bytes,
        }
    }

    /// Its options that do not have their defaults.
    pub fn to_options(&self) -> Vec<KeyspaceOption> {
        let mut options = KeyspaceOption::list(self.ttl_ms, self.has_compacted_log);
        let switches = [
            KeyspaceOption::switch(KeyspaceOption::ORDERED, self.writes == WriteRule::Ordered),
            KeyspaceOption::switch(KeyspaceOption::READ_ONLY, self.is_read_only),
        ];
        options.extend(switches.into_iter().filter(|option| option.value != 0));
        options.extend(self.ancestors.iter().flat_map(|ancestor| ancestor.to_options()));
        options
    }

    /// Its kind, as the protocol has it.
    pub fn to_layout(&self) -> Layout {
        let Kind::Topic { first_partitions, has_key_index, compaction_lag_ms } = self.kind else {
            return Layout { separator: self.kind.separator(), topic: None };
        };
        let partitions = self.partitions;
        let topic = Topic { partitions, first_partitions, has_key_index, compaction_lag_ms };
        Layout { separator: None, topic: Some(topic) }
    }
}

impl Keyspace {
    /// As clients see it; `None` for the first keyspace `default` once it is replaced.
    pub(crate) fn state(&self) -> Option<KeyspaceState> {
        let stage = match self.lifecycle.stage {
            Stage::Live { .. } if self.is_importing() => KeyspaceStage::Importing,
            Stage::Live { .. } => KeyspaceStage::Live,
            Stage::Restoring { .. } => KeyspaceStage::Restoring,
            Stage::Dropped { .. } => KeyspaceStage::Dropped { at_ms: self.dropped_ms()? },
        };
        // A backup may call a keyspace read-only only if its logs are complete.
        let settings = KeyspaceSpec { is_read_only: self.is_sealed(), ..self.settings.clone() };
        // Released clients would take the cursors of the former keyspace without widening them.
        let former = self.lifecycle.former.filter(|_| !self.has_grown());
        Some(KeyspaceState {
            id: self.id.0,
            name: self.settings.name.clone(),
            partitions: self.settings.log_count(),
            settings: settings.encode(&self.starts).into(),
            created_ms: self.created.time.physical_ms(),
            stage,
            is_protected: self.lifecycle.is_protected,
            source: self.import.map(|import| import.source),
            former: former.map(|id| id.0),
            ttl_ms: self.settings.ttl_ms,
        })
    }
}
