//! Carries out the requests of clients, once this node coordinates their group.

use starling_storage::KeyspaceId;
use starling_wire::{GroupRefusal, GroupRequest, GroupResponse, Response};

use super::fenced::Action;
use super::instances::Arrival;
use super::members::Join;
use super::{Asked, Group, Groups, records, refuse};
use crate::base::error::Refusal;
use crate::clock::instant::earlier;
use crate::consumers::state_table::write;
use crate::runtime::kernel::Kernel;

/// Shortest and longest session of a member, and longest time to join again, in milliseconds.
const SESSION_MS: std::ops::RangeInclusive<u64> = 1000..=1_800_000;

impl Groups {
    /// Carries out a request of a group that was read.
    pub(super) fn serve(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        Asked { client, request, limit }: Asked,
    ) {
        if let Err(refusal) = limit.check(kernel) {
            return kernel.refuse(client, refusal);
        }
        let now = kernel.now.mono;
        let id = self.table.draw_id();
        let number = id.sequence;
        // An earlier request may have ended it.
        let Some(known) = self.open.get_mut(group) else {
            return refuse(kernel, client, GroupRefusal::Moved(None));
        };
        if matches!(request, GroupRequest::Join { .. }) && is_amid_growth(kernel, known) {
            return kernel.refuse(client, Refusal::Growing);
        }
        if is_use(&request) {
            known.note_used(kernel);
        }
        let arrival = Arrival { order: (known.term, number), drawn: id.hash() };
        let members = &mut known.members;
        let done = match request {
            GroupRequest::Introduce { client: name, session_ms } => {
                let id = arrival.id(&name, None);
                members.introductions.add(now, id.clone(), bounded(session_ms));
                Some(Ok(GroupResponse::Introduced(id.into())))
            }
            request @ GroupRequest::Join { .. } => {
                members.join(now, client, join_of(request), arrival);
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
                let is_spare = member.is_none() && members.can_spare(&offsets);
                if !is_spare && let Err(refusal) = members.may_commit(now, member.as_ref()) {
                    Some(Err(refusal))
                } else {
                    self.add_fenced(kernel, group, number, client, Action::Commit(offsets));
                    None
                }
            }
            GroupRequest::Offsets => {
                self.add_fenced(kernel, group, number, client, Action::ReadOffsets);
                None
            }
            GroupRequest::List | GroupRequest::Start { .. } => unreachable!("any node answers it"),
            GroupRequest::Describe => Some(Ok(members.described())),
            GroupRequest::Delete if !members.is_empty() => Some(Err(GroupRefusal::NotEmpty)),
            GroupRequest::Delete => {
                self.add_fenced(kernel, group, number, client, Action::DeleteGroup);
                None
            }
        };
        if let Some(done) = done {
            let response = done.unwrap_or_else(GroupResponse::Refused);
            kernel.answer(client, Response::Group(response));
        }
        self.answer_members(kernel, group);
    }

    pub(super) fn answer_members(&mut self, kernel: &mut Kernel, group: &str) {
        let Some(known) = self.open.get_mut(group) else { return };
        if known.members.needs_new_term() {
            // The members come back, which starts an election.
            return self.give_up(kernel, group, Some(kernel.node()));
        }
        while let Some((client, response)) = known.members.poll_answer() {
            kernel.answer(client, Response::Group(response));
        }
        self.wake_at = earlier(self.wake_at, known.members.poll_timeout());
        if let Some(generation) = known.members.poll_generation() {
            // If all have left, the next coordinator must not look for earlier ones.
            let key = records::members_key(group, known.term);
            let attributes = records::attributes_of_members(known.used_ms);
            let value = Some(records::encode_members(&generation));
            self.send(write(key, value, attributes, None));
        }
    }
}

/// Whether a growth has begun to move the group's offsets to a keyspace that clients do not see yet.
/// A member would find no offsets in the keyspace that it sees, and its commits would replace the
/// moved ones.
fn is_amid_growth(kernel: &Kernel, group: &Group) -> bool {
    let mut offsets = group.stored_and_pending_offsets();
    kernel.keyspaces.standbys().next().is_some()
        && offsets.any(|offset| kernel.keyspaces.is_successor(KeyspaceId(offset.id)))
}

/// Whether a request shows that its group is in use, unlike the queries of operators.
fn is_use(request: &GroupRequest) -> bool {
    !matches!(request, GroupRequest::Offsets | GroupRequest::Describe | GroupRequest::Delete)
}

fn bounded(timeout_ms: u32) -> u64 {
    u64::from(timeout_ms).clamp(*SESSION_MS.start(), *SESSION_MS.end())
}

/// What a member asks for, within the bounds on its timeouts.
fn join_of(request: GroupRequest) -> Join {
    let GroupRequest::Join { member, instance, client, kind, protocols, session_ms, rebalance_ms } =
        request
    else {
        unreachable!("the caller has matched it");
    };
    let (session_ms, rebalance_ms) = (bounded(session_ms), bounded(rebalance_ms));
    Join { member, instance, client, kind, protocols, session_ms, rebalance_ms }
}
