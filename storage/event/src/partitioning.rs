//! [`Partitioning`]: maps a key to a partition of its keyspace, and that to a partition of the
//! ring.
//!
//! Invariants:
//!
//! - A key never changes its partition: a change here would move the data of every cluster, and
//!   keys away from where other programs' producers expect them.
//! - Keys are assigned as by Kafka's default partitioner, so that joins, compaction and tests of
//!   other clients agree with ours.
//! - A partition never changes its place. Those that a topic gains lie halfway between the others.
//! - The partitions of a keyspace are evenly spaced on the ring. The first one depends on the
//!   keyspace's name; otherwise all small keyspaces would be on the same nodes.

use xxhash_rust::xxh3::xxh3_64;

/// How a keyspace is partitioned. Both counts are powers of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partitioning {
    count: u32,
    /// Ring partition of the first one.
    first: u32,
    /// How many there were at first, and the distance between two of those, in ring partitions.
    initial: u32,
    step: u32,
    /// Keys are spread over this many.
    keyed: u32,
    /// Only what a key has before this byte counts.
    separator: Option<u8>,
}

impl Partitioning {
    /// Divides the keyspace `name` into `count` partitions, on a ring of `ring` partitions.
    ///
    /// # Panics
    /// If a count is not a power of two, or `count` exceeds `ring`; callers check their input.
    pub fn new(name: &str, count: u32, ring: u32) -> Self {
        assert!(count.is_power_of_two() && ring.is_power_of_two() && count <= ring);
        let step = ring / count;
        let first = xxh3_64(name.as_bytes()) % u64::from(step);
        Self::from_parts(u32::try_from(first).expect("below the step"), count, ring)
            .expect("they fit")
    }

    /// As [`Self::new`], with the first ring partition given. `None` if the numbers do not fit
    /// together.
    pub fn from_parts(first: u32, count: u32, ring: u32) -> Option<Self> {
        let step = ring.checked_div(count)?;
        let is_cut = count.is_power_of_two() && ring.is_power_of_two() && first < step;
        is_cut.then_some(Self { count, first, initial: count, step, keyed: count, separator: None })
    }

    /// The same, if only what a key has before this byte picks its partition.
    #[must_use]
    pub fn with_separator(self, separator: Option<u8>) -> Self {
        Self { separator, ..self }
    }

    /// That of a topic which began with `keyed` partitions, and has `count` now.
    ///
    /// # Panics
    /// If the numbers do not fit to each other, or to the ring.
    #[must_use]
    pub fn of_topic(name: &str, keyed: u32, count: u32, ring: u32) -> Self {
        assert!(0 < keyed && keyed <= count && count <= ring);
        let initial = Self::new(name, keyed.next_power_of_two(), ring);
        Self { count: count.next_power_of_two(), keyed, ..initial }
    }

    /// The *partition key* that all keys with this prefix have, with its separator; `None` if they
    /// may have different ones.
    #[must_use]
    pub fn shared(self, prefix: &[u8]) -> Option<&[u8]> {
        let separator = self.separator?;
        Some(&prefix[..=prefix.iter().position(|byte| *byte == separator)?])
    }

    /// What places a key: its bytes before any separator.
    #[must_use]
    pub fn partition_key(self, key: &[u8]) -> &[u8] {
        self.shared(key).map_or(key, |shared| &shared[..shared.len() - 1])
    }

    /// Number of partitions.
    pub fn count(self) -> u32 {
        self.count
    }

    /// Distance between two partitions, in ring partitions.
    pub fn step(self) -> u32 {
        self.step / (self.count / self.initial)
    }

    /// The partition of a key: the murmur2 hash of its bytes before any separator, modulo the count.
    /// A lock is in the partition of the key that it locks.
    pub fn partition_of(self, key: &[u8]) -> u32 {
        let key = crate::without_lock_prefix(key);
        (murmur2(self.partition_key(key)) & (u32::MAX >> 1)) % self.keyed
    }

    /// A key of this partition: `name` and four letters or digits.
    ///
    /// # Panics
    /// If the size of `name` is not a multiple of 4.
    pub fn key_in(self, partition: u32, name: &str) -> String {
        assert!(name.len().is_multiple_of(4));
        let before = mix_all(seed(name.len() + 4), name.as_bytes().as_chunks().0);
        // Any hash that ends with the partition will do, and each has its word.
        let hashes = (0..=u32::MAX / self.count).map(|high| high * self.count + partition);
        let words = hashes.map(|hash| word_between(before, hash).to_le_bytes());
        let mut readable = words.filter(|word| word.iter().all(u8::is_ascii_alphanumeric));
        let word = readable.next().expect("one in 300 is readable");
        format!("{name}{}", str::from_utf8(&word).expect("it is ASCII"))
    }

    /// The ring partition of a partition.
    ///
    /// # Panics
    /// If the keyspace has no such partition.
    pub fn ring_partition(self, partition: u32) -> u32 {
        assert!(partition < self.count, "no partition {partition}");
        if partition < self.initial {
            return self.first + partition * self.step;
        }
        let before = 1 << partition.ilog2();
        let half = self.step / (2 * before / self.initial);
        (self.first + (2 * (partition - before) + 1) * half) % (self.step * self.initial)
    }

    /// The ring partition of a key.
    pub fn ring_partition_of(self, key: &[u8]) -> u32 {
        self.ring_partition(self.partition_of(key))
    }

    /// The keyspace's partition at a ring partition; `None` if there is none.
    pub fn partition_at(self, ring_partition: u32) -> Option<u32> {
        let ring = self.step * self.initial;
        let distance =
            (ring_partition < ring).then(|| (ring + ring_partition - self.first) % ring)?;
        if distance.is_multiple_of(self.step) {
            return Some(distance / self.step);
        }
        let half = 1 << distance.trailing_zeros();
        Some(ring / (2 * half) + distance / (2 * half)).filter(|it| *it < self.count)
    }
}

/// The factor of `murmur2`, and what undoes it.
const M: u32 = 0x5bd1_e995;
const M_INVERSE: u32 = 0xe59b_19bd;

/// 32-bit `MurmurHash2` (Appleby 2008), with the seed of Kafka's clients.
fn murmur2(bytes: &[u8]) -> u32 {
    let (words, rest) = bytes.as_chunks::<4>();
    let mut hash = mix_all(seed(bytes.len()), words);
    if !rest.is_empty() {
        let mut last = [0; 4];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u32::from_le_bytes(last)).wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> 15
}

fn seed(size: usize) -> u32 {
    0x9747_b28c ^ u32::try_from(size).expect("keys are short")
}

fn mix_all(hash: u32, words: &[[u8; 4]]) -> u32 {
    words.iter().fold(hash, |hash, word| {
        let word = u32::from_le_bytes(*word).wrapping_mul(M);
        hash.wrapping_mul(M) ^ (word ^ word >> 24).wrapping_mul(M)
    })
}

/// The last word of a key that hashes to `hash`, if the words before it were mixed to `before`.
fn word_between(before: u32, hash: u32) -> u32 {
    let hash = (hash ^ hash >> 15 ^ hash >> 30).wrapping_mul(M_INVERSE);
    let hash = hash ^ hash >> 13 ^ hash >> 26;
    let word = (hash ^ before.wrapping_mul(M)).wrapping_mul(M_INVERSE);
    (word ^ word >> 24).wrapping_mul(M_INVERSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_grows_keeps_its_partitions_and_keys_in_place() {
        let small = Partitioning::of_topic("orders", 3, 3, 64);
        assert_eq!(
            (small.count(), small.ring_partition(3)),
            (4, Partitioning::new("orders", 4, 64).ring_partition(3))
        );
        for count in [5, 9, 33, 64] {
            let grown = Partitioning::of_topic("orders", 3, count, 64);
            assert!((0..4).all(|it| grown.ring_partition(it) == small.ring_partition(it)));
            assert!(
                (0..grown.count())
                    .all(|it| grown.partition_at(grown.ring_partition(it)) == Some(it))
            );
            assert_eq!(
                (0..=64).filter_map(|it| grown.partition_at(it)).count(),
                grown.count() as usize
            );
            assert!(
                (0..=u8::MAX).all(|key| grown.partition_of(&[key]) == small.partition_of(&[key]))
            );
        }
        assert_eq!((0..=u8::MAX).map(|key| small.partition_of(&[key])).max(), Some(2));
    }

    #[test]
    fn only_what_precedes_the_separator_picks_the_partition() {
        let whole = Partitioning::new("orders", 64, 64);
        let split = whole.with_separator(Some(b'#'));
        for key in ["order/7", "order/7#", "order/7#item#1"] {
            assert_eq!(split.partition_of(key.as_bytes()), whole.partition_of(b"order/7"));
        }
        assert_eq!(
            (split.shared(b"a#b#c"), split.shared(b"a"), whole.shared(b"a#")),
            (Some(&b"a#"[..]), None, None)
        );
    }

    /// The values of Apache Kafka's own test, `UtilsTest.testMurmur2`.
    #[test]
    fn keys_hash_as_in_kafka() {
        let hashes = [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ];
        for (key, hash) in hashes {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
    }

    #[test]
    fn a_key_is_found_in_every_partition() {
        for count in [1, 2, 1 << 10, 1 << 16] {
            let cut = Partitioning::new("orders", count, 1 << 16);
            for partition in [0, count / 3, count - 1] {
                let key = cut.key_in(partition, "name");
                assert_eq!(cut.partition_of(key.as_bytes()), partition, "{key}");
                assert!(key.starts_with("name") && key.len() == 8);
            }
        }
    }

    #[test]
    fn partitions_lie_at_equal_distances_and_are_found_again() {
        for (count, ring) in [(1, 1), (1, 1024), (16, 1024), (1024, 1024)] {
            let cut = Partitioning::new("orders", count, ring);
            let places: Vec<u32> = (0..cut.count()).map(|it| cut.ring_partition(it)).collect();
            assert!(places.iter().all(|place| *place < ring));
            assert!(places.windows(2).all(|pair| pair[1] - pair[0] == cut.step()));
            let found: Vec<u32> = (0..ring).filter_map(|place| cut.partition_at(place)).collect();
            assert!(found.into_iter().eq(0..cut.count()), "{count} of {ring}");
            assert_eq!(Partitioning::from_parts(cut.ring_partition(0), count, ring), Some(cut));
        }
    }

    #[test]
    fn what_is_no_cut_is_refused() {
        for (first, count, ring) in [(0, 0, 16), (0, 32, 16), (0, 3, 16), (0, 4, 12), (4, 4, 16)] {
            assert_eq!(Partitioning::from_parts(first, count, ring), None);
        }
    }

    #[test]
    fn small_keyspaces_lie_in_different_places() {
        let first = |name: &str| Partitioning::new(name, 16, 1024).ring_partition(0);
        let places: std::collections::BTreeSet<u32> =
            (0..20).map(|number| first(&format!("keyspace-{number}"))).collect();
        assert!(places.len() > 12, "{places:?}");
    }

    /// A change here would move the data of every cluster.
    #[test]
    fn the_place_of_a_key_never_changes() {
        let cut = Partitioning::new("default", 16, 1024);
        assert_eq!((cut.partition_of(b"us7000kufc"), cut.ring_partition(0)), (5, 26));
    }
}
