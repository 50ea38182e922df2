//! Consumer groups: `Members` share partitions, and the group remembers how far it is.
//!
//! The coordinator of a group is the first reachable home replica of its key. A node that becomes
//! it raises the group's term by a conditional write, then reads the offsets, and the members of
//! the last generation, which go on as if nothing had happened.
//!
//! Invariants:
//!
//! - A commit is answered only if the term has not changed after its offsets were written. So the
//!   next coordinator, which reads them after it has raised the term, finds every answered commit.
//! - A coordinator that has lost its term answers nothing but [`GroupRefusal::Moved`].
//! - Groups use the database as any client does: their requests (`Groups::poll_request`) have the
//!   connection `OWN`, and their answers come back through `Groups::handle_answer`.

mod instances;
mod members;
pub mod records;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::NodeId;
use starling_clock::mutation::{self, Mutation};
use starling_wire::codec::{Blob, List, Text, WireAttributes};
use starling_wire::{
    Action, Condition, Cursor, ErrorCode, GROUP_SIZE_MAX, GroupOffset, GroupRefusal, GroupRequest,
    GroupResponse, Header, Level, Request, RequestId, Response, WireError,
};

use crate::disks::Stage;
use crate::error::Refusal;
use crate::instant::earlier;
use crate::kernel::Kernel;
use crate::types::{Client, ConnectionId, Instant};
use instances::Arrival;
use members::{Join, Members, OVERHEAD};
use records::{GROUPS, NO_OFFSET};

/// The connection of requests that the node makes itself.
pub(super) const OWN: ConnectionId = ConnectionId(u64::MAX);
/// Most groups that a node coordinates.
const GROUPS_MAX: usize = 10_000;
/// About how many bytes of members and offsets a node holds.
const HELD_MAX: usize = 64 << 20;
/// Most protocols that a member offers.
const PROTOCOLS_MAX: usize = 32;
/// Most offsets in a commit.
const OFFSETS_MAX: usize = 10_000;
/// Most requests that wait until a group is read.
const WAITING_MAX: usize = 2 * members::MEMBERS_MAX;
/// Offsets of a commit that are written at the same time.
const WRITES_MAX: usize = 128;
/// Rows per page when offsets are read.
const PAGE_ROWS: u32 = 1000;
/// Coordinators before this one whose members are looked for.
const TERMS_SEARCHED: u64 = 4;
/// Timeout of the node's own requests, in milliseconds.
const TIMEOUT_MS: u32 = 5000;
/// Shortest and longest session of a member, and longest time to join again, in milliseconds.
const SESSION_MS: std::ops::RangeInclusive<u64> = 1000..=1_800_000;

/// What a request of the node's own is for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Purpose {
    /// Creating the keyspace of groups.
    Create,
    /// Reading the term.
    Read,
    /// Raising the term.
    Raise(u64),
    /// Reading the members that the coordinator of this term has left.
    Members(u64),
    /// Reading the offsets.
    Offsets,
    /// For this [`Check`].
    Check(u64),
    /// Something that nobody waits for.
    Unawaited,
    /// Listing all groups.
    List(Client),
    /// Taking the name of a deleted group from its term.
    Forget(Client),
}

/// Something that only the coordinator of the current term may do. What it writes comes first, then
/// the term is read.
#[derive(Debug)]
struct Check {
    client: Client,
    then: Then,
    /// Keys and values that are not written yet; without a value, the key is deleted.
    unwritten: VecDeque<(Bytes, Option<Bytes>)>,
    /// Requests without an answer.
    open: usize,
    /// Earlier commits of the same partitions: the offsets of this one come after theirs.
    after: BTreeSet<u64>,
}

/// What to do if the term holds.
#[derive(Debug)]
enum Then {
    /// These offsets are committed.
    Commit(List<GroupOffset>),
    /// The group has no offsets any more.
    Delete,
    /// Tell the offsets.
    Tell,
}

/// A keyspace and one of its partitions.
type Place = (Text, u32);

/// A group that this node coordinates.
#[derive(Debug, Default)]
struct Group {
    /// 0 until it was raised.
    term: u64,
    /// The offsets were read.
    is_ready: bool,
    members: Members,
    /// By keyspace and partition, with the term that wrote them.
    offsets: BTreeMap<Place, (u64, GroupOffset)>,
    /// The last commit of each partition that has not ended.
    committing: BTreeMap<Place, u64>,
    waiting: VecDeque<(Client, GroupRequest)>,
    checks: BTreeMap<u64, Check>,
}

impl Group {
    /// Whether nobody is in it or waits for it.
    fn is_idle(&self) -> bool {
        self.is_ready && self.members.is_empty() && self.checks.is_empty()
    }

    /// About how many bytes it takes up.
    fn size(&self) -> usize {
        let offsets = self.offsets.values().map(|(_, offset)| OVERHEAD + offset.note.len());
        let waiting = self.waiting.iter().map(|(_, request)| size_of(request));
        self.members.size() + offsets.sum::<usize>() + waiting.sum::<usize>()
    }

    /// Whether none of the requests that wait makes a group.
    fn is_asked_only(&self) -> bool {
        let makes = |request: &GroupRequest| {
            matches!(request, GroupRequest::Join { .. } | GroupRequest::Commit { member: None, .. })
        };
        !self.waiting.iter().any(|(_, request)| makes(request))
    }

    /// The offsets that were committed, and not taken back.
    fn committed(&self) -> impl Iterator<Item = &GroupOffset> {
        self.offsets.values().map(|(_, offset)| offset).filter(|it| it.offset != NO_OFFSET)
    }
}

/// About how many bytes of a request may be kept.
fn size_of(request: &GroupRequest) -> usize {
    match request {
        GroupRequest::Join { protocols, instance, client, kind, .. } => {
            let texts = client.len() + kind.len() + instance.as_ref().map_or(0, |it| it.len());
            OVERHEAD + texts + members::size_of(protocols)
        }
        GroupRequest::Sync { assignments, .. } => {
            assignments.iter().map(|(_, assignment)| assignment.len()).sum()
        }
        GroupRequest::Commit { offsets, .. } => {
            offsets.iter().map(|offset| OVERHEAD + offset.note.len()).sum()
        }
        GroupRequest::Heartbeat { .. }
        | GroupRequest::Leave { .. }
        | GroupRequest::Offsets
        | GroupRequest::Describe
        | GroupRequest::Delete
        | GroupRequest::List => 0,
    }
}

/// See the file's head.
#[derive(Debug)]
pub(super) struct Groups {
    open: BTreeMap<String, Group>,
    /// At least as many bytes as all groups take up, about.
    held: usize,
    asked: BTreeMap<u64, (String, Purpose)>,
    requests: VecDeque<(u64, Header, Request)>,
    /// The id of the node's own requests, as a client.
    client: u64,
    last: u64,
    /// When a member may fall silent; it may be later.
    wake_at: Option<Instant>,
    /// Groups that were found so far for clients who want all.
    listed: BTreeMap<(ConnectionId, u64), Vec<Text>>,
}

impl Groups {
    pub(super) fn new(seed: u64) -> Self {
        let (open, asked, requests) = (BTreeMap::new(), BTreeMap::new(), VecDeque::new());
        Self {
            open,
            held: 0,
            asked,
            requests,
            client: seed.max(1),
            last: 0,
            wake_at: None,
            listed: BTreeMap::new(),
        }
    }

    /// The offsets of each group that is coordinated here.
    pub(super) fn offsets(&self) -> impl Iterator<Item = (&str, &GroupOffset)> {
        let open = self.open.iter().filter(|(_, group)| group.is_ready);
        open.flat_map(|(name, group)| group.committed().map(move |offset| (name.as_str(), offset)))
    }

    /// The next request that the node makes itself.
    pub(super) fn poll_request(&mut self) -> Option<(Client, Header, Request)> {
        let (id, header, request) = self.requests.pop_front()?;
        Some((Client { connection: OWN, id }, header, request))
    }

    /// A client's request.
    pub(super) fn handle(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        group: &str,
        request: GroupRequest,
    ) -> Result<(), Refusal> {
        if request == GroupRequest::List {
            self.listed.insert((client.connection, client.id), Vec::new());
            self.read_groups(client, None);
            return Ok(());
        }
        if !(1..=GROUP_SIZE_MAX).contains(&group.len()) {
            return Err(Refusal::OutOfBounds("the name of a group has 1 to 255 bytes"));
        }
        if matches!(&request, GroupRequest::Join { protocols, .. } if PROTOCOLS_MAX < protocols.len())
        {
            return Err(Refusal::OutOfBounds("a member offers at most 32 protocols"));
        }
        let coordinator = coordinator(kernel, group);
        if coordinator != Some(kernel.node()) {
            self.give_up(kernel, group, coordinator);
            refuse(kernel, client, GroupRefusal::Moved(coordinator.map(Into::into)));
            return Ok(());
        }
        if !self.has_memory(size_of(&request)) {
            return Err(Refusal::OutOfBounds("the node holds too much for consumer groups"));
        }
        if !self.open.contains_key(group) {
            if !self.has_room() {
                return Err(Refusal::OutOfBounds("the node coordinates too many groups"));
            }
            self.open.insert(group.to_owned(), Group::default());
            self.read_term(group);
        }
        let known = self.open.get_mut(group).expect("it is open");
        if known.is_ready {
            self.serve(kernel, group, client, request);
        } else if known.waiting.len() < WAITING_MAX {
            known.waiting.push_back((client, request));
        } else {
            return Err(Refusal::Overloaded { in_flight: known.waiting.len() });
        }
        Ok(())
    }

    /// Whether there is memory for a request of this size. If not, groups that are idle make room.
    fn has_memory(&mut self, size: usize) -> bool {
        if size == 0 {
            return true;
        }
        self.held += size;
        if HELD_MAX < self.held {
            let mut held = size + self.open.values().map(Group::size).sum::<usize>();
            if HELD_MAX < held {
                self.open.retain(|_, group| !group.is_idle());
                held = size + self.open.values().map(Group::size).sum::<usize>();
            }
            self.held = held;
        }
        self.held <= HELD_MAX
    }

    /// Whether another group can be coordinated. If not, one that is idle makes room: the database
    /// has all that is known of it.
    fn has_room(&mut self) -> bool {
        if self.open.len() < GROUPS_MAX {
            return true;
        }
        let idle =
            self.open.iter().find(|(_, group)| group.is_idle()).map(|(name, _)| name.clone());
        idle.is_some_and(|name| self.open.remove(&name).is_some())
    }

    /// Makes a request of the node's own.
    fn ask(&mut self, group: &str, purpose: Purpose, request: Request) {
        self.last += 1;
        self.asked.insert(self.last, (group.to_owned(), purpose));
        let id = RequestId { client: self.client, sequence: self.last };
        let header = Header {
            request: id,
            attempt: 0,
            timeout_ms: TIMEOUT_MS,
            epoch: 0,
            observed: 0,
            until: 0,
        };
        self.requests.push_back((self.last, header, request));
    }

    fn read_term(&mut self, group: &str) {
        self.ask(group, Purpose::Read, get(records::term_key(group)));
    }

    fn write(
        &mut self,
        group: &str,
        purpose: Purpose,
        (key, value): (Bytes, Option<Bytes>),
        condition: Option<Condition>,
    ) {
        let write = Request::Write {
            keyspace: GROUPS.into(),
            key: key.into(),
            action: if value.is_some() { Action::Put } else { Action::Delete },
            attributes: WireAttributes::default(),
            payload: value.unwrap_or_default().into(),
            level: Some(Level::Quorum),
            durability: None,
            condition,
        };
        self.ask(group, purpose, write);
    }

    fn read_members(&mut self, group: &str, term: u64) {
        self.ask(group, Purpose::Members(term), get(records::members_key(group, term)));
    }

    fn read_offsets(&mut self, group: &str, cursor: Option<Cursor>) {
        let prefix = records::offsets_prefix(group).into_bytes().into();
        let scan = Request::Scan {
            keyspace: GROUPS.into(),
            prefix,
            cursor,
            limit: PAGE_ROWS,
            deletes: false,
            level: Some(Level::Quorum),
        };
        self.ask(group, Purpose::Offsets, scan);
    }

    /// A request of the node's own was answered.
    pub(super) fn handle_answer(&mut self, kernel: &mut Kernel, id: u64, response: Response) {
        let (group, purpose) = self.asked.remove(&id).expect("it was asked, and is answered once");
        if let Purpose::List(client) = purpose {
            return self.handle_listed(kernel, client, response);
        }
        if let Purpose::Forget(client) = purpose {
            // If the term was raised meanwhile, a new group has the name.
            let is_done = !matches!(response, Response::Error(_));
            let response = if is_done { Response::Group(GroupResponse::Done) } else { response };
            return kernel.answer(client, response);
        }
        let Some(known) = self.open.get_mut(&group) else { return };
        match (purpose, response) {
            (Purpose::Unawaited, _) => {}
            (Purpose::Check(number), response) => {
                self.handle_checked(kernel, &group, number, response);
            }
            // Nobody has had a group yet.
            (Purpose::Read, Response::Error(error)) if error.code == ErrorCode::KeyspaceUnknown => {
                if known.is_asked_only() {
                    return self.answer_unknown(kernel, &group);
                }
                let settings = records::keyspace();
                self.ask(&group, Purpose::Create, Request::KeyspaceCreate { settings });
            }
            (Purpose::Create, Response::KeyspaceCreated { .. }) => {
                // Now it is known where the group belongs.
                match coordinator(kernel, &group) {
                    Some(node) if node == kernel.node() => self.read_term(&group),
                    other => self.give_up(kernel, &group, other),
                }
            }
            (Purpose::Read, Response::Value { version }) => {
                let known_term = version.as_ref().and_then(|it| records::decode_term(&it.payload));
                let exists = known_term.as_ref().is_some_and(|(_, name)| !name.is_empty());
                if !exists && known.is_asked_only() {
                    return self.answer_unknown(kernel, &group);
                }
                let term = known_term.map_or(0, |(term, _)| term) + 1;
                let condition =
                    version.map_or(Condition::Absent, |version| Condition::Version(version.stamp));
                let value = Some(records::encode_term(&group, term));
                let write = (records::term_key(&group), value);
                self.write(&group, Purpose::Raise(term), write, Some(condition));
            }
            (Purpose::Raise(term), Response::Written { .. }) => {
                known.term = term;
                self.read_members(&group, term - 1);
            }
            (Purpose::Members(term), Response::Value { version }) => {
                let generation = version.and_then(|it| records::decode_members(&it.payload));
                if let Some(generation) = generation {
                    known.members.resume(kernel.now.mono, generation);
                    // Those of `term` stay until the next coordinator has found newer ones.
                    let before = records::members_key(&group, term.saturating_sub(1));
                    self.write(&group, Purpose::Unawaited, (before, None), None);
                } else if 0 < term && known.term < term + TERMS_SEARCHED {
                    // That coordinator has not lasted long enough to write them.
                    return self.read_members(&group, term - 1);
                }
                self.read_offsets(&group, None);
            }
            (Purpose::Offsets, Response::Page { rows, cursor }) => {
                for row in rows.0 {
                    if let Some((of, term, offset)) = records::decode_offset(&row.version.payload)
                        && of == group
                    {
                        let place = (offset.keyspace.clone(), offset.partition);
                        let newest = known.offsets.entry(place).or_insert((0, offset.clone()));
                        if newest.0 <= term {
                            *newest = (term, offset);
                        }
                    }
                }
                if cursor.is_some() {
                    self.read_offsets(&group, cursor);
                    return;
                }
                known.is_ready = true;
                for (client, request) in std::mem::take(&mut known.waiting) {
                    self.serve(kernel, &group, client, request);
                }
            }
            // Another node was faster, or the database does not answer.
            (_, Response::Error(error)) => self.fail(kernel, &group, &error),
            _ => self.give_up(kernel, &group, None),
        }
    }

    fn read_groups(&mut self, client: Client, cursor: Option<Cursor>) {
        let scan = Request::Scan {
            keyspace: GROUPS.into(),
            prefix: records::term_key("").into(),
            cursor,
            limit: PAGE_ROWS,
            deletes: false,
            level: Some(Level::Quorum),
        };
        self.ask("", Purpose::List(client), scan);
    }

    fn handle_listed(&mut self, kernel: &mut Kernel, client: Client, response: Response) {
        let place = (client.connection, client.id);
        let groups = self.listed.get_mut(&place).expect("it was begun");
        let response = match response {
            Response::Page { rows, cursor } => {
                let named =
                    rows.iter().filter_map(|row| records::decode_term(&row.version.payload));
                let named = named.map(|(_, group)| group).filter(|group| !group.is_empty());
                groups.extend(named.map(Text));
                if cursor.is_some() {
                    return self.read_groups(client, cursor);
                }
                groups.sort_unstable_by(|one, other| one.0.cmp(&other.0));
                Response::Group(GroupResponse::Groups(std::mem::take(groups).into()))
            }
            // Nobody has had a group yet.
            Response::Error(error) if error.code == ErrorCode::KeyspaceUnknown => {
                Response::Group(GroupResponse::Groups(List::default()))
            }
            other => other,
        };
        self.listed.remove(&place);
        kernel.answer(client, response);
    }

    /// Answers everybody who waits for a group that does not exist.
    fn answer_unknown(&mut self, kernel: &mut Kernel, group: &str) {
        let waiting = self.open.remove(group).map(|known| known.waiting);
        for (client, request) in waiting.into_iter().flatten() {
            let response = match request {
                GroupRequest::Describe => Members::default().described(),
                GroupRequest::Offsets => GroupResponse::Offsets(List::default()),
                GroupRequest::Delete => GroupResponse::Refused(GroupRefusal::UnknownGroup),
                GroupRequest::Commit { .. } => GroupResponse::Refused(GroupRefusal::OldGeneration),
                _ => GroupResponse::Refused(GroupRefusal::UnknownMember),
            };
            kernel.answer(client, Response::Group(response));
        }
    }

    /// Refuses everybody who waits for the group: it is not coordinated here.
    fn give_up(&mut self, kernel: &mut Kernel, group: &str, by: Option<NodeId>) {
        let Some(mut known) = self.open.remove(group) else { return };
        let moved = GroupRefusal::Moved(by.map(Into::into));
        known.members.abandon(moved);
        while let Some((client, response)) = known.members.poll_answer() {
            kernel.answer(client, Response::Group(response));
        }
        let waiting = known.waiting.into_iter().map(|(client, _)| client);
        let checks = known.checks.into_values().map(|check| check.client);
        waiting.chain(checks).for_each(|client| refuse(kernel, client, moved));
    }

    /// Tells everybody who waits for the group that the database does not answer.
    fn fail(&mut self, kernel: &mut Kernel, group: &str, error: &WireError) {
        let waiting = self.open.get_mut(group).map(|known| std::mem::take(&mut known.waiting));
        for (client, _) in waiting.into_iter().flatten() {
            kernel.answer(client, Response::Error(error.clone()));
        }
        self.give_up(kernel, group, None);
    }

    /// Carries out a request of a group that was read.
    fn serve(&mut self, kernel: &mut Kernel, group: &str, client: Client, request: GroupRequest) {
        let now = kernel.now.mono;
        self.last += 1;
        let number = self.last;
        // An earlier request may have ended it.
        let Some(known) = self.open.get_mut(group) else {
            return refuse(kernel, client, GroupRefusal::Moved(None));
        };
        let members = &mut known.members;
        let done = match request {
            GroupRequest::Join {
                member,
                instance,
                client: name,
                kind,
                protocols,
                session_ms,
                rebalance_ms,
            } => {
                let bounded = |ms: u32| u64::from(ms).clamp(*SESSION_MS.start(), *SESSION_MS.end());
                let join = Join {
                    member,
                    instance,
                    client: name,
                    kind,
                    protocols,
                    session_ms: bounded(session_ms),
                    rebalance_ms: bounded(rebalance_ms),
                };
                let drawn = RequestId { client: self.client, sequence: number }.hash();
                members.join(now, client, join, Arrival { order: (known.term, number), drawn });
                None
            }
            GroupRequest::Sync { member, generation, assignments } => {
                members.sync(now, client, (&member, generation), assignments);
                None
            }
            GroupRequest::Heartbeat { member, generation } => {
                Some(members.heartbeat(now, (&member, generation)).map(|()| GroupResponse::Done))
            }
            GroupRequest::Leave { member, instance } => {
                let left = members.leave(now, &member, instance.as_ref());
                Some(left.map(|()| GroupResponse::Done))
            }
            GroupRequest::Commit { member, offsets } => {
                match members.may_commit(now, member.as_ref()) {
                    Err(refusal) => Some(Err(refusal)),
                    Ok(()) if OFFSETS_MAX < offsets.len() => {
                        let refusal = Refusal::OutOfBounds("too many offsets in one commit");
                        return kernel.refuse(client, refusal);
                    }
                    Ok(()) => {
                        let term = known.term;
                        let writes = offsets.iter().map(|offset| {
                            let value = records::encode_offset(group, term, offset);
                            (records::offset_key(group, term, offset), Some(value))
                        });
                        let writes = writes.collect();
                        self.check(group, number, client, writes, Then::Commit(offsets));
                        None
                    }
                }
            }
            GroupRequest::Offsets => {
                self.check(group, number, client, VecDeque::new(), Then::Tell);
                None
            }
            GroupRequest::List => unreachable!("it is about no group"),
            GroupRequest::Describe => Some(Ok(members.described())),
            GroupRequest::Delete if !members.is_empty() => Some(Err(GroupRefusal::NotEmpty)),
            GroupRequest::Delete => {
                let offsets = known.offsets.values();
                let keys = offsets.map(|(term, it)| (records::offset_key(group, *term, it), None));
                let keys = keys.collect();
                self.check(group, number, client, keys, Then::Delete);
                None
            }
        };
        if let Some(done) = done {
            let response = done.unwrap_or_else(GroupResponse::Refused);
            kernel.answer(client, Response::Group(response));
        }
        self.answer_members(kernel, group);
    }

    fn answer_members(&mut self, kernel: &mut Kernel, group: &str) {
        let Some(known) = self.open.get_mut(group) else { return };
        while let Some((client, response)) = known.members.poll_answer() {
            kernel.answer(client, Response::Group(response));
        }
        self.wake_at = earlier(self.wake_at, known.members.poll_timeout());
        if let Some(generation) = known.members.poll_generation() {
            // If all have left, the next coordinator must not look for earlier ones.
            let key = records::members_key(group, known.term);
            let value = Some(records::encode_members(&generation));
            self.write(group, Purpose::Unawaited, (key, value), None);
        }
    }

    /// Writes, then checks the term.
    fn check(
        &mut self,
        group: &str,
        number: u64,
        client: Client,
        unwritten: VecDeque<(Bytes, Option<Bytes>)>,
        then: Then,
    ) {
        let known = self.open.get_mut(group).expect("it is served");
        let mut after = BTreeSet::new();
        if let Then::Commit(offsets) = &then {
            for offset in &offsets.0 {
                after.extend(known.committing.insert(place(offset), number));
            }
            after.remove(&number);
        }
        known.checks.insert(number, Check { client, then, unwritten, open: 0, after });
        self.proceed(group, number);
    }

    /// Removes a check that has ended, and lets those that wait for it go on.
    fn end_check(&mut self, group: &str, number: u64) -> Check {
        let known = self.open.get_mut(group).expect("it has a check");
        let ended = known.checks.remove(&number).expect("it was there");
        if let Then::Commit(offsets) = &ended.then {
            for offset in &offsets.0 {
                if known.committing.get(&place(offset)) == Some(&number) {
                    known.committing.remove(&place(offset));
                }
            }
            let mut freed = Vec::new();
            for (later, check) in known.checks.range_mut(number..) {
                if check.after.remove(&number) {
                    freed.push(*later);
                }
            }
            for later in freed {
                self.proceed(group, later);
            }
        }
        ended
    }

    fn proceed(&mut self, group: &str, number: u64) {
        let known = self.open.get_mut(group).expect("it has a check");
        let check = known.checks.get_mut(&number).expect("it is not done");
        if !check.after.is_empty() {
            return;
        }
        let count = check.unwritten.len().min(WRITES_MAX - check.open);
        let writes: Vec<_> = check.unwritten.drain(..count).collect();
        check.open += writes.len();
        if check.open == 0 {
            check.open = 1;
            self.ask(group, Purpose::Check(number), get(records::term_key(group)));
        }
        for write in writes {
            self.write(group, Purpose::Check(number), write, None);
        }
    }

    fn handle_checked(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        number: u64,
        response: Response,
    ) {
        let known = self.open.get_mut(group).expect("the caller has checked it");
        // An earlier answer may have ended it.
        let Some(check) = known.checks.get_mut(&number) else { return };
        check.open -= 1;
        match response {
            Response::Written { .. } => self.proceed(group, number),
            Response::Value { version } => {
                let read = version.as_ref().and_then(|it| records::decode_term(&it.payload));
                let holds = read.is_some_and(|(term, _)| term == known.term);
                if !holds && !mutation::is(Mutation::CommitWithoutTerm) {
                    return self.give_up(kernel, group, None);
                }
                let check = self.end_check(group, number);
                let known = self.open.get_mut(group).expect("it is still served");
                let response = match check.then {
                    Then::Tell => GroupResponse::Offsets(known.committed().cloned().collect()),
                    Then::Delete => {
                        // The term stays, so that a coordinator of old finds that it was one.
                        let write =
                            (records::term_key(group), records::encode_term("", known.term));
                        let condition = version.map(|version| Condition::Version(version.stamp));
                        let purpose = Purpose::Forget(check.client);
                        self.write(group, purpose, (write.0, Some(write.1)), condition);
                        // The next member or commit raises the term, which names the group again.
                        return self.give_up(kernel, group, Some(kernel.node()));
                    }
                    Then::Commit(offsets) => {
                        self.note(group, offsets);
                        GroupResponse::Done
                    }
                };
                kernel.answer(check.client, Response::Group(response));
            }
            Response::Error(error) => {
                let check = self.end_check(group, number);
                kernel.answer(check.client, Response::Error(error));
            }
            _ => self.give_up(kernel, group, None),
        }
    }

    /// Notes committed offsets, and removes those of earlier terms.
    fn note(&mut self, group: &str, offsets: List<GroupOffset>) {
        let known = self.open.get_mut(group).expect("the caller has it");
        let (own, mut replaced) = (known.term, Vec::new());
        for offset in offsets.0 {
            let before = known.offsets.insert(place(&offset), (own, offset));
            replaced.extend(before.filter(|(term, _)| *term < own));
        }
        for (term, offset) in replaced {
            let key = records::offset_key(group, term, &offset);
            self.write(group, Purpose::Unawaited, (key, None), None);
        }
    }

    /// When to call [`Self::handle_timeout`].
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Removes members that have fallen silent.
    pub(super) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        let now = kernel.now.mono;
        if self.wake_at.is_none_or(|at| now < at) {
            return;
        }
        let due = self
            .open
            .iter()
            .filter(|(_, group)| group.members.poll_timeout().is_some_and(|at| at <= now));
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        for group in due {
            if let Some(known) = self.open.get_mut(&group) {
                known.members.handle_timeout(now);
            }
            self.answer_members(kernel, &group);
        }
        self.wake_at = self.open.values().filter_map(|group| group.members.poll_timeout()).min();
    }

    /// The node stops: others coordinate its groups.
    pub(super) fn stop(&mut self, kernel: &mut Kernel) {
        let groups: Vec<String> = self.open.keys().cloned().collect();
        for group in &groups {
            self.give_up(kernel, group, None);
        }
    }
}

fn place(offset: &GroupOffset) -> Place {
    (offset.keyspace.clone(), offset.partition)
}

fn refuse(kernel: &mut Kernel, client: Client, refusal: GroupRefusal) {
    kernel.answer(client, Response::Group(GroupResponse::Refused(refusal)));
}

fn get(key: Bytes) -> Request {
    let (keyspace, key) = (GROUPS.into(), Blob(key));
    Request::Get { keyspace, key, at: None, level: Some(Level::Quorum) }
}

/// The node that should coordinate a group now: the first home replica of its term that can. This
/// node if nobody has had a group yet. Nodes may disagree for a while; the term decides.
pub(super) fn coordinator(kernel: &Kernel, group: &str) -> Option<NodeId> {
    let Some(keyspace) = kernel.keyspaces.get(GROUPS) else { return Some(kernel.node()) };
    let partition = keyspace.settings.partition_of(&records::term_key(group));
    let can = |node: &NodeId| {
        kernel.membership.is_reachable(*node)
            && kernel.disks.table().stage(*node) == Some(Stage::Complete)
    };
    kernel.cluster.homes_of(keyspace, partition).iter().copied().find(can)
}

#[cfg(test)]
mod tests {
    use starling_wire::GroupProtocol;
    use starling_wire::codec::{Blob, Text};

    use super::*;

    #[test]
    fn idle_groups_make_room_for_others() {
        let mut groups = Groups::new(1);
        for number in 0..GROUPS_MAX {
            assert!(groups.has_room());
            let group = Group { is_ready: number == 7, ..Group::default() };
            groups.open.insert(number.to_string(), group);
        }
        assert!(groups.has_room());
        assert!(!groups.open.contains_key("7"));
        groups.open.insert("new".to_owned(), Group::default());
        assert!(!groups.has_room(), "all others are being read");
    }

    fn join(size: usize) -> GroupRequest {
        let metadata = Blob(vec![0; size].into());
        GroupRequest::Join {
            member: Text::default(),
            instance: None,
            client: Text::default(),
            kind: Text::default(),
            protocols: vec![GroupProtocol { name: "range".into(), metadata }].into(),
            session_ms: 1000,
            rebalance_ms: 1000,
        }
    }

    #[test]
    fn what_members_say_takes_up_bounded_memory() {
        let mut groups = Groups::new(1);
        let half = HELD_MAX / 2;
        assert!((0..5).all(|_| groups.has_memory(half)), "nothing of it was kept");
        let client = Client { connection: OWN, id: 1 };
        for name in ["a", "b"] {
            let waiting = VecDeque::from([(client, join(half - 1000))]);
            groups.open.insert(name.to_owned(), Group { waiting, ..Group::default() });
        }
        groups.held = HELD_MAX;
        assert!(!groups.has_memory(2000) && groups.has_memory(0));
        // An idle group makes room.
        groups.open.get_mut("b").unwrap().is_ready = true;
        assert!(groups.has_memory(2000) && groups.open.len() == 1);
    }
}
