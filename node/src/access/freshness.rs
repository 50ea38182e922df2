//! [`Freshness`]: when each partition of the users' keyspace was last read.

use starling_core::Instant;
use starling_event::Partitioning;
use starling_wire::UsersStatus;

/// Users that could not be read for this long are stale, in milliseconds: three attempts have failed.
const STALE_MS: u64 = 10_000;

/// When the users were last read.
#[derive(Clone, Debug)]
pub(crate) struct Freshness {
    /// By partition; `None`: never. Their number is a power of two.
    read_at: Vec<Option<Instant>>,
}

impl Default for Freshness {
    fn default() -> Self {
        Self { read_at: vec![None] }
    }
}

impl Freshness {
    /// The keyspace has this many partitions; 1 if it does not exist.
    pub(crate) fn resize(&mut self, partitions: u32) {
        if self.read_at.len() != partitions as usize {
            // All users are known as well as the least known were.
            let oldest = self.read_at.iter().copied().min().flatten();
            self.read_at = vec![oldest; partitions as usize];
        }
    }

    /// The partition of a user.
    pub(crate) fn partition_of(&self, name: &[u8]) -> u32 {
        let count = self.partitions();
        Partitioning::new("", count, count).partition_of(name)
    }

    /// A partition has been read from start to end.
    pub(crate) fn note_read(&mut self, partition: u32, now: Instant) {
        self.read_at[partition as usize] = Some(now);
    }

    /// Whether the partition of this user was ever read.
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.read_at[self.partition_of(name.as_bytes()) as usize].is_some()
    }

    /// Whether every partition was read at some time.
    pub(crate) fn covers_all(&self) -> bool {
        self.read_at.iter().all(Option::is_some)
    }

    pub(crate) fn status(&self, now: Instant) -> UsersStatus {
        let mut status = UsersStatus { partitions: self.partitions(), ..UsersStatus::default() };
        for age_ms in self.read_at.iter().map(|at| at.map(|at| now.since_ms(at))) {
            match age_ms {
                None => status.unread += 1,
                Some(age_ms @ STALE_MS..) => {
                    status.stale += 1;
                    status.age_ms = status.age_ms.max(age_ms);
                }
                Some(_) => {}
            }
        }
        status
    }

    fn partitions(&self) -> u32 {
        u32::try_from(self.read_at.len()).expect("it was one")
    }
}

/// What is wrong with a node's knowledge of the users, for people; `None` if nothing is.
pub fn users_trouble(partitions: u32, unread: u32, stale: u32, age_ms: u64) -> Option<String> {
    let part = |count: u32| match count {
        _ if count == partitions => "the users".to_owned(),
        count => format!("the users in {count} of {partitions} partitions"),
    };
    let unread = (unread > 0).then(|| format!("has not read {} yet", part(unread)));
    let stale = (stale > 0).then(|| {
        let seconds = age_ms / 1000;
        format!(
            "has not been able to read {} for {seconds} s: their rights may be stale",
            part(stale)
        )
    });
    unread.into_iter().chain(stale).reduce(|one, other| format!("{one}, and {other}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_unread_then_fresh_then_stale() {
        let (mut freshness, start) = (Freshness::default(), Instant(0));
        freshness.resize(4);
        let ann = freshness.partition_of(b"ann");
        assert!(!freshness.covers("ann"));
        freshness.note_read(ann, start);
        assert!(freshness.covers("ann") && !freshness.covers_all());
        let status = UsersStatus { partitions: 4, unread: 3, stale: 0, age_ms: 0 };
        assert_eq!(freshness.status(start.plus_ms(STALE_MS - 1)), status);
        let status = UsersStatus { stale: 1, age_ms: 12_000, ..status };
        assert_eq!(freshness.status(start.plus_ms(12_000)), status);
        let text = users_trouble(4, 3, 1, 12_000).unwrap();
        assert!(
            text.contains("3 of 4 partitions yet") && text.contains("1 of 4 partitions for 12 s")
        );
        assert_eq!(users_trouble(4, 0, 0, 0), None);
    }
}
