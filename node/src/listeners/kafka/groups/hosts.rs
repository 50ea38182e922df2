//! [`Hosts`]: where the members of this node's groups connect from, for tools that describe groups.
//!
//! Nothing is stored: a member sends its heartbeats to its coordinator, so a new coordinator soon
//! knows all hosts again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// After this many members, those that were not heard of among them are forgotten.
const MEMBERS_MAX: usize = 50_000;

/// The hosts by the ids of their members. Clones share them.
#[derive(Clone, Debug, Default)]
pub(in crate::listeners::kafka) struct Hosts(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    recent: BTreeMap<String, IpAddr>,
    older: BTreeMap<String, IpAddr>,
}

impl Hosts {
    /// Notes the host of a member that its group knows.
    pub(super) fn note(&self, member: &str, host: IpAddr) {
        let mut known = self.lock();
        if MEMBERS_MAX <= known.recent.len() {
            known.older = std::mem::take(&mut known.recent);
        }
        known.recent.insert(member.to_owned(), host);
    }

    /// The host of a member as Kafka shows it; empty if it is unknown.
    pub(super) fn text(&self, member: &str) -> String {
        let known = self.lock();
        let host = known.recent.get(member).or_else(|| known.older.get(member));
        host.map_or_default(|host| format!("/{}", host.to_canonical()))
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
