//! A simulated consumer group: its members share the partitions of `default`, commit, and crash.
//!
//! Invariants:
//!
//! - A member has one request in flight, and gives up its partitions before it joins again.
//! - A [`Tenure`] lasts only as long as its member can be sure of it: one session from the last
//!   heartbeat that succeeded.
//! - Once clients have stopped, no member crashes, and only the first one comes back.

use rand::RngExt;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_core::types::{ConnectionId, Input};
use starling_wire::codec::{Blob, Text};
use starling_wire::{
    GroupMember, GroupOffset, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, Request,
    RequestId, Response,
};

use super::consumers::TICK_US;
use super::event::Event;
use super::world::{NOBODY, World, any_of};
use crate::history::{Subscriber, Tenure};
use crate::requests::plain_header;

/// The connection of all members.
pub(super) const MEMBERS: ConnectionId = ConnectionId(1 << 50);
/// How long a member may be silent, or take to join again.
const SESSION_MS: u32 = 1_000;
pub(super) const SESSION_US: u64 = SESSION_MS as u64 * 1000;

/// The members, and what is known of their coordinator.
#[derive(Debug, Default)]
pub(super) struct Group {
    members: Vec<Member>,
    /// The node that last served the group, and its life.
    coordinator: Option<(usize, u64)>,
    /// See [`Tenure::reign`].
    reign: u64,
    /// Members send nothing but heartbeats.
    pub(super) stopped: bool,
}

#[derive(Debug, Default)]
struct Member {
    consumer: usize,
    id: Text,
    generation: u32,
    node: usize,
    phase: Phase,
    /// The request in flight: its id, when it was sent, and itself.
    asked: Option<(u64, u64, GroupRequest)>,
    /// The index of its tenure in the history.
    tenure: Option<usize>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Dead,
    Joining,
    /// The leader knows all members.
    Syncing(Vec<GroupMember>),
    Fetching,
    Consuming,
}

impl World {
    /// Starts three members after `after_us`.
    pub(super) fn start_group(&mut self, after_us: u64) {
        let keyspace = DEFAULT_KEYSPACE.to_owned();
        let partitions = 0..self.history.keyspaces[&keyspace].partitioning.count();
        let group = Subscriber { keyspace, partitions, is_group: true, ..Subscriber::default() };
        self.history.subscribers.push(group);
        for index in 0..3 {
            let consumer = self.add_consumer();
            self.group.members.push(Member {
                consumer,
                phase: Phase::Joining,
                ..Member::default()
            });
            let after_us = after_us + self.random.random_range(0..TICK_US);
            self.at(after_us, NOBODY, Event::MemberActs(index));
        }
    }

    pub(super) fn member_acts(&mut self, index: usize) {
        self.at(TICK_US, NOBODY, Event::MemberActs(index));
        let is_calm = self.clients.stopped;
        if !is_calm && self.random.random_ratio(1, 150) {
            self.revoke(index);
            let member = &mut self.group.members[index];
            *member = Member { consumer: member.consumer, ..Member::default() };
        }
        self.resubscribe(self.group.members[index].consumer);
        let member = &mut self.group.members[index];
        if matches!(member.phase, Phase::Dead)
            && if is_calm { index == 0 } else { self.random.random_ratio(1, 30) }
        {
            member.phase = Phase::Joining;
        }
        if member.asked.take_if(|(_, sent_us, _)| *sent_us + 2 * SESSION_US < self.now_us).is_some()
        {
            member.node = any_of(&self.in_service, &mut self.random);
        }
        if member.asked.is_none()
            && let Some(request) = self.next_request(index)
        {
            self.send_request(index, request);
        }
    }

    fn next_request(&mut self, index: usize) -> Option<GroupRequest> {
        let Member { consumer, id, generation, phase, .. } = &self.group.members[index];
        let (consumer, member, generation) = (&self.consumers[*consumer], id.clone(), *generation);
        let keyspace = &self.history.keyspaces[DEFAULT_KEYSPACE];
        Some(match phase {
            Phase::Dead => return None,
            _ if self.group.stopped => GroupRequest::Heartbeat { member, generation },
            Phase::Joining => GroupRequest::Join {
                member,
                instance: None,
                client: "member".into(),
                kind: "consumer".into(),
                protocols: vec![GroupProtocol { name: "turns".into(), metadata: Blob::default() }]
                    .into(),
                session_ms: SESSION_MS,
                rebalance_ms: SESSION_MS,
            },
            Phase::Syncing(all) => {
                let count = u8::try_from(keyspace.partitioning.count()).expect("they are few");
                let assignments = all.iter().zip(0..).map(|(it, first)| {
                    (it.member.clone(), Blob((first..count).step_by(all.len()).collect()))
                });
                GroupRequest::Sync { member, generation, assignments: assignments.collect() }
            }
            Phase::Fetching => GroupRequest::Offsets,
            Phase::Consuming
                if consumer.stored != consumer.cursor && self.random.random_ratio(1, 8) =>
            {
                let offsets = consumer.cursor.iter().map(|(&partition, &offset)| GroupOffset {
                    keyspace: DEFAULT_KEYSPACE.into(),
                    id: keyspace.id.0,
                    partition,
                    offset,
                    note: Text::default(),
                });
                let member = Some((member, generation));
                GroupRequest::Commit { member, offsets: offsets.collect() }
            }
            Phase::Consuming => GroupRequest::Heartbeat { member, generation },
        })
    }

    fn send_request(&mut self, index: usize, request: GroupRequest) {
        let id = self.next_number();
        let member = &mut self.group.members[index];
        let node = member.node;
        if self.nodes[node].running.is_none() {
            member.node = any_of(&self.in_service, &mut self.random);
            return;
        }
        if !matches!(request, GroupRequest::Heartbeat { .. }) {
            self.consumed_at_us = self.now_us;
        }
        member.asked = Some((id, self.now_us, request.clone()));
        let name = RequestId { client: MEMBERS.0, sequence: id };
        let header = plain_header(name, 0, 2 * SESSION_MS);
        let request = Request::Group { group: "members".into(), request };
        let input = Box::new(Input::Request { connection: MEMBERS, id, header, request });
        let way_us = self.network.way(0);
        self.at_life(way_us, node, Event::Input(input));
    }

    /// Hands an answer of `node` to its member, unless that has given up.
    pub(super) fn answer_member(&mut self, node: usize, id: u64, response: Response) {
        let response = match response {
            Response::Group(response) => response,
            _ => GroupResponse::Refused(GroupRefusal::Moved(None)),
        };
        let from = (node, self.nodes[node].life);
        if let GroupResponse::Refused(GroupRefusal::Moved(_)) = response {
            self.group.coordinator.take_if(|coordinator| *coordinator == from);
        } else if self.group.coordinator.replace(from) != Some(from) {
            self.group.reign += 1;
        }
        for index in 0..self.group.members.len() {
            let asked = self.group.members[index].asked.take_if(|(of, ..)| *of == id);
            if let Some((_, sent_us, request)) = asked {
                return self.take_group_answer(index, sent_us + SESSION_US, &request, response);
            }
        }
    }

    /// `expires_us` is one session after the request was sent.
    fn take_group_answer(
        &mut self,
        index: usize,
        expires_us: u64,
        request: &GroupRequest,
        response: GroupResponse,
    ) {
        let member = &mut self.group.members[index];
        let consumer = &mut self.consumers[member.consumer];
        let tenures = &mut self.history.tenures;
        match response {
            GroupResponse::Joined { member: id, generation, members, .. } => {
                (member.id, member.generation) = (id, generation);
                member.phase = Phase::Syncing(members.0);
            }
            GroupResponse::Assigned(partitions) => {
                (member.phase, member.tenure) = (Phase::Fetching, Some(tenures.len()));
                tenures.push(Tenure {
                    reign: self.group.reign,
                    partitions: partitions.iter().map(|&it| u32::from(it)).collect(),
                    during_us: self.now_us..expires_us,
                });
            }
            GroupResponse::Offsets(offsets) => {
                let tenure = &tenures[member.tenure.expect("it has its assignment")];
                for &partition in &tenure.partitions {
                    let committed = offsets.iter().find(|it| it.partition == partition);
                    consumer.cursor.insert(partition, committed.map_or(0, |it| it.offset));
                }
                consumer.stored.clone_from(&consumer.cursor);
                member.phase = Phase::Consuming;
            }
            GroupResponse::Done => {
                if let GroupRequest::Commit { offsets, .. } = request {
                    consumer.stored = offsets.iter().map(|it| (it.partition, it.offset)).collect();
                } else if let Some(at) = member.tenure
                    && tenures[at].reign == self.group.reign
                {
                    tenures[at].during_us.end = expires_us;
                }
            }
            GroupResponse::Refused(GroupRefusal::Moved(to)) => {
                let to = to.and_then(|to| self.nodes.iter().position(|node| node.id == to.0));
                member.node = to.unwrap_or_else(|| any_of(&self.in_service, &mut self.random));
            }
            GroupResponse::Refused(refusal) => {
                if refusal == GroupRefusal::UnknownMember {
                    member.id = Text::default();
                }
                self.revoke(index);
            }
            other => panic!("nobody asked for {other:?}"),
        }
    }

    /// A member gives up its partitions, and has to join again.
    fn revoke(&mut self, index: usize) {
        let member = &mut self.group.members[index];
        member.phase = Phase::Joining;
        if let Some(tenure) = member.tenure.take() {
            let end_us = &mut self.history.tenures[tenure].during_us.end;
            *end_us = self.now_us.min(*end_us);
        }
        let consumer = member.consumer;
        self.consumers[consumer].cursor.clear();
        self.unsubscribe(consumer);
    }
}
