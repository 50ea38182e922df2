//! Native reads and writes of the keys that a topic's producers use too.

use bytes::Bytes;
use rand::RngExt;
use starling_storage::Action;
use starling_wire::{Condition, Level, Request};

use super::load::{KEYS, Load, Planned};
use super::{get, range};
use crate::workload::key_of;
use crate::world::World;

impl Load {
    /// Some keys are hot, and others so rare that conditions on them hold.
    pub(super) fn draw_key(&mut self) -> Bytes {
        let bound = self.random.random_range(1..=KEYS);
        key_of(self.random.random_range(0..bound))
    }

    /// A value that no other record has, or `None` for a delete.
    pub(super) fn draw_value(&mut self, world: &mut World) -> Option<Bytes> {
        let size = self.random.random_range(0..60);
        (!self.once_in(10)).then(|| format!("v{:.<size$}", world.next_number()).into())
    }

    pub(super) fn use_keys(&mut self, world: &mut World) {
        let Planned { name: topic, has_key_index: true, .. } = self.any_topic() else { return };
        let (node, key) = (self.any_node(world), self.draw_key());
        let prefix = Bytes::from(["", "k", "k1", "~"][self.random.random_range(0..4)]);
        let limit = self.random.random_range(1..30);
        let request = match self.random.random_range(0..20) {
            0..7 => get(topic, key),
            7 => range(topic, prefix, self.random.random(), limit, Level::Quorum),
            8 => {
                let (keyspace, prefix, level) = (topic.into(), prefix.into(), Some(Level::Quorum));
                Request::Scan { keyspace, prefix, cursor: None, limit, deletes: false, level }
            }
            9 => {
                let value = self.draw_value(world);
                world.write_key(node, topic, (key, value), None);
                return;
            }
            10..14 => return self.write_if_unchanged(world, node, topic),
            _ => return,
        };
        world.read_keys(node, topic, request);
    }

    /// Expects what a recent read has shown, or that a key has no value.
    fn write_if_unchanged(&mut self, world: &mut World, node: usize, topic: &'static str) {
        let reads = world.history.topics[topic].reads.iter().rev();
        let mut rows = reads.take(4).flat_map(|read| &read.rows).filter(|(key, _)| key[0] == b'k');
        let (key, condition) = match rows.nth(self.random.random_range(0..3)) {
            Some((key, seen)) if seen.action == Action::Put => {
                (key.clone(), Condition::Version(seen.stamp.into()))
            }
            Some((key, _)) => (key.clone(), Condition::Absent),
            None => (self.draw_key(), Condition::Absent),
        };
        let value = self.draw_value(world);
        world.write_key(node, topic, (key, value), Some(condition));
    }
}
