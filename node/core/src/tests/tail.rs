//! Subscriptions that follow the node's own change log.

use proptest::prelude::*;
use starling_wire::{ChangesFrom, ChangesItem, ChangesRequest};

use super::rig::{Rig, blob, put};
use crate::base::limits::Limits;
use crate::local::storage::StorageRequest;
use crate::{Input, Output, SubscriptionId};

struct Consumer {
    subscription: SubscriptionId,
    prefix: &'static str,
    keys: Vec<Vec<u8>>,
    next: u64,
}

impl Consumer {
    fn new(rig: &mut Rig, id: usize, prefix: &'static str) -> Self {
        let subscription = SubscriptionId(id as u64);
        let request = ChangesRequest {
            keyspace: id.is_multiple_of(2).then(|| "default".into()),
            prefix: blob(prefix),
            partitions: None,
            from: ChangesFrom::Oldest,
            follow: true,
        };
        rig.input(Input::Subscribe { subscription, request });
        Self { subscription, prefix, keys: Vec::new(), next: 0 }
    }

    /// Takes an item; returns whether there was one.
    fn take(&mut self, rig: &mut Rig) -> bool {
        let subscription = self.subscription;
        let is_item = |output: &Output| matches!(output, Output::SubscriptionItem { subscription: of, .. } if *of == subscription);
        let Some(at) = rig.outputs.iter().position(is_item) else { return false };
        let Output::SubscriptionItem { item, .. } = rig.outputs.remove(at) else { unreachable!() };
        let ChangesItem::Batch { changes, next, .. } = &*item else { panic!("{item:?}") };
        self.keys.extend(changes.iter().map(|change| change.key.to_vec()));
        self.next = next.sequence;
        rig.input(Input::SubscriptionReady { subscription });
        true
    }
}

#[test]
fn idle_consumers_share_one_read_and_hear_of_progress_once_a_second() {
    let mut rig = Rig::new(1, Limits::default());
    rig.publish();
    let mut consumers: Vec<_> = (0..10).map(|id| Consumer::new(&mut rig, id, "none")).collect();
    rig.ask(put("a", "value"));
    rig.hold = true;
    let end = rig.publish();
    assert!(matches!(rig.held[..], [(_, StorageRequest::Changes { .. })]));
    rig.hold = false;
    rig.run();
    for consumer in &mut consumers {
        while consumer.take(&mut rig) {}
        assert!(consumer.next < end);
    }
    rig.pass(1000);
    assert!(consumers.iter_mut().all(|consumer| consumer.take(&mut rig) && consumer.next == end));
}

proptest! {
    #[test]
    fn each_consumer_gets_its_changes_once_however_slow_it_is(
        steps in prop::collection::vec((0..10, 0..4_usize), 0..60),
    ) {
        let mut rig = Rig::new(1, Limits::default());
        let (mut consumers, mut written) = (Vec::<Consumer>::new(), Vec::new());
        for (step, which) in steps {
            let prefix = ["", "a", "ab", "b"][which];
            match step {
                0 => consumers.push(Consumer::new(&mut rig, consumers.len(), prefix)),
                1..4 => {
                    let key = format!("{prefix}{}", written.len());
                    rig.hold = false;
                    rig.ask(put(&key, "value"));
                    written.push(key.into_bytes());
                }
                4 | 5 => _ = rig.publish(),
                6 => rig.pass(600),
                7 => rig.hold = true,
                _ => _ = consumers.get_mut(which).map(|consumer| consumer.take(&mut rig)),
            }
        }
        rig.hold = false;
        let end = rig.publish();
        rig.pass(1000);
        for mut consumer in consumers {
            while consumer.take(&mut rig) {}
            let mut wanted = written.clone();
            wanted.retain(|key| key.starts_with(consumer.prefix.as_bytes()));
            prop_assert_eq!(consumer.keys, wanted);
            prop_assert!(written.is_empty() || consumer.next == end);
        }
    }
}
