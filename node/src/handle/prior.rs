//! [`Prior`]: what a node knew before a request, to tell afterwards whether the request has changed it.
//!
//! Requests about keyspaces, indexes and logins may be repeated, and so get the same answer either way.

use std::sync::Arc;

use starling_core::Keyspace;
use starling_core::keyspaces::Keyspaces;
use starling_wire::{BackupRequest, IndexRequest, KEYSPACE_NAME_SIZE_MAX, Request, Text};

use super::{Handle, Snapshot};

/// See the module documentation.
pub(super) struct Prior {
    handle: Handle,
    snapshot: Arc<Snapshot>,
    subject: Subject,
}

/// What a request would change.
enum Subject {
    /// The keyspaces of this name, whether live, dropped or being restored.
    Keyspace(String),
    /// Those keyspaces and the ring, where a change of replication shows first.
    Settings(String),
    /// The index with this name, which the request wants to exist or not.
    Index {
        keyspace: String,
        name: String,
        is_wanted: bool,
    },
    Logins,
}

impl Prior {
    /// `None` if the node's knowledge does not show the effect of this request.
    pub(super) fn of(handle: &Handle, request: &Request) -> Option<Self> {
        let own = |name: &Text| (name.len() <= KEYSPACE_NAME_SIZE_MAX).then(|| name.0.clone());
        let subject = match request {
            Request::KeyspaceCreate { settings }
            | Request::KeyspaceCreateWith { settings, .. }
            | Request::KeyspaceCreateExpiring { settings, .. }
            | Request::KeyspaceDefine { settings, .. } => Subject::Keyspace(own(&settings.name)?),
            Request::KeyspaceDrop { name, .. }
            | Request::KeyspaceStep { name, .. }
            | Request::Contract {
                keyspace: name,
                request: starling_wire::ContractRequest::Alter { .. },
            }
            | Request::Import { keyspace: name, .. }
            | Request::Backup {
                keyspace: name,
                request: BackupRequest::Begin { .. } | BackupRequest::End { .. },
                ..
            } => Subject::Keyspace(own(name)?),
            Request::KeyspaceAlter { name, .. } => Subject::Settings(own(name)?),
            Request::Index {
                keyspace,
                request: request @ (IndexRequest::Create { name, .. } | IndexRequest::Drop { name }),
            } => {
                let is_wanted = matches!(request, IndexRequest::Create { .. });
                Subject::Index { keyspace: own(keyspace)?, name: own(name)?, is_wanted }
            }
            Request::RequireLogins(_) => Subject::Logins,
            _ => return None,
        };
        Some(Self { handle: handle.clone(), snapshot: handle.snapshot(), subject })
    }

    /// Whether the request, which has succeeded, has changed nothing. The node publishes the effect of
    /// a request before its answer.
    pub(super) fn is_unchanged(&self) -> bool {
        let now = self.handle.snapshot();
        let before = &self.snapshot.keyspaces;
        let after = &now.keyspaces;
        match &self.subject {
            Subject::Keyspace(name) => named(before, name).eq(named(after, name)),
            Subject::Settings(name) => {
                named(before, name).eq(named(after, name)) && before.ring() == after.ring()
            }
            // Another node may have made this change, and this one may not know of it yet.
            Subject::Index { keyspace, name, is_wanted } => {
                let known = index(before, keyspace, name);
                known.is_some() == *is_wanted && known == index(after, keyspace, name)
            }
            Subject::Logins => before.logins().decision() == after.logins().decision(),
        }
    }
}

fn named<'a>(all: &'a Keyspaces, name: &str) -> impl Iterator<Item = &'a Arc<Keyspace>> {
    all.stored().filter(move |keyspace| keyspace.settings.name.as_str() == name)
}

fn index<'a>(all: &'a Keyspaces, keyspace: &str, name: &str) -> Option<&'a Arc<Keyspace>> {
    let mut indexes = all.indexes(all.get(keyspace)?.id);
    indexes.find(|(spec, _)| spec.name == name).map(|(_, entries)| entries)
}
