//! [`Group`]: consumers that share the partitions of a keyspace, and continue where others stopped.
//!
//! Invariants:
//!
//! - An event is committed only after the consumer has asked for the next one, or has called
//!   [`GroupStream::commit`]. So each event is processed at least once.
//! - Before a member gives up its partitions, what it has processed is committed.
//! - Only the consumer itself commits a part of an append.
//! - The note of a committed offset is a [`Checkpoint`], so the group notices a lost log.

mod admin;
mod assign;
mod coordinator;
mod member;
mod remote;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_wire::{ErrorCode, GroupOffset, GroupRefusal, GroupRequest, Text};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::changes::{ChangeStream, Changes, ChangesEvent, Checkpoint, LogCursor, Start};
use crate::error::ClientError;
use crate::event::EventInfo;
use crate::inner::Inner;
use crate::time;
pub(crate) use admin::list;
pub use admin::{ConsumerGroup, GroupInfo};
use coordinator::{ask, noted_offsets};
use member::{Member, Membership, Settings, Share};
pub use remote::Assignment;

/// How often processed events are committed.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of a future group member, from [`Keyspace::group`](crate::Keyspace::group). Call
/// [`Group::join`] to join the group.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until it joins"]
pub struct Group {
    client: Arc<Inner>,
    settings: Settings,
    latest: bool,
    once: bool,
    commits_automatically: bool,
}

impl Group {
    pub(crate) fn new(client: Arc<Inner>, keyspace: String, group: String) -> Self {
        let settings = Settings {
            group: Text(group),
            keyspace,
            instance: None,
            session: Duration::from_secs(10),
            rebalance: Duration::from_mins(1),
            event_timeout: None,
        };
        Self { client, settings, latest: false, once: false, commits_automatically: true }
    }

    /// In partitions without a committed offset, starts after the newest event instead of at the
    /// earliest one.
    pub fn from_latest(mut self) -> Self {
        self.latest = true;
        self
    }

    /// Sets the session timeout: how long the group waits for a silent member before removing it.
    /// Default: 10 s.
    pub fn session(mut self, session: Duration) -> Self {
        self.settings.session = session;
        self
    }

    /// Sets the rebalance timeout: how long a member may take to process an event while other
    /// members join or leave. Default: 1 min.
    pub fn rebalance(mut self, rebalance: Duration) -> Self {
        self.settings.rebalance = rebalance;
        self
    }

    /// Limits the time from one call of [`GroupStream::next`] to the next. A member that takes
    /// longer gives up its partitions, and joins again when it asks for another event. Default: no
    /// limit.
    pub fn event_timeout(mut self, timeout: Duration) -> Self {
        self.settings.event_timeout = Some(timeout);
        self
    }

    /// Delivers one event for each write: see [`Changes::once`].
    pub fn once(mut self) -> Self {
        self.once = true;
        self
    }

    /// Turns automatic commits off, so that only [`GroupStream::commit`] and [`GroupStream::close`]
    /// commit.
    pub fn manual_commits(mut self) -> Self {
        self.commits_automatically = false;
        self
    }

    /// Gives the member a name that outlives the process, so that it takes its old place in the
    /// group after a restart.
    pub fn instance(mut self, name: impl Into<String>) -> Self {
        self.settings.instance = Some(Text(name.into()));
        self
    }

    /// Joins the group, and returns the stream of this member's events.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if there is no such keyspace; another [`ClientError`] if a request
    /// fails.
    pub async fn join(self) -> Result<GroupStream, ClientError> {
        self.check_keyspace().await?;
        let (updates, membership) = watch::channel(Membership::Joining);
        let (released, releases) = mpsc::channel(1);
        let member = Member::new(self.client.clone(), self.settings.clone(), Text::default());
        let busy_since = watch::Sender::new(None);
        let task = tokio::spawn(member.run(updates, releases, busy_since.subscribe()));
        Ok(GroupStream {
            group: self,
            task,
            membership,
            released,
            busy_since,
            member: None,
            assigned: None,
            changes: None,
            committed: BTreeMap::new(),
            commit_at: time::now() + COMMIT_INTERVAL,
        })
    }

    fn changes(&self) -> Changes {
        let changes = Changes::new(self.client.clone(), self.settings.keyspace.clone());
        if self.once { changes.once() } else { changes }
    }

    /// Fails if there is no such keyspace.
    async fn check_keyspace(&self) -> Result<(), ClientError> {
        self.changes().from(Start::Earliest).follow(false).partitions([0]).await.map(drop)
    }

    /// Fails if `id` is out of date. A growth gives the keyspace and the group's offsets (`known`) a
    /// new id, but a lagging node still reports the old one. The member would then find no offsets.
    async fn check_not_replaced(&self, id: u64, known: &[GroupOffset]) -> Result<(), ClientError> {
        let name = self.settings.keyspace.as_str();
        let is_of_another = |it: &&GroupOffset| it.keyspace.as_str() == name && it.id != id;
        let others: Vec<u64> = known.iter().filter(is_of_another).map(|it| it.id).collect();
        if others.is_empty() || !self.client.is_any_undropped(&others).await? {
            return Ok(());
        }
        let problem = "the keyspace has just been replaced: join the group again";
        Err(ClientError::refused(ErrorCode::NotReady, problem))
    }

    /// Returns where a member starts in the partitions of its share, and the offsets that the group
    /// has committed in them.
    async fn start(&self, share: &Share) -> Result<(Checkpoint, BTreeMap<u32, u64>), ClientError> {
        let (id, partitions) = (share.keyspace_id, &share.partitions);
        let known = ConsumerGroup::new(self.client.clone(), self.settings.group.0.clone())
            .offsets()
            .await?;
        self.check_not_replaced(id, &known).await?;
        let known = known.iter().filter(|it| it.id == id && partitions.contains(&it.partition));
        let committed: BTreeMap<_, _> = known.clone().map(|it| (it.partition, it.offset)).collect();
        let mut offsets = committed.clone();
        let new: Vec<u32> =
            partitions.iter().copied().filter(|it| !offsets.contains_key(it)).collect();
        if self.latest && !new.is_empty() {
            offsets
                .extend(self.changes().partitions(new).from(Start::Latest).await?.cursor().offsets);
        }
        let mut from = Checkpoint::from(LogCursor { keyspace: id, offsets, snapshot: None });
        known.for_each(|it| from.add_note(it.partition, &it.note));
        Ok((from, committed))
    }
}

/// A member of a group: a stream of the events in the partitions that are assigned to it.
///
/// The events of a partition arrive in the order of its log. After a failure, events that were not
/// committed are delivered again, possibly to another member. Dropping the stream leaves the group
/// without committing; [`GroupStream::close`] commits first.
#[derive(Debug)]
pub struct GroupStream {
    group: Group,
    task: JoinHandle<()>,
    membership: watch::Receiver<Membership>,
    /// Tells the membership task that the consumer has stopped processing its partitions.
    released: mpsc::Sender<()>,
    /// When the consumer got the event that it is processing. Kept only with an event timeout.
    busy_since: watch::Sender<Option<Instant>>,
    /// The id and generation that commits are made with.
    member: Option<(Text, u32)>,
    /// Partitions that were assigned to this member, and that it has not begun to read yet.
    assigned: Option<Share>,
    changes: Option<ChangeStream>,
    committed: BTreeMap<u32, u64>,
    commit_at: Instant,
}

/// The error of a member whose subscription has ended for good, as it does when its keyspace is
/// dropped.
fn subscription_ended() -> ClientError {
    let problem = "this member cannot read its keyspace any more: join the group again";
    ClientError::refused(ErrorCode::KeyspaceDropped, problem)
}

impl GroupStream {
    /// Waits for the next event. Calling this marks all events returned earlier as processed.
    /// Cancel-safe.
    ///
    /// # Errors
    /// The errors of [`ChangeStream::next_item`], after which another call continues unless the
    /// keyspace is gone, and [`ClientError::Group`] if the group refuses the member.
    pub async fn next(&mut self) -> Result<ChangesEvent, ClientError> {
        self.note_busy(false);
        loop {
            if self.commit_at <= time::now() {
                self.commit_at = time::now() + COMMIT_INTERVAL;
                self.commit_if_member().await?;
            }
            if let Some(share) = self.assigned.clone() {
                self.begin(share).await?;
            }
            let event = async {
                match &mut self.changes {
                    Some(changes) => changes.next().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                changed = self.membership.changed() => {
                    let membership = self.membership.borrow_and_update().clone();
                    match membership {
                        Membership::Refused(refusal) => return Err(self.refused(refusal)),
                        _ if changed.is_err() => return Err(ClientError::Closed),
                        Membership::Joining => {}
                        Membership::Revoked => self.release().await?,
                        Membership::Assigned { member, share } => {
                            self.member = Some(member);
                            self.assigned = Some(share).filter(|it| !it.partitions.is_empty());
                            self.changes = None;
                        }
                    }
                }
                event = event => {
                    let event = event?.ok_or_else(subscription_ended)?;
                    self.note_busy(true);
                    return Ok(event);
                }
                () = sleep_until(self.commit_at) => {}
            }
        }
    }

    /// Returns a further event if one has already arrived. Unlike [`Self::next`], this marks nothing
    /// as processed, so a consumer can gather a batch, process it, and then call `next` again.
    pub fn ready(&mut self) -> Option<ChangesEvent> {
        self.changes.as_mut()?.ready()
    }

    fn note_busy(&self, is_busy: bool) {
        if self.group.settings.event_timeout.is_some() {
            self.busy_since.send_replace(is_busy.then(time::now));
        }
    }

    fn refused(&self, refusal: GroupRefusal) -> ClientError {
        ClientError::Group { group: self.group.settings.group.0.clone(), refusal }
    }

    /// Starts to read the assigned partitions at the group's committed offsets.
    async fn begin(&mut self, share: Share) -> Result<(), ClientError> {
        let (from, committed) = self.group.start(&share).await?;
        self.committed = committed;
        self.changes = Some(self.group.changes().partitions(share.partitions).resume(from).await?);
        self.assigned = None;
        Ok(())
    }

    /// Gives up the partitions.
    async fn release(&mut self) -> Result<(), ClientError> {
        let committed = self.commit_if_member().await;
        self.changes = None;
        self.member = None;
        self.assigned = None;
        // The membership task may have ended already.
        let _ = self.released.try_send(());
        committed
    }

    /// Commits everything that [`GroupStream::next`] has returned. The stream also commits
    /// automatically, every second and before it gives up partitions, but only up to the end of the
    /// last complete [append](crate::Append).
    ///
    /// # Errors
    /// [`ClientError::Group`] if this stream is no longer a member of the group. Other members then
    /// process its uncommitted events again.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.commit_up_to(BTreeMap::new()).await
    }

    /// Commits what was returned, but in the partitions of `limits` only up to these offsets.
    async fn commit_up_to(&mut self, limits: BTreeMap<u32, u64>) -> Result<(), ClientError> {
        let Some(changes) = &self.changes else { return Ok(()) };
        let checkpoint = changes.checkpoint();
        let mut processed = checkpoint.cursor().offsets.clone();
        for (partition, limit) in limits {
            processed.insert(partition, limit.max(*self.committed.get(&partition).unwrap_or(&0)));
        }
        let is_new =
            |(partition, offset): &(&u32, &u64)| self.committed.get(partition) != Some(offset);
        let new = processed.iter().filter(is_new).map(|(&partition, &offset)| (partition, offset));
        let new: BTreeMap<u32, u64> = new.collect();
        if new.is_empty() {
            return Ok(());
        }
        let Group { client, settings, .. } = &self.group;
        let offsets = noted_offsets(&settings.keyspace, &new, &checkpoint);
        let commit = GroupRequest::Commit { member: self.member.clone(), offsets };
        ask(client, &settings.group, commit, None).await?;
        self.committed = processed;
        Ok(())
    }

    /// The automatic commit, which stops before incomplete appends. Reports only permanent errors:
    /// any other error is temporary, or soon surfaces elsewhere.
    async fn commit_if_member(&mut self) -> Result<(), ClientError> {
        if !self.group.commits_automatically {
            return Ok(());
        }
        let open = self.changes.as_ref().map(|changes| changes.open_appends().clone());
        match self.commit_up_to(open.unwrap_or_default()).await {
            Err(error @ (ClientError::Refused(_) | ClientError::Closed)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns details of the last change that was returned: see [`ChangeStream::info`].
    pub fn info(&self) -> EventInfo {
        self.changes.as_ref().map_or_default(ChangeStream::info)
    }

    /// The partitions that this member processes now.
    pub fn partitions(&self) -> Vec<u32> {
        let changes = self.changes.as_ref();
        changes.map_or_default(ChangeStream::partitions)
    }

    /// Commits what was processed, and leaves the group.
    ///
    /// # Errors
    /// The same as for [`Self::commit`]. The member leaves the group even then.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let committed = self.commit().await;
        let Self { membership, task, .. } = self;
        drop(membership);
        // Dropping the receiver makes the task leave the group. If the task has already ended,
        // there is nothing to leave.
        let _ = task.await;
        committed
    }
}
