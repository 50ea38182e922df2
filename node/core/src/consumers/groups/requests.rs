//! The requests that groups make for their stored state.

use bytes::Bytes;
use starling_wire::{Condition, Cursor, Request};

use super::{Groups, Purpose, records};
use crate::consumers::state_table::{get, scan, write};

impl Groups {
    /// Makes a request on behalf of a group.
    pub(super) fn ask(&mut self, group: &str, purpose: Purpose, request: Request) {
        self.table.ask((group.to_owned(), purpose), request);
    }

    pub(super) fn read_term(&mut self, group: &str) {
        let known = self.open.get_mut(group).expect("it is being opened");
        known.askers = known.waiting.len();
        self.ask(group, Purpose::Read, get(records::term_key(group)));
    }

    pub(super) fn write(
        &mut self,
        group: &str,
        purpose: Purpose,
        (key, value): (Bytes, Option<Bytes>),
        condition: Option<Condition>,
    ) {
        self.ask(group, purpose, write(key, value, Bytes::new(), condition));
    }

    pub(super) fn read_members(&mut self, group: &str, term: u64) {
        self.ask(group, Purpose::Members(term), get(records::members_key(group, term)));
    }

    pub(super) fn read_offsets(&mut self, group: &str, cursor: Option<Cursor>) {
        let prefix = records::offsets_prefix(group).into_bytes().into();
        self.ask(group, Purpose::Offsets, scan(prefix, cursor));
    }

    pub(super) fn read_groups(&mut self, purpose: Purpose, cursor: Option<Cursor>) {
        self.ask("", purpose, scan(records::term_key("").into(), cursor));
    }
}
