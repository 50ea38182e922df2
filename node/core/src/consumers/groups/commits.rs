//! Commits, and all else that only the coordinator of the current term may do.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::KeyspaceId;
use starling_wire::codec::List;
use starling_wire::{Condition, GroupOffset, GroupResponse, Response};

use super::{Groups, Place, Purpose, records};
use crate::base::types::Client;
use crate::consumers::state_table::get;
use crate::runtime::kernel::Kernel;

/// Offsets of a commit that are written at the same time.
const WRITES_MAX: usize = 128;

/// Something that only the coordinator of the current term may do. What it writes comes first, then
/// the term is read.
#[derive(Debug)]
pub(super) struct Check {
    pub(super) client: Client,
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
pub(super) enum Then {
    /// These offsets are committed.
    Commit(List<GroupOffset>),
    /// The group has no offsets any more.
    Delete,
    /// Tell the offsets.
    Tell,
}

impl Groups {
    /// Writes, then checks the term.
    pub(super) fn check(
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

    pub(super) fn handle_checked(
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
                        self.note(kernel, group, offsets);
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
            self.write(group, Purpose::Unawaited, (key, None), None);
        }
        for keyspace in begun {
            self.survey_start(kernel, group, keyspace);
        }
    }
}

fn place(offset: &GroupOffset) -> Place {
    (offset.keyspace.clone(), offset.partition)
}
