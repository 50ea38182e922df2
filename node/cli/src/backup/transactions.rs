//! Ends the transactions that were under way at the time of a restore, so that none is torn apart.
//!
//! A restored log has the locks that were held at that time. The nodes resolve these locks like any
//! overdue ones, by a status that the restore writes: a lock commits if its transaction had been decided
//! by then, and is released otherwise.
//!
//! Invariant: the statuses are written before clients see the keyspace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{Client, HybridTime, RequestId, Stamp, TransactionError};
use starling_core::groups::records;
use starling_core::keyspaces::{GROUPS, KeyspaceSpec};
use starling_core::peer::WireEffect;
use starling_core::transactions::status::{Commit, NamedLock, Status, StatusKey};
use starling_event::{Action, Event, KeyspaceId, Lock, is_lock_key};
use starling_node::io::time::utc;
use starling_wire::Row;

use super::point::{Contents, Point};
use super::system::Values;
use crate::Failure;
use crate::output::printable;

/// Requests that are sent at a time.
const REQUESTS_MAX: usize = 64;

/// By transaction, the time of its decision, and the locks of one keyspace that commit.
#[derive(Debug, Default)]
pub(super) struct Decided(BTreeMap<RequestId, (HybridTime, Vec<NamedLock>)>);

impl Decided {
    /// Finds the decisions. `system` has what the keyspace of the statuses had at each restored time.
    pub(super) async fn find(point: &Point<'_>, system: &[(u64, Values)]) -> Result<Self, Failure> {
        let mut decided = Self::default();
        let settings = KeyspaceSpec::decode(&point.keyspace.settings.0);
        if settings.is_some_and(|(spec, _)| !spec.is_ordered() || spec.is_read_only) {
            return Ok(decided);
        }
        if point.lacks_statuses {
            for contents in point.partitions.values() {
                decided.add_from_log(point, contents).await?;
            }
        } else if let Some((_, values)) = system.iter().find(|(ms, _)| *ms == point.at_ms) {
            decided.add_from_statuses(point, values);
        }
        Ok(decided)
    }

    fn add_from_statuses(&mut self, point: &Point<'_>, values: &Values) {
        for (key, value) in values {
            let Some(key) = StatusKey::decode(key) else { continue };
            let Some(Status::Committed(commit)) = Status::decode(value) else { continue };
            let decided = HybridTime::from_packed(commit.digest).unwrap_or_default();
            for lock in commit.locks.0.into_iter().filter(|it| it.keyspace == point.keyspace.id.0) {
                self.add(key.transaction, decided, lock);
            }
        }
    }

    fn add(&mut self, transaction: RequestId, decided: HybridTime, lock: NamedLock) {
        self.0.entry(transaction).or_insert((decided, Vec::new())).1.push(lock);
    }

    /// Learns the decisions from the releases that follow in the log: each has its decision's stamp.
    async fn add_from_log(
        &mut self,
        point: &Point<'_>,
        contents: &Contents,
    ) -> Result<(), Failure> {
        let is_restored = |stamp: Stamp| stamp.time.physical_ms() <= point.at_ms;
        let mut held: BTreeMap<Bytes, (RequestId, NamedLock)> = BTreeMap::new();
        for block in contents.older.iter().chain(&contents.log) {
            let rows = point.series.events(block).await?.into_iter().map(|(row, _)| row);
            for event in rows.filter(|row| is_lock_key(&row.key)).map(lock_event) {
                if held.get(&event.key).is_some_and(|(_, lock)| event.stamp < lock.stamp.0) {
                    continue;
                }
                let previous = held.remove(&event.key);
                if is_restored(event.stamp) {
                    held.extend(name_of(&event).map(|lock| (event.key, lock)));
                } else if let Some((transaction, lock)) = previous
                    && event.action == Action::Delete
                    && let Some(decision) = Lock::decision_in(&event.payload)
                    && is_restored(decision)
                {
                    self.add(transaction, decision.time, lock);
                }
            }
        }
        held.values().next().map_or(Ok(()), |(_, lock)| {
            Err(Failure::Missing(format!(
                "backup of the transactions at {}, when key '{}' of keyspace {} was locked: restore an earlier time with --at",
                utc(point.at_ms),
                printable(&lock.key),
                point.keyspace.name
            )))
        })
    }

    /// Tells the nodes which locks of the restored keyspace with this id commit.
    pub(super) async fn store(&self, client: &Client, id: u64) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        client.create_keyspace(records::keyspace()).await?;
        let statuses = client.keyspace(GROUPS);
        let puts = self.0.iter().map(|(transaction, (decided, locks))| {
            let moved = |it: &NamedLock| NamedLock {
                keyspace: id,
                created: Stamp::ZERO.into(),
                ..it.clone()
            };
            let commit = Commit::restored(*decided, locks.iter().map(moved).collect());
            let key = StatusKey { transaction: *transaction, restored: Some(KeyspaceId(id)) };
            statuses.put(key.encode(), Status::Committed(commit).encode()).send()
        });
        let puts: Vec<_> = puts.collect();
        stream::iter(puts).buffer_unordered(REQUESTS_MAX).try_for_each(async |_| Ok(())).await?;
        Ok(())
    }

    /// Waits until the events of the committed locks are written, so that a scan sees no part.
    pub(super) async fn wait(&self, client: &Client, keyspace: &str) -> Result<(), Failure> {
        let keyspace = client.keyspace(keyspace);
        let keys: BTreeSet<&Bytes> =
            self.0.values().flat_map(|(_, locks)| locks).map(|lock| &lock.key.0).collect();
        // A check waits for the lock of its key. Whether the check holds does not matter.
        let check =
            |key: &Bytes| client.transaction().step(keyspace.check(key.clone()).if_exists()).send();
        let checks: Vec<_> = keys.into_iter().map(check).collect();
        let mut answers = stream::iter(checks).buffer_unordered(REQUESTS_MAX);
        while let Some(answer) = answers.next().await {
            if let Err(TransactionError::Client(error)) = answer {
                return Err(error.into());
            }
        }
        Ok(())
    }
}

/// What a restore keeps of a status that was written with this stamp. It needs only the unfinished
/// decisions, among what may be millions of statuses.
pub(super) fn kept_status(key: StatusKey, value: &[u8], stamp: Stamp) -> Option<Bytes> {
    let status = Status::decode(value)?;
    let commit = status.unfinished()?;
    let restored = Commit::restored(commit.decided(key, stamp).time, commit.locks.clone());
    Some(Status::Committed(restored).encode())
}

/// The event of a lock key. The key is copied, because it is kept and is a small part of a block.
fn lock_event(Row { key, version, .. }: Row) -> Event {
    Event {
        partition: Default::default(),
        keyspace: KeyspaceId::default(),
        key: Bytes::copy_from_slice(&key),
        stamp: version.stamp.0,
        request: version.request,
        repeated: false,
        action: version.action,
        attributes: version.attributes.0,
        payload: version.payload.0,
    }
}

/// The transaction of the lock that an event takes, and how a decision names that lock.
fn name_of(event: &Event) -> Option<(RequestId, NamedLock)> {
    let lock = Lock::of(event)?;
    let effect = WireEffect::Write(u16::try_from(Lock::held_in(&event.payload)?.len()).ok()?);
    let (key, stamp) = (lock.key.into(), lock.stamp.into());
    Some((
        lock.transaction,
        NamedLock { keyspace: 0, created: Stamp::ZERO.into(), key, stamp, effect },
    ))
}
