//! Asks the home replicas of partitions how many events lie between offsets of their logs.
//!
//! Invariant: a count is never too low. If no replica answers, or if the nodes run a release that
//! cannot count, each offset counts as an event.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use starling_clock::NodeId;
use starling_wire::{COUNTED_RANGES_MAX, List, LogRange, RangeCount, Request, Response};

use crate::client::Client;

/// How many home replicas of a partition are asked, one after the other.
const REPLICAS_ASKED_MAX: usize = 2;

impl Client {
    /// Counts the events in ranges of the logs of the keyspace with this name and id. Returns one
    /// count for each range, within about `timeout`.
    #[doc(hidden)] // for nodes and the command line
    pub async fn count_events(
        &self,
        (keyspace, id): (&str, u64),
        ranges: &[LogRange],
        timeout: Duration,
    ) -> Vec<RangeCount> {
        let mut counts: Vec<_> = ranges.iter().copied().map(RangeCount::unexamined).collect();
        let mut open: Vec<usize> = (0..ranges.len()).filter(|at| counts[*at].events > 0).collect();
        let mut failed = Vec::new();
        let timeout = timeout / u32::try_from(REPLICAS_ASKED_MAX).expect("it is small");
        for _ in 0..REPLICAS_ASKED_MAX {
            let mut by_node = BTreeMap::<NodeId, Vec<usize>>::new();
            for at in open.drain(..) {
                if let Some(node) = self.inner.best_home(keyspace, ranges[at].partition, &failed) {
                    by_node.entry(node).or_default().push(at);
                }
            }
            let parts = by_node.iter().flat_map(|(node, places)| {
                places.chunks(COUNTED_RANGES_MAX).map(|places| (*node, places))
            });
            let parts: Vec<(NodeId, &[usize])> = parts.collect();
            let mut asked = Vec::new();
            for &(node, places) in &parts {
                let ranges = places.iter().map(|at| ranges[*at]).collect();
                let request = Request::CountEvents { keyspace: keyspace.into(), id, ranges };
                asked.push(self.ask_for_counts(node, request, timeout));
            }
            for ((node, places), answer) in parts.into_iter().zip(join_all(asked).await) {
                if let Some(answer) = answer.filter(|it| it.len() == places.len()) {
                    places.iter().zip(answer.0).for_each(|(at, count)| counts[*at] = count);
                } else {
                    failed.push(node);
                    open.extend(places);
                }
            }
        }
        counts
    }

    async fn ask_for_counts(
        &self,
        node: NodeId,
        request: Request,
        timeout: Duration,
    ) -> Option<List<RangeCount>> {
        let take = |response: &mut Response| match response {
            Response::EventCounts(counts) => Some(std::mem::take(counts)),
            _ => None,
        };
        let asking = Box::pin(self.ask_if_known(node, &request, take));
        tokio::time::timeout(timeout, asking).await.ok()?.ok()?
    }
}
