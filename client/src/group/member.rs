//! [`Member`]: keeps a client in its group while the program processes events.
//!
//! Invariants:
//!
//! - A member joins the next generation only once the program has released the partitions of the
//!   last one, or was too slow to.
//! - It leaves when the program drops its stream, and for as long as the program is stuck in an
//!   event past its time limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_wire::codec::List;
use starling_wire::{GroupMember, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, Text};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::assign::{self, KIND, RANGE};
use super::coordinator::{ask, ask_with};
use crate::error::ClientError;
use crate::inner::Inner;
use crate::time;

/// Pause after a failure.
const PAUSE: Duration = Duration::from_millis(200);
/// The longest rebalance time that a coordinator accepts.
const REBALANCE_MAX: Duration = Duration::from_mins(30);

/// How to be a member.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) group: Text,
    pub(super) keyspace: String,
    pub(super) instance: Option<Text>,
    pub(super) session: Duration,
    pub(super) rebalance: Duration,
    pub(super) event_timeout: Option<Duration>,
}

/// A member's part in one generation of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    /// The id that the keyspace had when its partitions were assigned; 0 if it did not exist.
    pub(super) keyspace_id: u64,
    pub(super) partitions: Vec<u32>,
}

/// What the program has to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// It waits for the other members.
    Joining,
    /// It has these partitions.
    Assigned { member: (Text, u32), share: Share },
    /// It must release its partitions.
    Revoked,
    /// The group does not take it.
    Refused(GroupRefusal),
}

/// See the file's head.
#[derive(Debug)]
pub(super) struct Member {
    client: Arc<Inner>,
    settings: Settings,
    /// Its id; empty until it has joined.
    pub(super) id: Text,
    /// A coordinator has admitted a join of this member.
    was_admitted: bool,
}

impl Member {
    pub(super) fn new(client: Arc<Inner>, settings: Settings, id: Text) -> Self {
        Self { client, settings, id, was_admitted: false }
    }

    /// Remains a member until the program drops its end of `updates`. `busy_since` says when the
    /// program got the event that it is processing.
    pub(super) async fn run(
        mut self,
        updates: watch::Sender<Membership>,
        mut released: mpsc::Receiver<()>,
        mut busy_since: watch::Receiver<Option<Instant>>,
    ) {
        let event_timeout = self.settings.event_timeout;
        loop {
            tokio::select! {
                () = updates.closed() => break,
                refusal = self.take_part(&updates, &mut released) => {
                    updates.send_replace(Membership::Refused(refusal));
                    return;
                }
                () = until_stuck(&mut busy_since, event_timeout) => {}
            }
            let group = self.settings.group.as_str();
            tracing::warn!(
                group,
                "an event takes too long; leaving the group until it is processed"
            );
            updates.send_replace(Membership::Revoked);
            self.leave().await;
            tokio::select! {
                () = updates.closed() => return,
                _ = busy_since.changed() => {}
            }
        }
        if self.settings.instance.is_none() {
            self.leave().await;
        }
    }

    async fn leave(&mut self) {
        let member = std::mem::take(&mut self.id);
        if !member.is_empty() {
            // If the request fails, the session ends by itself.
            let _ = self
                .ask(GroupRequest::Leave { member, instance: None }, self.settings.session)
                .await;
        }
    }

    async fn ask(
        &self,
        request: GroupRequest,
        timeout: Duration,
    ) -> Result<GroupResponse, ClientError> {
        ask(&self.client, &self.settings.group, request, Some(timeout)).await
    }

    /// Joins generation after generation, until the group refuses it.
    async fn take_part(
        &mut self,
        updates: &watch::Sender<Membership>,
        released: &mut mpsc::Receiver<()>,
    ) -> GroupRefusal {
        loop {
            let problem = match self.join().await {
                Ok((generation, share)) => {
                    let member = (self.id.clone(), generation);
                    let is_empty = share.partitions.is_empty();
                    updates.send_replace(Membership::Assigned { member, share });
                    let ended = self.stay(generation).await;
                    // An earlier release may have come too late.
                    while released.try_recv().is_ok() {}
                    updates.send_replace(Membership::Revoked);
                    let rebalance = self.settings.rebalance;
                    if !is_empty && tokio::time::timeout(rebalance, released.recv()).await.is_err()
                    {
                        // The member that takes over the slow event will need as long. If this one's
                        // next join evicted that member in turn, the event would never be committed.
                        self.settings.rebalance = rebalance.max(REBALANCE_MAX.min(2 * rebalance));
                    }
                    ended
                }
                Err(error) => error,
            };
            match problem {
                ClientError::Group { refusal, .. } => match refusal {
                    GroupRefusal::OtherProtocol
                    | GroupRefusal::Full
                    | GroupRefusal::Replaced
                    | GroupRefusal::NotEmpty
                    | GroupRefusal::UnknownGroup => return refusal,
                    GroupRefusal::Moved(_)
                    | GroupRefusal::Rebalancing
                    | GroupRefusal::OldGeneration => {}
                    GroupRefusal::UnknownMember => self.id = Text::default(),
                },
                error => {
                    let group = self.settings.group.as_str();
                    tracing::warn!(group, %error, "could not take part in the group; trying again");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Joins the next generation. Returns it with this member's share.
    pub(super) async fn join(&mut self) -> Result<(u32, Share), ClientError> {
        let mut before = self.client.current_id(&self.settings.keyspace).await?;
        loop {
            let (generation, partitions) = self.get_assignment().await?;
            let after = self.client.current_id(&self.settings.keyspace).await?;
            if after == before {
                return Ok((generation, Share { keyspace_id: after.unwrap_or(0), partitions }));
            }
            // The keyspace was replaced meanwhile, so the assignment may lack its new partitions.
            before = after;
        }
    }

    /// Takes part in one rebalance. Returns its generation, and this member's partitions.
    async fn get_assignment(&mut self) -> Result<(u32, Vec<u32>), ClientError> {
        let Settings { group, keyspace, instance, session, rebalance, .. } = &self.settings;
        let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let metadata = assign::subscription(keyspace).into();
        let join = GroupRequest::Join {
            member: self.id.clone(),
            instance: instance.clone(),
            client: "starling".into(),
            kind: KIND.into(),
            protocols: vec![GroupProtocol { name: RANGE.into(), metadata }].into(),
            session_ms: ms(*session),
            rebalance_ms: ms(*rebalance),
        };
        // Others may take all their time.
        let timeout = Some(*rebalance + *session);
        // Waiting for them may outlast the limit of an HTTP client that was admitted in time.
        let was_admitted = self.was_admitted;
        let joined = ask_with(&self.client, group, join, timeout, |call| {
            if was_admitted { call.past_callers_limit() } else { call }
        })
        .await?;
        let GroupResponse::Joined { member, generation, leader, members, .. } = joined else {
            return Err(ClientError::unexpected());
        };
        self.id = member;
        self.was_admitted = true;
        let assignments =
            if leader == self.id { self.assign(&members).await? } else { List::default() };
        let sync = GroupRequest::Sync { member: self.id.clone(), generation, assignments };
        let GroupResponse::Assigned(assigned) = self.ask(sync, self.settings.rebalance).await?
        else {
            return Err(ClientError::unexpected());
        };
        let mut assigned = assign::decode(&assigned).unwrap_or_default();
        Ok((generation, assigned.remove(&self.settings.keyspace).unwrap_or_default()))
    }

    async fn assign(
        &self,
        members: &[GroupMember],
    ) -> Result<List<(Text, starling_wire::Blob)>, ClientError> {
        let keyspaces = self.client.keyspaces().await?.into_iter();
        let counts: BTreeMap<String, u32> = keyspaces
            .map(|(it, layout, _)| (it.settings.name.0.clone(), layout.partitions(&it.settings)))
            .collect();
        let assigned = assign::assign(members, &counts).into_iter();
        Ok(assigned.map(|(member, it)| (member, assign::encode(&it).into())).collect())
    }

    /// Sends heartbeats until the member has to join again; returns why. While there is no
    /// coordinator, it stays for as long as the next one would wait for it.
    async fn stay(&self, generation: u32) -> ClientError {
        let interval = self.settings.session / 3;
        let (mut heard, mut pause) = (time::now(), interval);
        loop {
            tokio::time::sleep(pause).await;
            let heartbeat = GroupRequest::Heartbeat { member: self.id.clone(), generation };
            let Err(error) = self.ask(heartbeat, interval).await else {
                (heard, pause) = (time::now(), interval);
                continue;
            };
            let is_refused = matches!(
                &error,
                ClientError::Group { refusal, .. } if !matches!(refusal, GroupRefusal::Moved(_))
            );
            if is_refused || self.settings.session <= heard.elapsed() {
                return error;
            }
            pause = PAUSE;
        }
    }
}

/// Ends once the program has spent `timeout` on one event.
async fn until_stuck(busy_since: &mut watch::Receiver<Option<Instant>>, timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return std::future::pending().await };
    loop {
        let since = *busy_since.borrow_and_update();
        let changed = match since {
            Some(since) => {
                tokio::time::timeout(timeout.saturating_sub(since.elapsed()), busy_since.changed())
                    .await
            }
            None => Ok(busy_since.changed().await),
        };
        match changed {
            Ok(Ok(())) => {}
            Ok(Err(_dropped)) => return std::future::pending().await,
            Err(_elapsed) => return,
        }
    }
}
