//! Consumer groups: `Members` share partitions, and the group stores their committed offsets.
//!
//! The coordinator of a group is the first healthy home replica of its key. A node that becomes
//! it raises the group's term by a conditional write, then reads the offsets, and the members of
//! the last generation, which go on as if nothing had happened.
//!
//! Invariants:
//!
//! - A commit is answered only if the term has not changed after its offsets were written. So the
//!   next coordinator, which reads them after it has raised the term, finds every answered commit.
//! - No request is carried out after its deadline, so a delayed commit or join cannot undo a later one.
//! - A coordinator that has learned of a later term answers nothing but [`GroupRefusal::Moved`].
//! - A client is told that a group does not exist only if a majority has said so since it asked.

mod election;
mod expiry;
mod fenced;
mod instances;
mod introductions;
mod listing;
mod members;
mod numbering;
pub mod records;
mod resumption;
mod serve;
mod starts;
mod subscriptions;
mod tasks;

use std::collections::{BTreeMap, VecDeque};

use starling_clock::NodeId;
use starling_wire::codec::Text;
use starling_wire::{
    GROUP_SIZE_MAX, GroupOffset, GroupRefusal, GroupRequest, GroupResponse, Response,
};

use crate::base::error::Refusal;
use crate::base::types::{Client, Instant, OWN};
use crate::clock::instant::earlier;
use crate::clock::limit::Limit;
use crate::consumers::state_table::StateTable;
use crate::runtime::kernel::Kernel;
pub(crate) use election::coordinator;
use fenced::Fenced;
use members::{Members, OVERHEAD};
use records::NO_OFFSET;
use starts::Starts;
pub use subscriptions::CONSUMER;
use tasks::{GroupTask, TaskId};

/// Most groups that a node coordinates.
const GROUPS_MAX: usize = 10_000;
/// Most protocols that a member offers.
const PROTOCOLS_MAX: usize = 32;
/// Most requests that wait until a group is read.
const WAITING_MAX: usize = 2 * members::MEMBERS_MAX;

const DONE: Response = Response::Group(GroupResponse::Done);

/// A client's request about a group.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) client: Client,
    pub(crate) request: GroupRequest,
    pub(crate) limit: Limit,
}

/// A keyspace and one of its partitions.
type Place = (Text, u32);

/// A group that this node coordinates.
#[derive(Debug, Default)]
struct Group {
    /// How many requests waited when the election began. Only these may be told that the group does
    /// not exist.
    waiting_at_election: usize,
    /// 0 until it was raised.
    term: u64,
    /// Whether the election has ended.
    is_ready: bool,
    /// When that happened.
    ready_at: Instant,
    /// Whether the term is being read because this node was paused.
    is_confirming_term: bool,
    /// When a member was last heard of, or an offset committed, in milliseconds since the Unix epoch.
    used_ms: u64,
    members: Members,
    /// By keyspace and partition, with the term that wrote them.
    offsets: BTreeMap<Place, (u64, GroupOffset)>,
    /// For each partition, the number of its latest commit that has not ended.
    committing: BTreeMap<Place, u64>,
    /// The number of the latest deletion of the group that has not ended.
    deleting: Option<u64>,
    /// The requests that wait for the election, or for the confirmation of the term.
    waiting: VecDeque<Asked>,
    /// By their numbers, which follow the order of arrival.
    fenced: BTreeMap<u64, Fenced>,
}

impl Group {
    /// Whether requests are carried out at once.
    fn is_served(&self) -> bool {
        self.is_ready && !self.is_confirming_term
    }

    /// Whether nobody is in it or waits for it.
    fn is_idle(&self) -> bool {
        self.is_served() && self.members.is_empty() && self.fenced.is_empty()
    }

    fn note_used(&mut self, kernel: &Kernel) {
        self.used_ms = self.used_ms.max(kernel.time.known_ms(kernel.now));
    }

    /// About how many bytes it takes up.
    fn size(&self) -> usize {
        let offsets = self.offsets.values().map(|(_, offset)| OVERHEAD + offset.note.len());
        let waiting = self.waiting.iter().map(|asked| size_of(&asked.request));
        self.members.size() + offsets.sum::<usize>() + waiting.sum::<usize>()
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
        GroupRequest::Introduce { client, .. } => introductions::ID_BYTES + client.len(),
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
        | GroupRequest::Start { .. }
        | GroupRequest::List => 0,
    }
}

/// The consumer groups that this node coordinates.
#[derive(Debug)]
pub(crate) struct Groups {
    open: BTreeMap<String, Group>,
    /// An approximate upper bound on the bytes of all groups.
    held: usize,
    tasks: BTreeMap<TaskId, GroupTask>,
    tasks_started: u64,
    /// The requests for stored state. If a task awaits one, the task and the place of its reply.
    pub(crate) table: StateTable<Option<(TaskId, usize)>>,
    starts: Starts,
    /// No member's session expires before this time.
    wake_at: Option<Instant>,
    /// When the next sweep for expired groups begins; `None` during a sweep.
    sweep_due: Option<Instant>,
    /// When the latest pause of this node began, so that each pause is handled once.
    paused_at: Option<Instant>,
}

impl Groups {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            open: BTreeMap::new(),
            held: 0,
            tasks: BTreeMap::new(),
            tasks_started: 0,
            table: StateTable::new(OWN, seed),
            starts: Starts::default(),
            wake_at: None,
            sweep_due: Some(Instant::default()),
            paused_at: None,
        }
    }

    /// The offsets of each group that is coordinated here.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = (&str, &GroupOffset)> {
        let open = self.open.iter().filter(|(_, group)| group.is_ready);
        open.flat_map(|(name, group)| group.committed().map(move |offset| (name.as_str(), offset)))
    }

    /// A client's request.
    pub(crate) fn handle(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        asked: Asked,
    ) -> Result<(), Refusal> {
        let Asked { client, ref request, .. } = asked;
        if *request == GroupRequest::List {
            self.answer_with(kernel, client, listing::list);
            return Ok(());
        }
        if !(1..=GROUP_SIZE_MAX).contains(&group.len()) {
            return Err(Refusal::OutOfBounds("the name of a group has 1 to 255 bytes"));
        }
        if let GroupRequest::Start { keyspace } = *request {
            self.answer_with(kernel, client, |cx| starts::read(cx, group.to_owned(), keyspace));
            return Ok(());
        }
        if matches!(request, GroupRequest::Join { protocols, .. } if PROTOCOLS_MAX < protocols.len())
        {
            return Err(Refusal::OutOfBounds("a member offers at most 32 protocols"));
        }
        self.confirm_terms_after_pause(kernel);
        let coordinator = coordinator(kernel, group);
        if coordinator != Some(kernel.node()) {
            self.give_up(kernel, group, coordinator);
            if coordinator.is_none() && kernel.is_cut_off {
                return Err(Refusal::CutOff);
            }
            refuse(kernel, client, GroupRefusal::Moved(coordinator.map(Into::into)));
            return Ok(());
        }
        if !self.has_memory(size_of(request), kernel.limits.group_bytes_max) {
            return Err(Refusal::OutOfBounds("the node holds too much for consumer groups"));
        }
        if !self.open.contains_key(group) {
            if !self.has_room() {
                return Err(Refusal::OutOfBounds("the node coordinates too many groups"));
            }
            let waiting = VecDeque::from([asked]);
            self.open.insert(group.to_owned(), Group { waiting, ..Group::default() });
            self.begin_election(kernel, group);
            return Ok(());
        }
        let known = self.open.get_mut(group).expect("it is open");
        if known.is_served() {
            self.serve(kernel, group, asked);
        } else if known.waiting.len() < WAITING_MAX {
            known.waiting.push_back(asked);
        } else {
            return Err(Refusal::Overloaded { in_flight: known.waiting.len() });
        }
        Ok(())
    }

    /// Whether there is memory for a request of this size. If not, groups that are idle make room.
    fn has_memory(&mut self, size: usize, held_max: usize) -> bool {
        if size == 0 {
            return true;
        }
        self.held += size;
        if self.held > held_max {
            let mut held = size + self.open.values().map(Group::size).sum::<usize>();
            if held > held_max {
                self.open.retain(|_, group| !group.is_idle());
                held = size + self.open.values().map(Group::size).sum::<usize>();
            }
            self.held = held;
        }
        self.held <= held_max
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

    /// Refuses everybody who waits for the group: it is not coordinated here.
    fn give_up(&mut self, kernel: &mut Kernel, group: &str, by: Option<NodeId>) {
        let Some(mut known) = self.open.remove(group) else { return };
        self.cancel_tasks(group);
        let moved = GroupRefusal::Moved(by.map(Into::into));
        known.members.abandon(moved);
        while let Some((client, response)) = known.members.poll_answer() {
            kernel.answer(client, Response::Group(response));
        }
        let waiting = known.waiting.into_iter().map(|asked| asked.client);
        let fenced = known.fenced.into_values().map(|fenced| fenced.client);
        waiting.chain(fenced).for_each(|client| refuse(kernel, client, moved));
    }

    /// When to call [`Self::handle_timeout`].
    pub(crate) fn poll_timeout(&self, kernel: &Kernel) -> Option<Instant> {
        earlier(self.wake_at, self.next_sweep(kernel))
    }

    /// Removes members that have fallen silent, and groups that have expired.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        self.sweep_if_due(kernel);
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

    /// Groups may have other coordinators now: members that wait here are told so.
    pub(crate) fn handle_new_coordinators(&mut self, kernel: &mut Kernel) {
        for group in self.open.keys().cloned().collect::<Vec<_>>() {
            let coordinator = coordinator(kernel, &group);
            if coordinator != Some(kernel.node()) {
                self.give_up(kernel, &group, coordinator);
            }
        }
    }

    /// The node stops: others coordinate its groups.
    pub(crate) fn stop(&mut self, kernel: &mut Kernel) {
        let groups: Vec<String> = self.open.keys().cloned().collect();
        for group in &groups {
            self.give_up(kernel, group, None);
        }
    }
}

fn refuse(kernel: &mut Kernel, client: Client, refusal: GroupRefusal) {
    kernel.answer(client, Response::Group(GroupResponse::Refused(refusal)));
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
        const HELD_MAX: usize = 64 << 20;
        let mut groups = Groups::new(1);
        let half = HELD_MAX / 2;
        assert!((0..5).all(|_| groups.has_memory(half, HELD_MAX)), "nothing of it was kept");
        let client = Client::new(OWN, 1);
        for name in ["a", "b"] {
            let waiting =
                VecDeque::from([Asked { client, request: join(half - 1000), limit: Limit::NONE }]);
            groups.open.insert(name.to_owned(), Group { waiting, ..Group::default() });
        }
        groups.held = HELD_MAX;
        assert!(!groups.has_memory(2000, HELD_MAX) && groups.has_memory(0, HELD_MAX));
        // An idle group makes room.
        groups.open.get_mut("b").unwrap().is_ready = true;
        assert!(groups.has_memory(2000, HELD_MAX) && groups.open.len() == 1);
    }
}
