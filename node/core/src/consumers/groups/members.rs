//! [`Members`]: who belongs to a group, in which generation, and what each member is assigned.
//!
//! Invariants:
//!
//! - If a member comes, leaves or falls silent, the others join the next generation; what they are
//!   assigned changes only there. Who is too late for it is removed.
//! - The coordinators of different terms give their generations different numbers: see `numbering.rs`.
//! - A generation is stored as it was assigned, never as a later rebalance has changed it. The next
//!   coordinator takes it for stable, and would leave partitions without a reader.
//! - Every request is answered once. Those to join and to sync wait for the other members, at most
//!   as long as the slowest one allows.
//! - A static member, which has an instance, stays until its session ends, even if it misses a
//!   generation. A new process of its instance takes its place and its assignment.
//!
//! The protocol is that of Kafka's consumer groups. Take answers with [`Members::poll_answer`]
//! after every call, and call [`Members::handle_timeout`] at [`Members::poll_timeout`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, Text};
use starling_wire::{
    GroupMember, GroupOffset, GroupProtocol, GroupRefusal, GroupResponse, GroupState,
};

use super::instances::{self, Arrival};
use super::introductions::Introductions;
use super::numbering::Numbering;
use super::records::NO_OFFSET;
use super::subscriptions::{self, CONSUMER};
use crate::base::types::{Client, Instant};

/// Most members of a group.
pub(super) const MEMBERS_MAX: usize = 1000;
/// What a member or an offset takes up besides its texts and blobs, in bytes.
pub(super) const OVERHEAD: usize = 256;
/// How long the first member of a group waits for others that start with it.
const FIRST_WAIT_MS: u64 = 500;

/// A request to join.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(super) struct Join {
    pub(super) member: Text,
    pub(super) instance: Option<Text>,
    pub(super) client: Text,
    pub(super) kind: Text,
    pub(super) protocols: List<GroupProtocol>,
    pub(super) session_ms: u64,
    pub(super) rebalance_ms: u64,
}

impl Join {
    /// What the member says of itself under a protocol, if it offers that.
    fn metadata(&self, protocol: &Text) -> Option<&Blob> {
        self.protocols.iter().find(|it| it.name == *protocol).map(|it| &it.metadata)
    }
}

/// What the next coordinator has to know to go on with a generation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub(super) struct Generation {
    number: u32,
    protocol: Text,
    leader: Text,
    /// The id of each member, how it joined, and what it is assigned.
    pub(super) members: List<(Text, Join, Blob)>,
}

#[derive(Debug)]
struct Member {
    last: Join,
    /// When it is removed, unless something is heard of it.
    expires: Instant,
    joining: Option<Client>,
    syncing: Option<Client>,
    assignment: Blob,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Members join, until this time at the latest. The first ones of a group wait for all of it.
    Joining { until: Instant, is_first: bool },
    /// The leader assigns partitions, until this time at the latest.
    Assigning { until: Instant },
    /// There is nothing to wait for.
    #[default]
    Stable,
}

/// Bytes of what a member says of itself.
pub(super) fn size_of(protocols: &List<GroupProtocol>) -> usize {
    let texts = protocols.iter().map(|it| it.name.len() + it.metadata.len()).sum::<usize>();
    texts + size_of_val(&protocols[..])
}

/// The members of one group, and the state of their rebalance.
#[derive(Debug, Default)]
pub(super) struct Members {
    by_id: BTreeMap<String, Member>,
    pub(super) introductions: Introductions,
    generation: u32,
    numbering: Numbering,
    /// What the group is for, or was when it had members.
    kind: Text,
    protocol: Text,
    leader: String,
    phase: Phase,
    answers: VecDeque<(Client, GroupResponse)>,
    /// The last stable generation, until [`Self::poll_generation`] takes it.
    unstored: Option<Generation>,
}

impl Members {
    /// This node has become the coordinator of a term.
    pub(super) fn enter_term(&mut self, term: u64) {
        self.numbering = Numbering::of_term(term);
    }

    /// The number of the current generation.
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    /// Whether the term has a number for another generation.
    pub(super) fn can_rebalance(&self) -> bool {
        self.numbering.after(self.generation).is_some()
    }

    /// Whether a rebalance has begun that only the coordinator of a later term can complete.
    pub(super) fn needs_new_term(&self) -> bool {
        matches!(self.phase, Phase::Joining { .. }) && !self.can_rebalance()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// About how many bytes they take up.
    pub(super) fn size(&self) -> usize {
        let member = |(id, Member { last, assignment, .. }): (&String, &Member)| {
            let instance = last.instance.as_ref().map_or(0, |it| it.len());
            let texts = 2 * id.len() + last.client.len() + last.kind.len() + instance;
            OVERHEAD + texts + size_of(&last.protocols) + assignment.len()
        };
        self.kind.len() + self.introductions.size() + self.by_id.iter().map(member).sum::<usize>()
    }

    /// The next answer.
    pub(super) fn poll_answer(&mut self) -> Option<(Client, GroupResponse)> {
        self.answers.pop_front()
    }

    /// The generation to remember instead of the last one. It may have no members.
    pub(super) fn poll_generation(&mut self) -> Option<Generation> {
        self.unstored.take()
    }

    /// Ends the rebalance, if there is one, and keeps the generation as it is now for storing.
    fn settle(&mut self) {
        let member = |(id, member): (&String, &Member)| {
            (Text(id.clone()), member.last.clone(), member.assignment.clone())
        };
        self.phase = Phase::Stable;
        self.unstored = Some(Generation {
            number: self.generation,
            protocol: self.protocol.clone(),
            leader: Text(self.leader.clone()),
            members: self.by_id.iter().map(member).collect(),
        });
    }

    /// Goes on where another coordinator has stopped.
    pub(super) fn resume(&mut self, now: Instant, generation: Generation) {
        let member =
            |(id, last, assignment): (Text, Join, Blob)| (id.0, Member::new(now, last, assignment));
        self.by_id = generation.members.0.into_iter().map(member).collect();
        (self.generation, self.protocol) = (generation.number, generation.protocol);
        self.leader = generation.leader.0;
        // Only members store their kind. Nearly all groups are of consumers.
        let first = self.by_id.values().next();
        self.kind = first.map_or_else(|| CONSUMER.into(), |member| member.last.kind.clone());
        self.settle();
        // Release 0.4 may have stored the members in the middle of a rebalance.
        if !self.is_empty() && !self.by_id.contains_key(&self.leader) {
            self.begin(now, false);
        }
    }

    /// A client wants to be a member.
    pub(super) fn join(&mut self, now: Instant, client: Client, join: Join, arrival: Arrival) {
        let mut id = join.member.0.clone();
        let holder = join.instance.as_ref().and_then(|instance| self.of_instance(instance));
        if !self.fits(&join, holder.as_deref().unwrap_or(&id)) {
            return self.refuse(client, GroupRefusal::OtherProtocol);
        }
        let is_new =
            id.is_empty() || (join.instance.is_none() && self.introductions.take(now, &id));
        if id.is_empty() {
            id = arrival.id(&join.client, join.instance.as_ref().map(|it| it.0.as_str()));
            if let Some(holder) = holder {
                return self.succeed(now, client, join, (holder, id));
            }
        }
        if is_new && MEMBERS_MAX <= self.by_id.len() {
            return self.refuse(client, GroupRefusal::Full);
        }
        if !is_new && let Err(refusal) = self.check_member(&id, join.instance.as_ref()) {
            return self.refuse(client, refusal);
        }
        let is_known = self.by_id.get(&id).is_some_and(|it| it.last.protocols == join.protocols);
        let is_settled = match self.phase {
            Phase::Joining { .. } => false,
            Phase::Assigning { .. } => true,
            // The leader joins again to reassign.
            Phase::Stable => id != self.leader,
        };
        let expires = now.plus_ms(join.session_ms);
        if is_known && is_settled {
            // It has missed the answer.
            self.by_id.get_mut(&id).expect("it is known").expires = expires;
            let joined = self.joined(&id);
            return self.answers.push_back((client, joined));
        }
        self.admit(now, client, join, id);
    }

    /// Lets a member wait for the next generation.
    fn admit(&mut self, now: Instant, client: Client, join: Join, id: String) {
        let was_empty = self.by_id.is_empty();
        self.kind = join.kind.clone();
        let member = Member { joining: Some(client), ..Member::new(now, join, Blob::default()) };
        self.remove(&id, GroupRefusal::Rebalancing);
        self.by_id.insert(id, member);
        self.begin(now, was_empty);
    }

    /// A new process takes the place of the member that holds its instance. If it wants what that
    /// one was assigned for, the others notice nothing.
    ///
    /// The successor of the leader gets all members, but the old id as that of the leader: it must
    /// not reassign, and yet notice when that is needed.
    fn succeed(&mut self, now: Instant, client: Client, join: Join, (old, id): (String, String)) {
        let Member { last, assignment, .. } = &self.by_id[&old];
        let said = last.metadata(&self.protocol).zip(join.metadata(&self.protocol));
        let is_same = last.kind == join.kind
            && said.is_some_and(|(one, other)| instances::want_the_same(&join.kind, one, other));
        let member = Member::new(now, join.clone(), assignment.clone());
        self.remove(&old, GroupRefusal::Replaced);
        let leader = Text(self.leader.clone());
        if self.leader == old {
            self.leader.clone_from(&id);
        }
        self.by_id.insert(id.clone(), member);
        // While partitions are assigned, the leader knows only the old id.
        if !is_same || self.phase != Phase::Stable || self.choose_protocol() != self.protocol {
            return self.admit(now, client, join, id);
        }
        self.settle();
        let mut joined = self.joined(&id);
        if let GroupResponse::Joined { leader: told, .. } = &mut joined {
            *told = leader;
        }
        self.answers.push_back((client, joined));
    }

    /// Checks that this is a member, and holds the instance that it may name.
    ///
    /// # Errors
    /// It is not a member, or was replaced.
    fn check_member(&self, id: &str, instance: Option<&Text>) -> Result<(), GroupRefusal> {
        let is_replaced = match instance.and_then(|it| Some((it, self.of_instance(it)?))) {
            Some((_, holder)) if holder == id => return Ok(()),
            // A coordinator may have failed before it could store the later one.
            Some((instance, holder)) => !instances::is_earlier(instance, &holder, id),
            None if self.by_id.contains_key(id) => return Ok(()),
            None => self.by_id.iter().any(|(holder, member)| {
                let instance = member.last.instance.as_ref();
                instance.is_some_and(|instance| instances::is_earlier(instance, id, holder))
            }),
        };
        Err(if is_replaced { GroupRefusal::Replaced } else { GroupRefusal::UnknownMember })
    }

    /// Whether a member like this can work with all but the one with the id `own`.
    fn fits(&self, join: &Join, own: &str) -> bool {
        let others = self.by_id.iter().filter(|(id, _)| *id != own);
        let all = others.map(|(_, other)| &other.last).chain([join]);
        all.clone().all(|it| it.kind == join.kind) && !common_protocols(all).is_empty()
    }

    fn of_instance(&self, instance: &Text) -> Option<String> {
        let mut members = self.by_id.iter();
        let found = members.find(|(_, member)| member.last.instance.as_ref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    /// A member wants its assignment; the leader brings all.
    pub(super) fn sync(
        &mut self,
        now: Instant,
        client: Client,
        (id, generation): (&str, u32),
        assignments: List<(Text, Blob)>,
    ) {
        let phase = self.phase;
        let member = match self.touch(now, id, generation) {
            Ok(member) => member,
            Err(refusal) => return self.refuse(client, refusal),
        };
        match phase {
            Phase::Joining { .. } => self.refuse(client, GroupRefusal::Rebalancing),
            Phase::Stable => {
                let assigned = GroupResponse::Assigned(member.assignment.clone());
                self.answers.push_back((client, assigned));
            }
            Phase::Assigning { .. } => {
                let before = member.syncing.replace(client);
                if let Some(before) = before {
                    self.refuse(before, GroupRefusal::Rebalancing);
                }
                if id == self.leader {
                    self.assign(now, assignments);
                }
            }
        }
    }

    fn assign(&mut self, now: Instant, assignments: List<(Text, Blob)>) {
        for (id, assignment) in assignments.0 {
            if let Some(member) = self.by_id.get_mut(&id.0) {
                member.assignment = assignment;
            }
        }
        self.settle();
        for member in self.by_id.values_mut() {
            if let Some(client) = member.syncing.take() {
                member.expires = now.plus_ms(member.last.session_ms);
                let assigned = GroupResponse::Assigned(member.assignment.clone());
                self.answers.push_back((client, assigned));
            }
        }
    }

    /// A member is there.
    pub(super) fn heartbeat(
        &mut self,
        now: Instant,
        (id, generation): (&str, u32),
    ) -> Result<(), GroupRefusal> {
        self.touch(now, id, generation)?;
        match self.phase {
            Phase::Joining { .. } => Err(GroupRefusal::Rebalancing),
            _ => Ok(()),
        }
    }

    /// A member leaves.
    pub(super) fn leave(
        &mut self,
        now: Instant,
        id: &str,
        instance: Option<&Text>,
    ) -> Result<(), GroupRefusal> {
        if self.introductions.take(now, id) {
            return Ok(());
        }
        let of_instance = instance.and_then(|instance| self.of_instance(instance));
        let id = if id.is_empty() { of_instance.unwrap_or_default() } else { id.to_owned() };
        self.check_member(&id, instance)?;
        self.remove(&id, GroupRefusal::UnknownMember);
        self.begin(now, false);
        Ok(())
    }

    /// Checks that a member may commit offsets.
    pub(super) fn may_commit(
        &mut self,
        now: Instant,
        member: Option<&(Text, u32)>,
    ) -> Result<(), GroupRefusal> {
        match member {
            Some((id, generation)) if !id.is_empty() => {
                self.touch(now, id, *generation).map(|_| ())
            }
            None if self.is_empty() => Ok(()),
            // It may have been sent right after a request to join. Clients that are told that they
            // are unknown join again, and leave a member behind that the others wait for.
            _ => Err(GroupRefusal::OldGeneration),
        }
    }

    /// Whether these offsets only take back commits, in keyspaces that no member reads.
    pub(super) fn can_spare(&self, offsets: &[GroupOffset]) -> bool {
        if offsets.is_empty() || offsets.iter().any(|it| it.offset != NO_OFFSET) {
            return false;
        }
        let keyspaces = offsets.iter().map(|it| it.keyspace.as_bytes()).collect();
        !self.by_id.values().any(|member| subscriptions::may_read(&member.last, &keyspaces))
    }

    /// Notes that something was heard of a member.
    ///
    /// # Errors
    /// It is not a member, or is of another generation.
    fn touch(
        &mut self,
        now: Instant,
        id: &str,
        generation: u32,
    ) -> Result<&mut Member, GroupRefusal> {
        self.check_member(id, None)?;
        let member = self.by_id.get_mut(id).expect("it is a member");
        if generation != self.generation {
            return Err(GroupRefusal::OldGeneration);
        }
        member.expires = now.plus_ms(member.last.session_ms);
        Ok(member)
    }

    fn remove(&mut self, id: &str, refusal: GroupRefusal) {
        if let Some(member) = self.by_id.remove(id) {
            let waiting = member.joining.into_iter().chain(member.syncing);
            waiting.for_each(|client| self.refuse(client, refusal));
        }
    }

    fn refuse(&mut self, client: Client, refusal: GroupRefusal) {
        self.answers.push_back((client, GroupResponse::Refused(refusal)));
    }

    /// Starts the next generation, unless members join it already.
    fn begin(&mut self, now: Instant, is_first: bool) {
        if !matches!(self.phase, Phase::Joining { .. }) {
            let mut syncing = Vec::new();
            for member in self.by_id.values_mut() {
                if let Some(client) = member.syncing.take() {
                    syncing.push(client);
                    member.expires = now.plus_ms(member.last.session_ms);
                }
            }
            for client in syncing {
                self.refuse(client, GroupRefusal::Rebalancing);
            }
            let wait_ms = if is_first { FIRST_WAIT_MS } else { self.rebalance_ms() };
            self.phase = Phase::Joining { until: now.plus_ms(wait_ms), is_first };
        }
        self.complete(now);
    }

    fn rebalance_ms(&self) -> u64 {
        self.by_id.values().map(|member| member.last.rebalance_ms).max().unwrap_or_default()
    }

    /// Begins the generation if all members are there, or those that are not are too late.
    fn complete(&mut self, now: Instant) {
        let Phase::Joining { until, is_first } = self.phase else { return };
        let Some(next_generation) = self.numbering.after(self.generation) else { return };
        let is_late = until <= now || mutation::is(Mutation::AssignEarly);
        let are_there = self.by_id.values().all(|member| member.joining.is_some());
        if !is_late && (is_first || !are_there) && !self.by_id.is_empty() {
            return;
        }
        self.by_id.retain(|_, member| member.joining.is_some() || member.last.instance.is_some());
        if self.by_id.is_empty() {
            self.generation = next_generation;
            return self.settle();
        }
        let until = now.plus_ms(self.rebalance_ms());
        let present = self.by_id.iter().filter(|(_, member)| member.joining.is_some());
        let ids: Vec<String> = present.map(|(id, _)| id.clone()).collect();
        let Some(first) = ids.first() else {
            // Only static members are left, and none is there to lead.
            self.phase = Phase::Joining { until, is_first: false };
            return;
        };
        self.generation = next_generation;
        self.protocol = self.choose_protocol();
        if !ids.contains(&self.leader) {
            self.leader.clone_from(first);
        }
        self.phase = Phase::Assigning { until };
        self.by_id.values_mut().for_each(|member| member.assignment = Blob::default());
        for id in ids {
            let joined = self.joined(&id);
            let member = self.by_id.get_mut(&id).expect("it is one of them");
            member.expires = now.plus_ms(member.last.session_ms);
            let client = member.joining.take().expect("it is present");
            self.answers.push_back((client, joined));
        }
    }

    /// The protocol that most members prefer among those that all know.
    fn choose_protocol(&self) -> Text {
        let joins = self.by_id.values().map(|member| &member.last);
        let common = common_protocols(joins.clone());
        let mut votes = BTreeMap::<&str, usize>::new();
        for Join { protocols, .. } in joins {
            if let Some(first) = protocols.iter().find(|it| common.contains(it.name.as_str())) {
                *votes.entry(&first.name).or_default() += 1;
            }
        }
        let chosen = votes.into_iter().max_by_key(|(_, votes)| *votes);
        Text(chosen.expect("members that do not fit are refused").0.to_owned())
    }

    fn joined(&self, id: &str) -> GroupResponse {
        let members =
            if id == self.leader { self.describe(|_| Blob::default()) } else { List::default() };
        GroupResponse::Joined {
            member: Text(id.to_owned()),
            generation: self.generation,
            leader: Text(self.leader.clone()),
            protocol: self.protocol.clone(),
            members,
        }
    }

    fn describe(&self, assignment: impl Fn(&Member) -> Blob) -> List<GroupMember> {
        let describe = |(id, member): (&String, &Member)| GroupMember {
            member: Text(id.clone()),
            instance: member.last.instance.clone(),
            client: member.last.client.clone(),
            metadata: member.last.metadata(&self.protocol).cloned().unwrap_or_default(),
            assignment: assignment(member),
        };
        self.by_id.iter().map(describe).collect()
    }

    /// The members and what they are doing.
    pub(super) fn described(&self) -> GroupResponse {
        let state = match self.phase {
            _ if self.is_empty() => GroupState::Empty,
            Phase::Joining { .. } => GroupState::Joining,
            Phase::Assigning { .. } => GroupState::Assigning,
            Phase::Stable => GroupState::Stable,
        };
        GroupResponse::Described {
            state,
            kind: self.kind.clone(),
            protocol: if self.is_empty() { Text::default() } else { self.protocol.clone() },
            members: self.describe(|member| member.assignment.clone()),
        }
    }

    /// Refuses everyone who waits: the group is coordinated elsewhere.
    pub(super) fn abandon(&mut self, refusal: GroupRefusal) {
        let ids: Vec<String> = self.by_id.keys().cloned().collect();
        for id in &ids {
            self.remove(id, refusal);
        }
    }

    /// When to call [`Self::handle_timeout`].
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let until = match self.phase {
            Phase::Joining { until, .. } | Phase::Assigning { until } => Some(until),
            Phase::Stable => None,
        };
        let silent = self.by_id.values().filter(|member| member.is_silent());
        silent.map(|member| member.expires).chain(until).min()
    }

    /// Removes members that have fallen silent, and stops waiting for those that are late.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        let silent = self.by_id.iter().filter(|(_, member)| member.is_silent());
        let mut gone: Vec<String> =
            silent.filter(|(_, member)| member.expires <= now).map(|(id, _)| id.clone()).collect();
        if let Phase::Assigning { until } = self.phase
            && until <= now
        {
            gone.push(self.leader.clone());
        }
        for id in &gone {
            self.remove(id, GroupRefusal::UnknownMember);
        }
        if !gone.is_empty() {
            self.begin(now, false);
        }
        self.complete(now);
    }
}

impl Member {
    /// A member whose session begins now, and which waits for no answer.
    fn new(now: Instant, last: Join, assignment: Blob) -> Self {
        let expires = now.plus_ms(last.session_ms);
        Self { last, expires, joining: None, syncing: None, assignment }
    }

    /// Whether nothing is heard of it unless it sends something.
    fn is_silent(&self) -> bool {
        self.joining.is_none()
            && self.syncing.is_none()
            && !mutation::is(Mutation::KeepSilentMembers)
    }
}

/// The names of the protocols that all of these members offer.
fn common_protocols<'a>(joins: impl Iterator<Item = &'a Join>) -> BTreeSet<&'a str> {
    let names = joins.map(|join| join.protocols.iter().map(|it| it.name.as_str()).collect());
    names.reduce(|common: BTreeSet<_>, names| &common & &names).unwrap_or_default()
}

#[cfg(test)]
mod tests;
