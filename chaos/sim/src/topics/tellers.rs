//! Clients that read accounts page by page, and transfer between those of one bank.

use bytes::Bytes;
use rand::RngExt;
use starling_wire::{Cursor, Level, Request};

use super::load::{ACCOUNTS, Load};
use super::range;
use crate::accounts::{self, draw_bank, draw_transfer};
use crate::history::{Outcome, Place, Seen};
use crate::world::World;

/// A transfer is repeated if it is not answered within this time, in microseconds.
const ANSWER_TIMEOUT_US: u64 = 1_000_000;
const ATTEMPTS_MAX: usize = 4;

/// A page of accounts, and the request for it.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) request: Request,
    pub(super) rows: Vec<(Bytes, Seen)>,
    pub(super) end: Option<Place>,
}

impl Load {
    /// Begins a scan or a range, of one bank or of all.
    pub(super) fn read_accounts(&mut self, world: &mut World) {
        if !self.once_in(2) {
            return;
        }
        let prefix = if self.once_in(4) { Bytes::new() } else { draw_bank(&mut self.random) };
        let limit = self.random.random_range(accounts::ACCOUNTS..3 * accounts::ACCOUNTS);
        let level = if self.random.random() { Level::One } else { Level::Quorum };
        let request = if self.once_in(3) {
            let (keyspace, prefix, level) = (ACCOUNTS.into(), prefix.into(), Some(level));
            Request::Scan { keyspace, prefix, cursor: None, limit, deletes: false, level }
        } else {
            range(ACCOUNTS, prefix, self.random.random(), limit, level)
        };
        world.read_accounts(self.any_node(world), request);
    }

    /// Asks for next pages, makes transfers from what has been read, and repeats those in doubt.
    pub(super) fn follow_up_accounts(&mut self, world: &mut World) {
        for Page { request, rows, end } in std::mem::take(&mut world.topics.pages) {
            let (Request::Scan { prefix, .. } | Request::Range { prefix, .. }) = &request else {
                continue;
            };
            if !prefix.is_empty() {
                if self.random.random() {
                    let postings = draw_transfer(&mut self.random, prefix, &rows);
                    self.transfers.push(world.add_transfer(postings));
                }
            } else if let Some(end) = end {
                world.read_accounts(self.any_node(world), next_page(request, end));
            }
        }
        for index in std::mem::take(&mut self.transfers) {
            let (now_us, attempts) = (world.now_us, &world.ledger().transfers[index].attempts);
            let is_due = match attempts.last() {
                None => true,
                Some(last)
                    if last.outcome != Outcome::Unknown || ATTEMPTS_MAX <= attempts.len() =>
                {
                    continue;
                }
                Some(last) => last.to_us.is_some() || last.from_us + ANSWER_TIMEOUT_US < now_us,
            };
            if is_due {
                world.send_transfer(self.any_node(world), index);
            }
            self.transfers.push(index);
        }
    }
}

fn next_page(mut request: Request, Place { partition, key }: Place) -> Request {
    match &mut request {
        Request::Scan { cursor, .. } => {
            *cursor = Some(Cursor { partition, after: key.map(Into::into) });
        }
        Request::Range { before, descending: true, .. } => *before = key.map(Into::into),
        Request::Range { from, .. } => *from = [&key.unwrap_or_default()[..], &[0]].concat().into(),
        _ => unreachable!("it was answered with a page"),
    }
    request
}
