//! [`Merge`]: puts the events of several partitions in stamp order.
//!
//! Invariants:
//!
//! - Each partition keeps the order of its log.
//! - An event leaves once every other partition has a later one, a watermark past it, or has ended.
//! - Partitions that hold more than their share of the memory are paused, never one that others
//!   wait for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_client_core::plan::News;
use starling_clock::Stamp;
use starling_wire::{LogBatch, LogEvent};

/// Bytes of events that may wait, besides one batch for each partition.
const HELD_MAX: usize = 64 << 20;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Merge {
    queues: BTreeMap<u32, Queue>,
    paused: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Gaps, and batches of at most one event.
    news: VecDeque<News>,
    bytes: usize,
    /// The watermark after all of them.
    up_to: Stamp,
}

fn event(news: &News) -> Option<&LogEvent> {
    if let News::Batch(batch) = news { batch.events.first() } else { None }
}

fn size(news: &News) -> usize {
    let data =
        |it: &LogEvent| it.key.len() + it.version.attributes.len() + it.version.payload.len();
    size_of::<(News, LogEvent)>() + event(news).map_or(0, data)
}

impl Merge {
    pub(super) fn new(partitions: &[u32]) -> Self {
        let queues = partitions.iter().map(|&partition| (partition, Queue::default())).collect();
        Self { queues, paused: BTreeSet::new() }
    }

    pub(super) fn push(&mut self, mut news: News) {
        let (News::Batch(LogBatch { partition, .. }) | News::Gap { partition, .. }) = news;
        let queue = self.queues.get_mut(&partition).expect("the plan has it");
        let mut push = |news| {
            queue.bytes += size(&news);
            queue.news.push_back(news);
        };
        if let News::Batch(batch) = &mut news {
            queue.up_to = queue.up_to.max(batch.up_to.0);
            for event in std::mem::take(&mut batch.events.0) {
                let (next, events) = (event.offset + 1, vec![event].into());
                push(News::Batch(LogBatch { events, next, up_to: Stamp::ZERO.into(), ..*batch }));
            }
        }
        push(news);
    }

    /// What comes next; `None` if a partition that has not ended may still bring something earlier.
    pub(super) fn pop(&mut self, has_ended: impl Fn(u32) -> bool) -> Option<News> {
        let open =
            self.queues.iter_mut().filter(|(at, it)| !(it.news.is_empty() && has_ended(**at)));
        let (_, first) = open.min_by_key(|(_, queue)| match queue.news.front() {
            Some(news) => (event(news).map_or(Stamp::ZERO, |it| it.version.stamp.0), false),
            None => (queue.up_to, true),
        })?;
        let news = first.news.pop_front()?;
        first.bytes -= size(&news);
        Some(news)
    }

    /// The partitions to pause from now on, if that has changed. A change costs new streams, so it
    /// includes those that would soon follow.
    pub(super) fn poll_paused(&mut self) -> Option<&BTreeSet<u32>> {
        let share = HELD_MAX / self.queues.len();
        self.queues.iter().find(|(partition, queue)| {
            if self.paused.contains(partition) { queue.bytes == 0 } else { share < queue.bytes }
        })?;
        let full = self.queues.iter().filter(|(_, queue)| share / 2 < queue.bytes);
        self.paused = full.map(|(partition, _)| *partition).collect();
        Some(&self.paused)
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};
    use starling_event::Marks;
    use starling_wire::{Action, RequestId, Version, WireAttributes};

    use super::*;

    /// Events whose offsets are their times.
    fn batch(partition: u32, times: &[u64], up_to: u64, size: usize) -> News {
        let stamp = |ms| Stamp::new(HybridTime::new(ms, 0), NodeId(1)).into();
        let events = times.iter().map(|&offset| LogEvent {
            offset,
            key: b"key".to_vec().into(),
            version: Version {
                stamp: stamp(offset),
                request: RequestId::default(),
                action: Action::Put,
                attributes: WireAttributes::default(),
                payload: vec![0; size].into(),
            },
            marks: Marks::NONE.into(),
        });
        let (events, next) = (events.collect(), up_to + 1);
        News::Batch(LogBatch { partition, events, next, end: next, up_to: stamp(up_to) })
    }

    fn drain(merge: &mut Merge, ended: bool) -> Vec<u64> {
        let news = std::iter::from_fn(|| merge.pop(|_| ended));
        news.filter_map(|news| Some(event(&news)?.offset)).collect()
    }

    #[test]
    fn events_wait_for_the_watermarks_of_other_partitions() {
        let mut merge = Merge::new(&[0, 1]);
        merge.push(batch(0, &[1, 4, 6, 9], 9, 0));
        assert!(drain(&mut merge, false).is_empty());
        merge.push(batch(1, &[2, 3], 5, 0));
        assert_eq!(drain(&mut merge, false), [1, 2, 3, 4]);
        merge.push(batch(1, &[], 6, 0));
        assert_eq!(drain(&mut merge, false), [6]);
        assert_eq!(drain(&mut merge, true), [9]);
    }

    #[test]
    fn a_partition_that_is_far_ahead_is_paused_until_it_is_needed() {
        let mut merge = Merge::new(&[0, 1]);
        merge.push(batch(0, &[5], 5, HELD_MAX / 2));
        assert_eq!(merge.poll_paused(), Some(&[0].into()));
        assert_eq!(merge.poll_paused(), None);
        merge.push(batch(1, &[], 7, 0));
        assert_eq!(drain(&mut merge, false), [5]);
        assert_eq!(merge.poll_paused(), Some(&[].into()));
    }
}
