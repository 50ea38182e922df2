//! How a node becomes the coordinator of a group: it raises the term, then reads what earlier
//! coordinators have left. Meanwhile the group's requests wait.

use starling_clock::NodeId;
use starling_wire::codec::List;
use starling_wire::{
    Condition, ErrorCode, GroupRefusal, GroupRequest, GroupResponse, Response, Row, Version,
};

use super::members::Members;
use super::numbering::next_term;
use super::records::{self, GROUPS};
use super::tasks::{Call, Context, Failure, Outcome, version_in};
use super::{Asked, Group, Groups};
use crate::consumers::state_table::{self, get, scan};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::task::Task;

/// How many earlier terms are searched for the group's members.
const TERMS_SEARCHED: u64 = 4;

/// The result of an election.
#[derive(Debug)]
pub(super) enum Election {
    /// This node has raised the term, and has read this state of the group.
    Won(Box<Group>),
    /// The group does not exist, and the requests that waited at the start would not create it.
    NoSuchGroup,
}

/// The node that should coordinate a group now: the first healthy home replica of the record of its
/// term. It is this node if the keyspace of groups is unknown, and `None` if this node is cut off from
/// those replicas. Nodes may disagree for a while; the term decides.
pub(crate) fn coordinator(kernel: &Kernel, group: &str) -> Option<NodeId> {
    let Some(keyspace) = kernel.keyspaces.get(GROUPS) else { return Some(kernel.node()) };
    let partition = keyspace.settings.partition_of(&records::term_key(group));
    let ring_partition = kernel.cluster.partitioning(keyspace).ring_partition(partition);
    if kernel.is_cut_off_from(kernel.cluster.homes(keyspace, ring_partition)) {
        return None;
    }
    kernel.server_among(kernel.cluster.homes_of(keyspace, partition).iter().copied())
}

/// Makes this node the coordinator. Only with `may_create` does that create a missing group.
async fn elect(cx: &mut Context, name: &str, may_create: bool) -> Result<Election, Failure> {
    let mut group = Group::default();
    if !raise_term(cx, name, &mut group, may_create).await? {
        return Ok(Election::NoSuchGroup);
    }
    let has_members = resume_members(cx, name, &mut group).await?;
    // An older release may have used generation numbers beyond the range of the new term.
    let needs_higher_term = has_members && !group.members.can_rebalance();
    if needs_higher_term && !raise_term(cx, name, &mut group, may_create).await? {
        return Ok(Election::NoSuchGroup);
    }
    read_offsets(cx, name, &mut group).await?;
    Ok(Election::Won(Box::new(group)))
}

/// Takes the next term by a conditional write. Returns `false` if the group does not exist and
/// must not be created.
async fn raise_term(
    cx: &mut Context,
    name: &str,
    group: &mut Group,
    may_create: bool,
) -> Result<bool, Failure> {
    let version = read_term(cx, name, may_create).await?;
    let stored = version.as_ref().and_then(|version| records::decode_term(&version.payload));
    // A deleted group keeps its term, but not its name.
    let exists = stored.as_ref().is_some_and(|(_, stored_name)| !stored_name.is_empty());
    if !exists && !may_create {
        return Ok(false);
    }
    let last_term = stored.map_or(0, |(term, _)| term);
    if group.term != 0 && group.term != last_term {
        // Another node has been elected since this one read the members.
        return Err(Failure::Deposed);
    }
    let term = next_term(last_term, group.members.generation());
    let condition = version.map_or(Condition::Absent, |version| Condition::Version(version.stamp));
    match cx
        .request(records::write_term(name, records::encode_term(name, term), Some(condition)))
        .await
    {
        Response::Written { .. } => {}
        other => return Err(other.into()),
    }
    group.term = term;
    group.members.enter_term(term);
    Ok(true)
}

/// Reads the record of the term. The first group of a cluster also creates the keyspace of groups.
async fn read_term(
    cx: &mut Context,
    name: &str,
    may_create: bool,
) -> Result<Option<Version>, Failure> {
    let lacks_keyspace = |response: &Response| matches!(response, Response::Error(error) if error.code == ErrorCode::KeyspaceUnknown);
    loop {
        let response = cx.request(get(records::term_key(name))).await;
        if !lacks_keyspace(&response) {
            return version_in(response);
        }
        let request = if may_create { state_table::create() } else { state_table::find() };
        match cx.request(request).await {
            Response::KeyspaceCreated { .. } | Response::KeyspaceAltered { .. } => {}
            response if !may_create && lacks_keyspace(&response) => return Ok(None),
            other => return Err(other.into()),
        }
        // Only the keyspace's settings tell where the group belongs.
        if !cx.kernel(|kernel| coordinator(kernel, name) == Some(kernel.node())) {
            return Err(Failure::Misplaced);
        }
    }
}

/// Takes over the members of the latest earlier term that has stored any. Returns whether one has.
async fn resume_members(cx: &mut Context, name: &str, group: &mut Group) -> Result<bool, Failure> {
    // A coordinator may not have lasted long enough to write its members.
    for term in (group.term.saturating_sub(TERMS_SEARCHED)..group.term).rev() {
        let version = version_in(cx.request(get(records::members_key(name, term))).await)?;
        group.used_ms = version.as_ref().map_or(0, records::used_ms);
        let Some(generation) = version.and_then(|found| records::decode_members(&found.payload))
        else {
            continue;
        };
        cx.kernel(|kernel| {
            group.members.resume(kernel.now.mono, generation);
            if !group.members.is_empty() {
                group.note_used(kernel);
            }
        });
        // Deletes the members of the term before. Those of `term` stay for the next coordinator, in case
        // this one stores none.
        let older = records::members_key(name, term.saturating_sub(1));
        cx.send(Call::Request(records::write(older, None)));
        return Ok(true);
    }
    Ok(false)
}

async fn read_offsets(cx: &mut Context, name: &str, group: &mut Group) -> Result<(), Failure> {
    let mut cursor = None;
    loop {
        let prefix = records::offsets_prefix(name).into_bytes().into();
        match cx.request(scan(prefix, cursor)).await {
            Response::Page { rows, cursor: next } => {
                group.note_stored(name, rows.0);
                cursor = next;
            }
            other => return Err(other.into()),
        }
        if cursor.is_none() {
            return Ok(());
        }
    }
}

impl Groups {
    /// Starts an election for the requests that wait for an open group.
    pub(super) fn begin_election(&mut self, kernel: &mut Kernel, group: &str) {
        let known = self.open.get_mut(group).expect("the caller has opened it");
        known.waiting_at_election = known.waiting.len();
        let may_create = known.waiting.iter().any(|asked| creates_group(&asked.request));
        let name = group.to_owned();
        let task = Task::new(|mut cx| async move {
            Outcome::Election(elect(&mut cx, &name, may_create).await)
        });
        self.spawn(kernel, Some(group), task);
    }

    /// Serves or refuses the requests that have waited for the election.
    pub(super) fn end_election(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        result: Result<Election, Failure>,
    ) {
        let known = self.open.get_mut(group).expect("its task was not cancelled");
        match result {
            Ok(Election::Won(elected)) => {
                let waiting = std::mem::take(&mut known.waiting);
                *known = Group { is_ready: true, ready_at: kernel.now.mono, ..*elected };
                for asked in waiting {
                    self.serve(kernel, group, asked);
                }
            }
            Ok(Election::NoSuchGroup) => {
                // The group may have been created before the later requests came.
                for Asked { client, request, .. } in
                    known.waiting.drain(..known.waiting_at_election)
                {
                    kernel.answer(client, Response::Group(answer_without_group(&request)));
                }
                if known.waiting.is_empty() {
                    self.open.remove(group);
                } else {
                    self.begin_election(kernel, group);
                }
            }
            Err(Failure::Database(error)) => {
                for Asked { client, .. } in known.waiting.drain(..) {
                    kernel.answer(client, Response::Error(error.clone()));
                }
                self.give_up(kernel, group, None);
            }
            Err(Failure::Deposed) => self.give_up(kernel, group, None),
            Err(Failure::Misplaced) => self.give_up(kernel, group, coordinator(kernel, group)),
        }
    }
}

/// Whether a request creates its group if that does not exist.
fn creates_group(request: &GroupRequest) -> bool {
    matches!(
        request,
        GroupRequest::Introduce { .. }
            | GroupRequest::Join { .. }
            | GroupRequest::Commit { member: None, .. }
    )
}

/// The answer to any other request, if its group does not exist.
fn answer_without_group(request: &GroupRequest) -> GroupResponse {
    match request {
        GroupRequest::Describe => Members::default().described(),
        GroupRequest::Offsets => GroupResponse::Offsets(List::default()),
        GroupRequest::Delete => GroupResponse::Refused(GroupRefusal::UnknownGroup),
        GroupRequest::Commit { .. } => GroupResponse::Refused(GroupRefusal::OldGeneration),
        _ => GroupResponse::Refused(GroupRefusal::UnknownMember),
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
