//! Carries out the requests of clients, once this node coordinates their group.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_wire::{GroupOffset, GroupRefusal, GroupRequest, GroupResponse, RequestId, Response};

use super::commits::Then;
use super::instances::Arrival;
use super::members::Join;
use super::{Asked, Groups, Purpose, records, refuse};
use crate::base::error::Refusal;
use crate::clock::instant::earlier;
use crate::runtime::kernel::Kernel;

/// Most offsets in a commit.
const OFFSETS_MAX: usize = 10_000;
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
        self.last += 1;
        let number = self.last;
        // An earlier request may have ended it.
        let Some(known) = self.open.get_mut(group) else {
            return refuse(kernel, client, GroupRefusal::Moved(None));
        };
        let members = &mut known.members;
        let done = match request {
            request @ GroupRequest::Join { .. } => {
                let drawn = RequestId { client: self.client, sequence: number }.hash();
                let arrival = Arrival { order: (known.term, number), drawn };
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
                match if is_spare { Ok(()) } else { members.may_commit(now, member.as_ref()) } {
                    Err(refusal) => Some(Err(refusal)),
                    Ok(()) if OFFSETS_MAX < offsets.len() => {
                        let refusal = Refusal::OutOfBounds("too many offsets in one commit");
                        return kernel.refuse(client, refusal);
                    }
                    Ok(()) => {
                        let writes = records_of(group, known.term, &offsets);
                        self.check(group, number, client, writes, Then::Commit(offsets));
                        None
                    }
                }
            }
            GroupRequest::Offsets => {
                self.check(group, number, client, VecDeque::new(), Then::Tell);
                None
            }
            GroupRequest::List => unreachable!("not a request about one group"),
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

    pub(super) fn answer_members(&mut self, kernel: &mut Kernel, group: &str) {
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
}

/// What a member asks for, within the bounds on its timeouts.
fn join_of(request: GroupRequest) -> Join {
    let GroupRequest::Join { member, instance, client, kind, protocols, session_ms, rebalance_ms } =
        request
    else {
        unreachable!("the caller has matched it");
    };
    let bounded = |ms: u32| u64::from(ms).clamp(*SESSION_MS.start(), *SESSION_MS.end());
    let (session_ms, rebalance_ms) = (bounded(session_ms), bounded(rebalance_ms));
    Join { member, instance, client, kind, protocols, session_ms, rebalance_ms }
}

/// The keys and values that store these offsets.
fn records_of(group: &str, term: u64, offsets: &[GroupOffset]) -> VecDeque<(Bytes, Option<Bytes>)> {
    let record = |offset| {
        let value = records::encode_offset(group, term, offset);
        (records::offset_key(group, term, offset), Some(value))
    };
    offsets.iter().map(record).collect()
}
