//! [`MemoryPlan`]: the budget of each use of memory. `docs/sizing.md` lists them for operators.
//!
//! Invariants:
//!
//! - A budget that the operator has set keeps its value.
//! - From [`AMPLE_BYTES`] on, every other budget has its full size. Below, it shrinks in proportion,
//!   but the largest value that the node accepts still gets through.

use starling_core::limits::LOG_READS_MAX;

use crate::config::Config;
use crate::io::process;

const MIB: usize = 1 << 20;
/// With this much memory, every budget has its full size.
const AMPLE_BYTES: u64 = 4 << 30;
/// The same for memtables and consumer groups, which are in use all the time, and not only under load.
const AMPLE_FOR_STATE_BYTES: u64 = 2 << 30;
/// The same for the block cache, without which every read goes to a file.
const AMPLE_FOR_CACHE_BYTES: u64 = 512 << 20;
/// Most memory that is kept free for the work that is under way when memory gets short.
const HEADROOM_BYTES_MAX: u64 = 1 << 30;

/// See the module documentation. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    /// The bound of the whole process; `None` if it is neither set nor known.
    pub(crate) total_bytes: Option<u64>,
    /// While the process takes this much, large values are paced and slow clients are dropped.
    pub(crate) short_from_bytes: u64,
    /// While it takes this much, new connections are refused too.
    pub(crate) full_from_bytes: u64,
    /// One memtable, of up to four.
    pub(crate) memtable_bytes: u64,
    pub(crate) cache_bytes: u64,
    /// The filters of request ids.
    pub(crate) request_filter_bytes: u64,
    /// Events that wait for a cut in memory, and not on disk.
    pub(crate) pending_events: usize,
    /// Writes in flight.
    pub(crate) write_bytes: usize,
    /// Each pool of large values whose users wait for room: requests and changes over QUIC, changes
    /// over HTTP, Kafka's batches, and the changes that indexes read.
    pub(crate) pool_bytes: usize,
    /// HTTP's bodies and answers, which are refused if they find no room.
    pub(crate) http_bytes: usize,
    /// Large messages from other nodes.
    pub(crate) peer_frames_bytes: usize,
    pub(crate) peer_queue_bytes: usize,
    pub(crate) client_queue_bytes: usize,
    /// How many lagging consumers may get large answers at once, counted separately for Kafka's
    /// protocol and HTTP.
    pub(crate) busy_consumers: u32,
    pub(crate) subscriptions: usize,
    /// Reads of logs at the same time, each of which may return a value of the largest size.
    pub(crate) log_reads: usize,
    /// The members and offsets of consumer groups.
    pub(crate) group_bytes: usize,
    pub(crate) quic_connections: usize,
    pub(crate) kafka_connections: usize,
    pub(crate) http_connections: usize,
    /// How many HTTP connections may use HTTP/2 by default. Each can take the memory of 32 others.
    pub(crate) http2_connections: usize,
}

impl MemoryPlan {
    /// The plan of a node with these settings on this machine.
    pub(crate) fn of(config: &Config) -> Self {
        Self::on_machine(config, process::given_bytes())
    }

    /// The plan on a machine or in a container with `given_bytes` of memory.
    pub(crate) fn on_machine(config: &Config, given_bytes: Option<u64>) -> Self {
        let Config { node, storage, limits, kafka, http, .. } = config;
        let share = given_bytes.map(|bytes| bytes / node.nodes_on_machine as u64);
        let total_bytes = node.memory_bytes.or(share);
        let total = total_bytes.unwrap_or(AMPLE_BYTES).max(Config::MEMORY_BYTES_MIN);
        let part = |full: u64, ample: u64| full * total.min(ample) / ample;
        let scaled = |full: usize| usize::try_from(part(full as u64, AMPLE_BYTES)).unwrap_or(full);
        let unless_set = |setting: &str, value: usize| {
            if config.is_set(setting) { value } else { scaled(value) }
        };
        // One slow sender of a largest value must not keep out all others. An HTTP batch has 16 MiB.
        let two_values = 2 * (limits.payload_size_max.max(16 * MIB) + MIB);
        let for_two_values = |full: usize| scaled(full).max(two_values).min(full);

        let mut memtable_bytes = storage.memtable_bytes;
        if !config.is_set("storage.memtable_bytes") {
            memtable_bytes = part(memtable_bytes, AMPLE_FOR_STATE_BYTES);
        }
        let mut cache_bytes = storage.cache_bytes_of(total_bytes.unwrap_or(0));
        if !config.is_set("storage.cache_bytes") && cache_bytes == storage.cache_bytes {
            cache_bytes = part(cache_bytes, AMPLE_FOR_CACHE_BYTES);
        }
        let mut peer_queue_bytes = limits.peer_queue_bytes;
        if !config.is_set("limits.peer_queue_bytes") {
            peer_queue_bytes = for_two_values(peer_queue_bytes);
        }
        // What the operator has given to storage fills up for good, and must not shut clients out.
        let storage_bytes = storage_bytes(memtable_bytes, cache_bytes);
        let headroom = (total / 4).min(HEADROOM_BYTES_MAX);
        let short_from_bytes =
            total_bytes.map_or(u64::MAX, |_| (total - headroom).max(storage_bytes + headroom));
        Self {
            total_bytes,
            short_from_bytes,
            full_from_bytes: short_from_bytes.saturating_add(headroom / 2),
            memtable_bytes,
            cache_bytes,
            request_filter_bytes: scaled(64 * MIB) as u64,
            pending_events: scaled(1 << 20),
            write_bytes: scaled(256 * MIB),
            pool_bytes: scaled(128 * MIB),
            http_bytes: for_two_values(128 * MIB),
            peer_frames_bytes: for_two_values(128 * MIB),
            peer_queue_bytes,
            client_queue_bytes: unless_set("limits.client_queue_bytes", limits.client_queue_bytes),
            busy_consumers: u32::try_from(scaled(32)).expect("it is small"),
            subscriptions: unless_set("limits.subscriptions_max", limits.subscriptions_max),
            // A read's size is unknown until it returns, so a small node gets half of its proportion.
            log_reads: if total >= AMPLE_BYTES { LOG_READS_MAX } else { scaled(LOG_READS_MAX / 2) },
            group_bytes: usize::try_from(part(64 << 20, AMPLE_FOR_STATE_BYTES))
                .expect("it is small"),
            quic_connections: unless_set("limits.connections_max", limits.connections_max),
            kafka_connections: unless_set("kafka.connections_max", kafka.connections_max),
            http_connections: unless_set("http.connections_max", http.connections_max),
            http2_connections: scaled(512),
        }
    }

    /// Whether the node has so little memory that its budgets are reduced.
    pub(crate) fn is_small(&self) -> bool {
        self.total_bytes.is_some_and(|total| total < AMPLE_BYTES)
    }

    /// Whether memtables and caches, as the operator has set them, leave too little for the rest.
    pub(crate) fn is_overbooked(&self) -> bool {
        let storage_bytes = storage_bytes(self.memtable_bytes, self.cache_bytes);
        self.total_bytes.is_some_and(|total| storage_bytes > total - total / 8)
    }
}

/// The most that memtables, the block cache and the cache of the change log take.
fn storage_bytes(memtable_bytes: u64, cache_bytes: u64) -> u64 {
    4 * memtable_bytes + cache_bytes + (cache_bytes / 4).min(32 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(given_mib: u64, flags: &[(&str, &str)]) -> MemoryPlan {
        let flags: Vec<_> =
            flags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        MemoryPlan::on_machine(&Config::load(None, [], &flags).unwrap(), Some(given_mib << 20))
    }

    #[test]
    fn a_large_or_unknown_machine_has_the_full_budgets() {
        let full = MemoryPlan {
            total_bytes: None,
            short_from_bytes: u64::MAX,
            full_from_bytes: u64::MAX,
            memtable_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            request_filter_bytes: 64 << 20,
            pending_events: 1 << 20,
            write_bytes: 256 << 20,
            pool_bytes: 128 << 20,
            http_bytes: 128 << 20,
            peer_frames_bytes: 128 << 20,
            peer_queue_bytes: 64 << 20,
            client_queue_bytes: 4 << 20,
            busy_consumers: 32,
            subscriptions: 1000,
            log_reads: 64,
            group_bytes: 64 << 20,
            quic_connections: 10_000,
            kafka_connections: 10_000,
            http_connections: 10_000,
            http2_connections: 512,
        };
        assert_eq!(MemoryPlan::on_machine(&Config::default(), None), full);
        for mib in [4 << 10, 1 << 20] {
            let total = mib << 20;
            let (short_from_bytes, cache_bytes) = (total - (1 << 30), total / 100 * 5);
            let (total_bytes, full_from_bytes) = (Some(total), total - (1 << 29));
            assert_eq!(
                plan(mib, &[]),
                MemoryPlan { total_bytes, short_from_bytes, full_from_bytes, cache_bytes, ..full }
            );
        }
    }

    #[test]
    fn the_setting_the_container_and_a_share_of_the_machine_give_the_same_small_budgets() {
        let small = plan(512, &[]);
        assert_eq!(plan(1 << 16, &[("node.memory_bytes", "512MiB")]), small);
        assert_eq!(plan(2048, &[("node.nodes_on_machine", "4")]), small);
        assert_eq!((small.memtable_bytes, small.cache_bytes), (16 << 20, 64 << 20));
        assert_eq!((small.pool_bytes, small.http_connections), (16 << 20, 1250));
        assert_eq!((small.short_from_bytes, small.full_from_bytes), (384 << 20, 448 << 20));
        assert!(!small.is_overbooked());
    }

    #[test]
    fn the_smallest_plan_has_room_for_the_largest_value() {
        let tiny = plan(1, &[("limits.payload_size_max", "60MiB")]);
        assert!(tiny.http_bytes > 120 << 20 && tiny.busy_consumers > 0);
    }

    #[test]
    fn a_budget_that_is_set_keeps_its_value_even_if_that_is_the_default() {
        let set = [
            ("storage.memtable_bytes", "64MiB"),
            ("storage.cache_bytes", "1GiB"),
            ("limits.peer_queue_bytes", "1MiB"),
            ("limits.client_queue_bytes", "4MiB"),
            ("limits.subscriptions_max", "1000"),
            ("limits.connections_max", "7"),
            ("kafka.connections_max", "10000"),
            ("http.connections_max", "20000"),
        ];
        let kept = MemoryPlan {
            short_from_bytes: (256 + 1024 + 32 + 128) << 20,
            full_from_bytes: (256 + 1024 + 32 + 192) << 20,
            memtable_bytes: 64 << 20,
            cache_bytes: 1 << 30,
            peer_queue_bytes: 1 << 20,
            client_queue_bytes: 4 << 20,
            subscriptions: 1000,
            quic_connections: 7,
            kafka_connections: 10_000,
            http_connections: 20_000,
            ..plan(512, &[])
        };
        assert_eq!(plan(512, &set), kept);
        assert!(kept.is_overbooked());
    }

    #[test]
    fn a_budget_that_a_program_has_changed_keeps_its_value() {
        let mut config = Config::default();
        config.storage.memtable_bytes = 1 << 20;
        assert_eq!(MemoryPlan::on_machine(&config, Some(512 << 20)).memtable_bytes, 1 << 20);
    }
}
