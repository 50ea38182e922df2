//! A simulated operator, who alters keyspaces while clients use them.
//!
//! Invariants:
//!
//! - Each keyspace is altered at most once, and the request is repeated until it is acknowledged or
//!   the clients stop.
//! - The history has the weaker of the old and the new settings, so what checkers ask for holds
//!   before, during and after the change. That is why levels only rise and history only shrinks.

use rand::RngExt;
use starling_core::keyspaces::DEFAULT_KEYSPACE;
use starling_core::types::{ConnectionId, Input};
use starling_wire::{Durability, KeyspaceSetting, Level, Request, RequestId, Response};

use super::event::Event;
use super::keyspaces::{draw_log_retention, is_made};
use super::world::{NOBODY, World};
use crate::history::{KeyspaceFacts, LogPromise};
use crate::requests::plain_header;

/// The operator's connection.
pub(super) const OPERATOR: ConnectionId = ConnectionId(1 << 51);
/// Time between two attempts, in milliseconds.
const REPEAT_MS: u32 = 1_000;

/// A change of one keyspace.
#[derive(Debug)]
pub(super) struct Alteration {
    keyspace: String,
    settings: Vec<KeyspaceSetting>,
    /// When it was first sent.
    asked_us: Option<u64>,
    is_done: bool,
}

impl World {
    /// Plans changes of some keyspaces within `within_us`.
    pub(super) fn start_operator(&mut self, within_us: u64) {
        let names = self.history.keyspaces.keys();
        let names = names.filter(|name| *name == DEFAULT_KEYSPACE || is_made(name));
        for keyspace in names.cloned().collect::<Vec<_>>() {
            if self.random.random() {
                continue;
            }
            let settings = self.draw_settings(&keyspace);
            let after_us = self.random.random_range(0..=within_us);
            self.at(after_us, NOBODY, Event::OperatorActs(self.alterations.len()));
            self.alterations.push(Alteration {
                keyspace,
                settings,
                asked_us: None,
                is_done: false,
            });
        }
    }

    fn draw_settings(&mut self, keyspace: &str) -> Vec<KeyspaceSetting> {
        let facts = &self.history.keyspaces[keyspace];
        let (retention, bytes) = draw_log_retention(&mut self.random);
        let mut settings =
            vec![KeyspaceSetting::LogRetention(retention), KeyspaceSetting::LogBytes(bytes)];
        if matches!(facts.write_level, Level::Any | Level::One) && self.random.random() {
            settings.push(KeyspaceSetting::WriteLevel(Level::Quorum));
        }
        if facts.read_level == Level::One && self.random.random() {
            settings.push(KeyspaceSetting::ReadLevel(Level::Quorum));
        }
        if facts.durability == Durability::Interval && self.random.random() {
            settings.push(KeyspaceSetting::Durability(Durability::Sync));
        }
        if is_made(keyspace) && facts.keeps_all() && self.random.random_ratio(1, 3) {
            let versions = 1 << self.random.random_range(0..4);
            settings.push(KeyspaceSetting::HistoryVersionsMax(Some(versions)));
        }
        settings
    }

    pub(super) fn operator_acts(&mut self, index: usize) {
        if self.alterations[index].is_done || self.clients.stopped {
            return;
        }
        let node = self.any_node();
        let alteration = &mut self.alterations[index];
        // Clients that still try to create the keyspace would be refused for its new settings.
        if self.clients.keyspaces().contains(&alteration.keyspace) {
            alteration.asked_us.get_or_insert(self.now_us);
            let facts = self.history.keyspaces.get_mut(&alteration.keyspace);
            weaken(facts.expect("it was drawn from these"), &alteration.settings);
            let request = Request::KeyspaceAlter {
                name: alteration.keyspace.as_str().into(),
                settings: alteration.settings.clone().into(),
            };
            let name = RequestId { client: OPERATOR.0, sequence: self.next_number() };
            let header = plain_header(name, 0, REPEAT_MS);
            let input = Input::Request { connection: OPERATOR, id: index as u64, header, request };
            let way_us = self.network.way(0);
            self.at_life(way_us, node, Event::Input(Box::new(input)));
        }
        self.at(u64::from(REPEAT_MS) * 1000, NOBODY, Event::OperatorActs(index));
    }

    pub(super) fn answer_operator(&mut self, id: u64, response: Response) {
        let alteration = &mut self.alterations[usize::try_from(id).expect("it is an index")];
        if let Response::KeyspaceAltered { settings, .. } = response
            && !std::mem::replace(&mut alteration.is_done, true)
        {
            self.history.altered.push((alteration.asked_us.expect("it was sent"), settings));
        }
    }
}

/// Makes checkers allow whatever the new settings allow.
fn weaken(facts: &mut KeyspaceFacts, settings: &[KeyspaceSetting]) {
    for (at, setting) in settings.iter().enumerate() {
        match (*setting, settings.get(at + 1)) {
            (KeyspaceSetting::HistoryVersionsMax(most), _) => facts.retention.versions_max = most,
            (KeyspaceSetting::LogRetention(age), Some(KeyspaceSetting::LogBytes(bytes))) => {
                facts.log.weaken(LogPromise::new(age, *bytes));
            }
            _ => {}
        }
    }
}
