//! Orders the events of a batch by key before they enter a memtable. Each insert then searches
//! memory that the insert before it has just brought into the processor's cache.

use starling_event::Event;

/// Fewer events than this lie too far apart in a memtable to share any of its memory.
const SORT_FROM: usize = 64;

/// Orders events by the first 16 bytes in which their keys can differ. Events of one key keep their
/// order.
pub(super) fn roughly(events: &[Event]) -> Vec<&Event> {
    if events.len() < SORT_FROM {
        return events.iter().collect();
    }
    let first = &events[0].key;
    let shared = events.iter().fold(first.len(), |shared, event| {
        first[..shared].iter().zip(&event.key[..]).take_while(|(left, right)| left == right).count()
    });
    let window = |event: &Event| {
        let (rest, mut bytes) = (&event.key[shared..], [0; 16]);
        let size = rest.len().min(bytes.len());
        bytes[..size].copy_from_slice(&rest[..size]);
        u128::from_be_bytes(bytes)
    };
    let mut order: Vec<(u128, usize)> = events.iter().map(window).zip(0..).collect();
    order.sort_unstable();
    order.into_iter().map(|(_, index)| &events[index]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::tests::put;

    #[test]
    fn events_are_sorted_past_a_long_common_prefix_and_versions_keep_their_order() {
        let key =
            |number: u64| format!("{}{}", "tenant/".repeat(5), "7".repeat((number % 9) as usize));
        let events: Vec<Event> = (1..200).map(|ms| put(&key(ms * 5), ms)).collect();
        let mut expected: Vec<&Event> = events.iter().collect();
        expected.sort_by_key(|event| &event.key);
        assert_eq!(roughly(&events), expected);
    }
}
