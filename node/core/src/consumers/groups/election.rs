//! How a node becomes the coordinator of a group: it raises the term, then reads what earlier
//! coordinators have left.

use starling_clock::NodeId;
use starling_wire::codec::List;
use starling_wire::{
    Condition, ErrorCode, GroupRefusal, GroupRequest, GroupResponse, Response, Row, Version,
};

use super::members::Members;
use super::numbering::next_term;
use super::records::{self, GROUPS};
use super::{Asked, Group, Groups, Purpose};
use crate::consumers::state_table;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// Coordinators before this one whose members are looked for.
const TERMS_SEARCHED: u64 = 4;
/// The node that should coordinate a group now: the first home replica of its term that can. This
/// node if nobody has had a group yet, and no node if this one is cut off from those replicas. Nodes
/// may disagree for a while; the term decides.
pub(crate) fn coordinator(kernel: &Kernel, group: &str) -> Option<NodeId> {
    let Some(keyspace) = kernel.keyspaces.get(GROUPS) else { return Some(kernel.node()) };
    let partition = keyspace.settings.partition_of(&records::term_key(group));
    let ring_partition = kernel.cluster.partitioning(keyspace).ring_partition(partition);
    if kernel.is_cut_off_from(kernel.cluster.homes(keyspace, ring_partition)) {
        return None;
    }
    kernel.server_among(kernel.cluster.homes_of(keyspace, partition).iter().copied())
}

impl Groups {
    /// Takes the next step towards coordinating an open group.
    pub(super) fn handle_election(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        purpose: &Purpose,
        response: Response,
    ) {
        let known = self.open.get_mut(group).expect("the caller has checked it");
        match (purpose, response) {
            // Nobody has had a group yet.
            (Purpose::Find, Response::Error(error)) if error.code == ErrorCode::KeyspaceUnknown => {
                self.answer_unknown(kernel, group);
            }
            (Purpose::Read, Response::Error(error)) if error.code == ErrorCode::KeyspaceUnknown => {
                if known.is_asked_only() {
                    return self.ask(group, Purpose::Find, state_table::find());
                }
                self.ask(group, Purpose::Create, state_table::create());
            }
            (Purpose::Create, Response::KeyspaceCreated { .. })
            | (Purpose::Find, Response::KeyspaceAltered { .. }) => {
                // Now it is known where the group belongs.
                match coordinator(kernel, group) {
                    Some(node) if node == kernel.node() => self.read_term(group),
                    other => self.give_up(kernel, group, other),
                }
            }
            (Purpose::Read, Response::Value { version }) => {
                self.raise_term(kernel, group, version);
            }
            (&Purpose::Raise(term), Response::Written { .. }) => {
                let has_members = std::mem::replace(&mut known.term, term) != 0;
                known.members.enter_term(term);
                if has_members {
                    self.read_offsets(group, None);
                } else {
                    self.read_members(group, term - 1);
                }
            }
            (&Purpose::Members(term), Response::Value { version }) => {
                known.used_ms = version.as_ref().map_or(0, records::used_ms);
                let generation = version.and_then(|it| records::decode_members(&it.payload));
                if let Some(generation) = generation {
                    known.members.resume(kernel.now.mono, generation);
                    if !known.members.is_empty() {
                        known.note_used(kernel);
                    }
                    let can_rebalance = known.members.can_rebalance();
                    // Those of `term` stay until the next coordinator has found newer ones.
                    let before = records::members_key(group, term.saturating_sub(1));
                    self.write(group, Purpose::Unawaited, (before, None), None);
                    if !can_rebalance {
                        // An earlier release has counted past the numbers of this term.
                        return self.read_term(group);
                    }
                } else if term > 0 && known.term < term + TERMS_SEARCHED {
                    // That coordinator has not lasted long enough to write them.
                    return self.read_members(group, term - 1);
                }
                self.read_offsets(group, None);
            }
            (Purpose::Offsets, Response::Page { rows, cursor }) => {
                known.note_stored(group, rows.0);
                if cursor.is_some() {
                    self.read_offsets(group, cursor);
                    return;
                }
                known.is_ready = true;
                known.ready_at = kernel.now.mono;
                for asked in std::mem::take(&mut known.waiting) {
                    self.serve(kernel, group, asked);
                }
            }
            // Another node was faster, or the database does not answer.
            (_, Response::Error(error)) => self.fail(kernel, group, &error),
            _ => self.give_up(kernel, group, None),
        }
    }

    /// Asks to raise the term, whose stored record has been read.
    fn raise_term(&mut self, kernel: &mut Kernel, group: &str, version: Option<Version>) {
        let known = self.open.get(group).expect("the caller has it");
        let known_term = version.as_ref().and_then(|it| records::decode_term(&it.payload));
        let exists = known_term.as_ref().is_some_and(|(_, name)| !name.is_empty());
        if !exists && known.is_asked_only() {
            return self.answer_unknown(kernel, group);
        }
        let last_term = known_term.map_or(0, |(term, _)| term);
        if known.term != 0 && known.term != last_term {
            // Another node has been elected since this one read the members.
            return self.give_up(kernel, group, None);
        }
        let term = next_term(last_term, known.members.generation());
        let condition =
            version.map_or(Condition::Absent, |version| Condition::Version(version.stamp));
        let value = Some(records::encode_term(group, term));
        let write = (records::term_key(group), value);
        self.write(group, Purpose::Raise(term), write, Some(condition));
    }

    /// The group did not exist when the term was asked for. It is asked for again for those who came later.
    fn answer_unknown(&mut self, kernel: &mut Kernel, group: &str) {
        let known = self.open.get_mut(group).expect("the caller has it");
        for Asked { client, request, .. } in known.waiting.drain(..known.askers) {
            let response = match request {
                GroupRequest::Describe => Members::default().described(),
                GroupRequest::Offsets => GroupResponse::Offsets(List::default()),
                GroupRequest::Delete => GroupResponse::Refused(GroupRefusal::UnknownGroup),
                GroupRequest::Commit { .. } => GroupResponse::Refused(GroupRefusal::OldGeneration),
                _ => GroupResponse::Refused(GroupRefusal::UnknownMember),
            };
            kernel.answer(client, Response::Group(response));
        }
        if known.waiting.is_empty() {
            self.open.remove(group);
        } else {
            self.read_term(group);
        }
    }
}

impl Group {
    /// Of the stored offsets of a partition, that of the latest term counts.
    fn note_stored(&mut self, group: &str, rows: Vec<Row>) {
        for row in rows {
            if let Some((of, term, offset)) = records::decode_offset(&row.version.payload)
                && of == group
            {
                self.used_ms = self.used_ms.max(row.version.stamp.0.time.physical_ms());
                let place = (offset.keyspace.clone(), offset.partition);
                let newest = self.offsets.entry(place).or_insert((0, offset.clone()));
                if newest.0 <= term {
                    *newest = (term, offset);
                }
            }
        }
    }
}
