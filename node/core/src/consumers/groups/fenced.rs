//! [`Fenced`] operations: commits, and all else that only the coordinator of the current term may do.
//!
//! An operation first makes its writes, and then reads the term. If the term is still this node's,
//! no later coordinator has begun to read yet, so each of them will find the writes.
//!
//! Invariants:
//!
//! - Commits of the same partition are written one after the other, in the order of arrival.
//! - No commit runs beside a deletion of its group, which could otherwise miss the commit's offsets.

use std::collections::BTreeSet;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::KeyspaceId;
use starling_wire::codec::List;
use starling_wire::{Condition, GroupOffset, GroupResponse, Request, Response};

use super::tasks::{Call, Context, Failure, Outcome, version_in};
use super::{DONE, Group, Groups, Place, records};
use crate::base::types::Client;
use crate::consumers::state_table::get;
use crate::runtime::kernel::Kernel;
use crate::runtime::task::Task;

/// How many writes of one operation are in flight at a time.
const WRITES_MAX: usize = 128;

/// A client's request that is answered only if the term holds.
#[derive(Debug)]
pub(super) struct Fenced {
    pub(super) client: Client,
    action: Action,
    /// The numbers of the earlier operations that must end before this one starts.
    waits_for: BTreeSet<u64>,
}

/// What the client has asked for.
#[derive(Debug)]
pub(super) enum Action {
    Commit(List<GroupOffset>),
    DeleteGroup,
    ReadOffsets,
}

/// Makes the writes, and then does what [`check_term`] does.
async fn write_then_check(
    cx: &mut Context,
    group: &str,
    term: u64,
    writes: Vec<Request>,
) -> Result<Option<Stamp>, Failure> {
    let mut writes = writes.into_iter().map(Call::Request).peekable();
    while writes.peek().is_some() {
        for response in cx.call_all(writes.by_ref().take(WRITES_MAX).collect()).await {
            if !matches!(response, Response::Written { .. }) {
                return Err(response.into());
            }
        }
    }
    check_term(cx, group, term).await
}

/// Checks that the group is still in `term`, and returns the stamp of the term's record.
pub(super) async fn check_term(
    cx: &mut Context,
    group: &str,
    term: u64,
) -> Result<Option<Stamp>, Failure> {
    let version = version_in(cx.request(get(records::term_key(group))).await)?;
    let stored = version.as_ref().and_then(|version| records::decode_term(&version.payload));
    let holds = stored.is_some_and(|(stored_term, _)| stored_term == term);
    if !holds && !mutation::is(Mutation::CommitWithoutTerm) {
        return Err(Failure::Deposed);
    }
    Ok(version.map(|version| version.stamp.0))
}

/// Removes a deleted group's name from the record of its term, which has the stamp `checked`. The
/// term itself stays, so that an earlier coordinator still finds that it was deposed.
async fn remove_name(
    mut cx: Context,
    group: String,
    term: u64,
    checked: Option<Stamp>,
) -> Response {
    let condition = checked.map(|stamp| Condition::Version(stamp.into()));
    match cx.request(records::write_term(&group, records::encode_term("", term), condition)).await {
        Response::Error(error) => Response::Error(error),
        // If the condition has failed, a new group has taken the name since the deletion.
        _ => DONE,
    }
}

impl Groups {
    /// Adds an operation to an open group. Its `number` is greater than those of earlier ones.
    pub(super) fn add_fenced(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        number: u64,
        client: Client,
        action: Action,
    ) {
        let known = self.open.get_mut(group).expect("it is served");
        let mut waits_for = BTreeSet::new();
        match &action {
            Action::Commit(offsets) => {
                waits_for.extend(known.deleting);
                for offset in &offsets.0 {
                    waits_for.extend(known.committing.insert(place(offset), number));
                }
                // A commit may name a partition twice.
                waits_for.remove(&number);
            }
            Action::DeleteGroup => {
                waits_for.extend(known.fenced.keys());
                known.deleting = Some(number);
            }
            Action::ReadOffsets => {}
        }
        known.fenced.insert(number, Fenced { client, action, waits_for });
        self.start_unless_waiting(kernel, group, number);
    }

    fn start_unless_waiting(&mut self, kernel: &mut Kernel, group: &str, number: u64) {
        let known = &self.open[group];
        let fenced = &known.fenced[&number];
        if !fenced.waits_for.is_empty() {
            return;
        }
        let (name, term) = (group.to_owned(), known.term);
        let writes = match &fenced.action {
            Action::Commit(offsets) => writes_of(group, term, offsets),
            Action::DeleteGroup => known.deletes(group, kernel.features().has_group_starts()),
            Action::ReadOffsets => Vec::new(),
        };
        let task = Task::new(|mut cx| async move {
            Outcome::Fenced(number, write_then_check(&mut cx, &name, term, writes).await)
        });
        self.spawn(kernel, Some(group), task);
    }

    /// Answers the client of an operation whose task has ended.
    pub(super) fn end_fenced(
        &mut self,
        kernel: &mut Kernel,
        group: &str,
        number: u64,
        result: Result<Option<Stamp>, Failure>,
    ) {
        let checked = match result {
            Ok(checked) => Ok(checked),
            Err(Failure::Database(error)) => Err(error),
            Err(Failure::Deposed | Failure::Misplaced) => return self.give_up(kernel, group, None),
        };
        let known = self.open.get_mut(group).expect("its task was not cancelled");
        let Fenced { client, action, .. } = known.remove_fenced(number);
        match (checked, action) {
            (Err(error), _) => kernel.answer(client, Response::Error(error)),
            (Ok(_), Action::ReadOffsets) => {
                let offsets = known.committed().cloned().collect();
                kernel.answer(client, Response::Group(GroupResponse::Offsets(offsets)));
            }
            (Ok(_), Action::Commit(offsets)) => {
                self.note(kernel, group, offsets);
                kernel.answer(client, DONE);
            }
            (Ok(checked), Action::DeleteGroup) => {
                let (name, term) = (group.to_owned(), known.term);
                self.answer_with(kernel, client, |cx| remove_name(cx, name, term, checked));
                // The next member or commit raises the term, which names the group again.
                return self.give_up(kernel, group, Some(kernel.node()));
            }
        }
        self.release_waiters(kernel, group, number);
    }

    /// Starts the operations that waited only for the one with this number.
    fn release_waiters(&mut self, kernel: &mut Kernel, group: &str, number: u64) {
        let known = self.open.get_mut(group).expect("it had an operation");
        let mut released = Vec::new();
        for (&later, fenced) in known.fenced.range_mut(number..) {
            if fenced.waits_for.remove(&number) {
                released.push(later);
            }
        }
        for later in released {
            self.start_unless_waiting(kernel, group, later);
        }
    }

    /// Records committed offsets, and deletes those of earlier terms that they replace. For a keyspace
    /// that is new to the group, it also looks up where the logs start.
    fn note(&mut self, kernel: &Kernel, group: &str, offsets: List<GroupOffset>) {
        let known = self.open.get_mut(group).expect("the caller has it");
        let (own, mut replaced) = (known.term, Vec::new());
        let mut begun = BTreeSet::new();
        for offset in offsets.0 {
            let first = (offset.keyspace.clone(), 0);
            let mut same_name = known.offsets.range(first.clone()..=(first.0, u32::MAX));
            if !same_name.any(|(_, (_, earlier))| earlier.id == offset.id) {
                begun.insert(KeyspaceId(offset.id));
            }
            let before = known.offsets.insert(place(&offset), (own, offset));
            replaced.extend(before.filter(|(term, _)| *term < own));
        }
        for (term, offset) in replaced {
            let key = records::offset_key(group, term, &offset);
            self.send(records::write(key, None));
        }
        for keyspace in begun {
            self.survey_start(kernel, group, keyspace);
        }
    }
}

impl Group {
    /// The offsets that the group has stored, and those that it is storing.
    pub(super) fn stored_and_pending_offsets(&self) -> impl Iterator<Item = &GroupOffset> {
        let pending = self.fenced.values().flat_map(|fenced| match &fenced.action {
            Action::Commit(offsets) => &offsets.0[..],
            Action::DeleteGroup | Action::ReadOffsets => &[],
        });
        self.offsets.values().map(|(_, offset)| offset).chain(pending)
    }

    /// Removes an operation that has ended, so that new ones do not wait for it.
    fn remove_fenced(&mut self, number: u64) -> Fenced {
        let ended = self.fenced.remove(&number).expect("it ends once");
        self.deleting.take_if(|deleting| *deleting == number);
        if let Action::Commit(offsets) = &ended.action {
            for offset in &offsets.0 {
                if self.committing.get(&place(offset)) == Some(&number) {
                    self.committing.remove(&place(offset));
                }
            }
        }
        ended
    }

    /// The deletes of the group's offsets, and of the records of where it started.
    fn deletes(&self, name: &str, has_starts: bool) -> Vec<Request> {
        let offsets = self.offsets.values();
        let keyspaces: BTreeSet<u64> = offsets.clone().map(|(_, it)| it.id).collect();
        let starts = keyspaces.into_iter().filter(|_| has_starts);
        let keys = offsets.map(|(term, it)| records::offset_key(name, *term, it));
        let keys = keys.chain(starts.map(|id| records::start_key(name, id)));
        keys.map(|key| records::write(key, None)).collect()
    }
}

/// The writes that store these offsets.
fn writes_of(group: &str, term: u64, offsets: &[GroupOffset]) -> Vec<Request> {
    let record = |offset| {
        let value = records::encode_offset(group, term, offset);
        records::write(records::offset_key(group, term, offset), Some(value))
    };
    offsets.iter().map(record).collect()
}

fn place(offset: &GroupOffset) -> Place {
    (offset.keyspace.clone(), offset.partition)
}
