//! Consumers that follow one log each, and keep changing replicas. They show when an expiry is in the
//! log, and what retention has taken from it by the end.

use starling_core::types::{Input, SubscriptionId};
use starling_storage::{Annotation, LogId};
use starling_wire::codec::Blob;
use starling_wire::{LogEvent, LogFrom, LogItem, LogRequest};

use super::{EXPIRY, ExpiryClients};
use crate::clients::seen;
use crate::event::Event;
use crate::history::Received;
use crate::world::{World, any_of};

/// How long a consumer stays at a replica, and takes for an item, in microseconds.
const STAY_US: u64 = 400_000;
const ITEM_US: u64 = 2_000;

/// The consumer of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) keyspace: &'static str,
    pub(super) partition: u32,
    /// The offset that it has reached.
    next: u64,
    /// Its subscription and the node of that.
    open: Option<(SubscriptionId, usize)>,
    until_us: u64,
}

impl Follower {
    pub(super) fn new(keyspace: &'static str, partition: u32) -> Self {
        Self { keyspace, partition, next: 0, open: None, until_us: 0 }
    }

    pub(super) fn log(&self, world: &World) -> LogId {
        let facts = &world.history.keyspaces[self.keyspace];
        LogId { keyspace: facts.id, partition: facts.partitioning.ring_partition(self.partition) }
    }
}

impl World {
    /// Moves the consumers that have stayed long enough, or were refused.
    pub(super) fn follow_logs(&mut self) {
        for at in 0..self.expiry.followers.len() {
            let follower @ Follower { keyspace, partition, next, .. } = self.expiry.followers[at];
            if self.now_us < follower.until_us {
                continue;
            }
            if let Some((subscription, node)) = follower.open {
                self.at_life(0, node, Event::Input(Box::new(Input::Unsubscribe { subscription })));
            }
            let request = LogRequest {
                keyspace: self.history.keyspaces[keyspace].id.0,
                partitions: vec![(partition, LogFrom::Offset(next))].into(),
                prefix: Blob::default(),
                action: None,
                hidden: true,
                watermarks: false,
                follow: true,
            };
            let node = any_of(&self.homes_of(keyspace, partition), &mut self.random);
            let subscription = SubscriptionId(EXPIRY.0 + self.next_number());
            let (open, until_us) = (Some((subscription, node)), self.now_us + STAY_US);
            self.expiry.followers[at] = Follower { open, until_us, ..follower };
            let input = Input::SubscribeLogs { subscription, request };
            self.at_life(0, node, Event::Input(Box::new(input)));
        }
    }

    /// Records an item; `false` if it is of another consumer's subscription.
    pub(crate) fn take_followed(
        &mut self,
        node: usize,
        subscription: SubscriptionId,
        item: &LogItem,
    ) -> bool {
        let mut followers = self.expiry.followers.iter_mut();
        let Some(follower) = followers.find(|it| it.open == Some((subscription, node))) else {
            return ExpiryClients::owns(subscription.0);
        };
        let expiring = self.history.expiring.get_mut(follower.keyspace).expect("it was planned");
        match item {
            LogItem::Batches(batches) => {
                for batch in batches.iter() {
                    for LogEvent { offset, key: Blob(key), version, marks } in
                        batch.events.iter().cloned()
                    {
                        let (node, at_us, marks) = (self.nodes[node].id, self.now_us, marks.0);
                        let (role, seen) =
                            (Annotation::of(&version.attributes).role, seen(version));
                        expiring.received.push(Received {
                            node,
                            at_us,
                            offset,
                            marks,
                            key,
                            seen,
                            role,
                        });
                    }
                    follower.next = follower.next.max(batch.next);
                }
            }
            LogItem::Gap { to, .. } => follower.next = *to,
            LogItem::End | LogItem::Refused { .. } | LogItem::Error(_) => follower.until_us = 0,
        }
        let ready = Input::SubscriptionReady { subscription };
        self.at_life(ITEM_US, node, Event::Input(Box::new(ready)));
        true
    }
}
