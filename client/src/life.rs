//! The lifecycle of keyspaces: bringing back and purging dropped ones, protecting them from being
//! dropped, and changing their options.

use std::time::{Duration, SystemTime};

use starling_wire::{
    Ancestor, ErrorCode, KeyspaceOption, KeyspaceStage, KeyspaceState, KeyspaceStep, Request,
    Response,
};

use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;
use crate::inner::Inner;

/// A keyspace that was dropped, and can be [brought back](Client::undrop_keyspace).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DroppedKeyspace {
    /// The name of the keyspace. Another keyspace may have taken the name since.
    pub name: String,
    /// Its [`KeyspaceInfo::id`](crate::KeyspaceInfo::id).
    pub id: u64,
    /// When it was dropped.
    pub dropped: SystemTime,
}

impl Client {
    /// Returns the keyspaces that can be brought back, in the order in which they were dropped.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn dropped_keyspaces(&self) -> Result<Vec<DroppedKeyspace>, ClientError> {
        let dropped = |state: KeyspaceState| {
            let KeyspaceStage::Dropped { at_ms } = state.stage else { return None };
            let dropped = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at_ms))?;
            Some(DroppedKeyspace { name: state.name.0, id: state.id, dropped })
        };
        let (states, _) = self.keyspace_states().await?;
        let mut all: Vec<_> = states.into_iter().filter_map(dropped).collect();
        all.sort_by_key(|keyspace| keyspace.dropped);
        Ok(all)
    }

    /// Brings back the most recently dropped keyspace of this name, with its history, its logs, its
    /// queues and the offsets of its groups. This works for a day after the drop, unless the nodes
    /// needed the disk space.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if there is no such dropped keyspace, or
    /// with `KeyspaceExists` if another keyspace has taken the name.
    pub async fn undrop_keyspace(&self, name: &str) -> Result<(), ClientError> {
        let all = self.dropped_keyspaces().await?;
        let Some(last) = all.iter().rfind(|keyspace| keyspace.name == name) else {
            return Err(unknown(format!(
                "no dropped keyspace {name:?} is kept: restore it from a backup (starling backup restore)"
            )));
        };
        self.step_keyspace(name, last.id, KeyspaceStep::Undrop).await
    }

    /// Permanently deletes all keyspaces of this name that are dropped or being restored, which
    /// frees their disk space. Returns how many there were.
    ///
    /// If a growth to more partitions was interrupted, this deletes its copy of the keyspace. Consumer
    /// groups keep their offsets in the original.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn purge_keyspace(&self, name: &str) -> Result<usize, ClientError> {
        let (mut states, _) = self.keyspace_states().await?;
        states.retain(|state| state.name.as_str() == name);
        let live = states.extract_if(.., |state| state.is_in_use()).next();
        for state in &states {
            if let Some(live) = &live {
                Box::pin(self.take_back_offsets(state, live)).await?;
            }
            self.step_keyspace(name, state.id, KeyspaceStep::Purge).await?;
        }
        Ok(states.len())
    }

    /// Protects a keyspace from being dropped, or removes that protection.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist; another
    /// [`ClientError`] if a request fails.
    pub async fn protect_keyspace(
        &self,
        name: &str,
        is_protected: bool,
    ) -> Result<(), ClientError> {
        self.step_live(name, KeyspaceStep::Protect(is_protected)).await
    }

    /// Sets the default time to live, for writes that do not [set their own](crate::Write::ttl).
    /// With `None`, such values do not expire. Values that were written earlier keep their expiry
    /// times. Needs data format 3.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist, or with
    /// `KeyspaceSettingsInvalid` if it cannot have this time to live; another [`ClientError`] if a
    /// request fails.
    pub async fn set_keyspace_ttl(
        &self,
        name: &str,
        ttl: impl Into<Option<Duration>>,
    ) -> Result<(), ClientError> {
        self.step_live(name, KeyspaceStep::Ttl(ttl.into().map(crate::ttl::milliseconds))).await
    }

    /// Turns the [compaction](crate::KeyspaceDefinition::with_compacted_log) of a keyspace's log on
    /// or off. Once it is off, the log's retention removes the last events of keys too. Needs data
    /// format 5.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist, or with
    /// `KeyspaceSettingsInvalid` if the size of its log is bounded; another [`ClientError`] if a
    /// request fails.
    pub async fn set_keyspace_compaction(
        &self,
        name: &str,
        is_compacted: bool,
    ) -> Result<(), ClientError> {
        let option = KeyspaceOption::compacted_log(is_compacted);
        self.step_live(name, KeyspaceStep::Set(option)).await
    }

    /// Makes a keyspace read-only, or writable again. Once it is read-only and this has returned, no
    /// write takes effect any more, and the logs have all acknowledged ones. That needs all nodes, and
    /// data format 6.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceUnknown` if the keyspace does not exist.
    /// [`ClientError::Unknown`] if a node is down. The change then finishes by itself, and repeating
    /// the call waits for that.
    pub async fn set_keyspace_read_only(
        &self,
        name: &str,
        is_read_only: bool,
    ) -> Result<(), ClientError> {
        self.switch(name, KeyspaceOption::READ_ONLY, is_read_only).await
    }

    /// Makes an existing keyspace [ordered](crate::KeyspaceDefinition::ordered) while it serves. That
    /// cannot be undone.
    ///
    /// # Errors
    /// As [`Self::set_keyspace_read_only`]. A topic is refused with `KeyspaceSettingsInvalid`.
    pub async fn order_keyspace(&self, name: &str) -> Result<(), ClientError> {
        self.switch(name, KeyspaceOption::ORDERED, true).await
    }

    /// Makes a keyspace ordered and lets it refuse writes without a condition, or lets it take those
    /// again.
    ///
    /// # Errors
    /// As [`Self::order_keyspace`].
    pub async fn set_keyspace_conditional_only(
        &self,
        name: &str,
        is_conditional_only: bool,
    ) -> Result<(), ClientError> {
        self.switch(name, KeyspaceOption::CONDITIONAL_ONLY, is_conditional_only).await
    }

    async fn switch(&self, name: &str, tag: u16, is_on: bool) -> Result<(), ClientError> {
        self.step_live(name, KeyspaceStep::Set(KeyspaceOption::switch(tag, is_on))).await
    }

    async fn step_live(&self, name: &str, step: KeyspaceStep) -> Result<(), ClientError> {
        let (states, _) = self.keyspace_states().await?;
        let found = states.iter().find(|state| state.name.as_str() == name && state.is_in_use());
        let found = found.ok_or_else(|| unknown(format!("no such keyspace: {name:?}")))?;
        self.step_keyspace(name, found.id, step).await
    }

    /// Returns all keyspaces that the nodes store, and an upper bound on the stamp times of all
    /// acknowledged writes.
    #[doc(hidden)] // for the command line
    pub async fn keyspace_states(&self) -> Result<(Vec<KeyspaceState>, u64), ClientError> {
        self.inner.keyspace_states().await
    }

    /// Applies a lifecycle step to the keyspace with this name and id.
    #[doc(hidden)] // for the command line
    pub async fn step_keyspace(
        &self,
        name: &str,
        id: u64,
        step: KeyspaceStep,
    ) -> Result<(), ClientError> {
        self.inner
            .change_life(&Request::KeyspaceStep { name: name.into(), id, step })
            .await
            .map(drop)
    }
}

impl Inner {
    async fn keyspace_states(&self) -> Result<(Vec<KeyspaceState>, u64), ClientError> {
        let request = Request::KeyspaceStates;
        let mut call = self.call(&request, Target::Any);
        match call.run().await? {
            Response::KeyspaceStates { keyspaces, time_ms } => Ok((keyspaces.0, time_ms)),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Whether any of these keyspaces exists and is not dropped. One that is being restored counts.
    pub(crate) async fn is_any_undropped(&self, ids: &[u64]) -> Result<bool, ClientError> {
        let is_undropped = |it: &KeyspaceState| !matches!(it.stage, KeyspaceStage::Dropped { .. });
        match self.keyspace_states().await {
            Ok((states, _)) => Ok(states.iter().any(|it| ids.contains(&it.id) && is_undropped(it))),
            // Nodes that do not know this request cannot replace keyspaces either.
            Err(ClientError::Refused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Sends a lifecycle request. Returns the keyspace's new state, and how many nodes have stored
    /// it.
    pub(crate) async fn change_life(
        &self,
        request: &Request,
    ) -> Result<(Option<Box<KeyspaceState>>, u32), ClientError> {
        let mut call = self.call(request, Target::Any).changes_something();
        match call.run().await? {
            Response::KeyspaceChanged { keyspace, nodes } => {
                self.request_refresh();
                Ok((keyspace, nodes))
            }
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// How the keyspace `id` continues the logs of the keyspace `former`; `None` if it does not.
    pub(crate) async fn ancestor(
        &self,
        id: u64,
        former: u64,
    ) -> Result<Option<Ancestor>, ClientError> {
        let listed = self.keyspaces().await?.into_iter().find(|(info, ..)| info.id == id);
        let ancestors = listed.map_or_default(|(.., options)| Ancestor::all_in(&options));
        if let Some(ancestor) = ancestors.into_iter().rfind(|it| it.id == former) {
            return Ok(Some(ancestor));
        }
        let states = match self.keyspace_states().await {
            Ok((states, _)) => states,
            // Nodes that do not know this request cannot restore keyspaces either.
            Err(ClientError::Refused(_)) => Vec::new(),
            Err(error) => return Err(error),
        };
        let restored = states.iter().find(|it| it.id == id && it.former == Some(former));
        Ok(restored.map(|it| Ancestor {
            id: former,
            partitions: it.partitions,
            lost_after_ms: None,
        }))
    }
}

fn unknown(problem: String) -> ClientError {
    ClientError::refused(ErrorCode::KeyspaceUnknown, problem)
}
