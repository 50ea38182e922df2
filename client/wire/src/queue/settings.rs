//! The settings of a queue. They are sent and stored as a list, so that later releases can add
//! more.

use std::fmt;

use bincode::{BorrowDecode, Encode};

use super::{QUEUE_DELAY_MS_MAX, QUEUE_LEASE_MS_MIN};

/// The longest [`QueueSettings::retry_for_ms`].
const RETRY_FOR_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1000;

/// A single setting. The fields of [`QueueSettings`] explain what each one means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub enum QueueSetting {
    /// [`QueueSettings::from_latest`].
    FromLatest(bool),
    /// [`QueueSettings::is_unordered`].
    Unordered(bool),
    /// [`QueueSettings::lease_ms`].
    LeaseMs(u64),
    /// [`QueueSettings::attempts`].
    Attempts(u32),
    /// [`QueueSettings::backoff_ms`].
    BackoffMs(u64),
    /// [`QueueSettings::backoff_ms_max`].
    BackoffMsMax(u64),
    /// [`QueueSettings::unfinished_max`].
    UnfinishedMax(u32),
    /// [`QueueSettings::is_paused`].
    Paused(bool),
    /// [`QueueSettings::retry_for_ms`].
    RetryForMs(u64),
}

/// The settings of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueSettings {
    /// Whether the queue began at the end of the log, instead of with its oldest event. Cannot
    /// change.
    pub from_latest: bool,
    /// Whether several events of one key may be leased at the same time. Cannot change.
    pub is_unordered: bool,
    /// How long a worker has for a job, in milliseconds, unless it asks for more time.
    pub lease_ms: u64,
    /// After this many failed attempts, a job is given up and recorded as a dead letter.
    pub attempts: u32,
    /// The pause before a job is retried after its first failure, in milliseconds. It doubles with
    /// each further failure.
    pub backoff_ms: u64,
    /// The longest pause before a retry, in milliseconds.
    pub backoff_ms_max: u64,
    /// The maximum number of jobs in one partition that are leased, waiting for a retry, or waiting
    /// for an earlier event of their key.
    pub unfinished_max: u32,
    /// Whether the queue is paused, and hands out no jobs.
    pub is_paused: bool,
    /// A job that has used up its attempts is still retried until this many milliseconds after its
    /// first failure. Any value other than 0 needs data format 6.
    pub retry_for_ms: u64,
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            from_latest: false,
            is_unordered: false,
            lease_ms: 30_000,
            attempts: 5,
            backoff_ms: 1000,
            backoff_ms_max: 300_000,
            unfinished_max: 2000,
            is_paused: false,
            retry_for_ms: 0,
        }
    }
}

impl fmt::Display for QueueSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::FromLatest(true) => f.write_str("a start at the latest event"),
            Self::FromLatest(false) => f.write_str("a start at the earliest event"),
            Self::Unordered(true) => f.write_str("no order"),
            Self::Unordered(false) => f.write_str("an order for each key"),
            Self::LeaseMs(ms) => write!(f, "a lease of {ms} ms"),
            Self::Attempts(count) => write!(f, "{count} attempts"),
            Self::BackoffMs(ms) => write!(f, "a backoff of {ms} ms"),
            Self::BackoffMsMax(ms) => write!(f, "a backoff of at most {ms} ms"),
            Self::UnfinishedMax(count) => write!(f, "at most {count} unfinished jobs"),
            Self::Paused(true) => f.write_str("its jobs paused"),
            Self::Paused(false) => f.write_str("its jobs running"),
            Self::RetryForMs(ms) => write!(f, "retries for {ms} ms"),
        }
    }
}

#[doc(hidden)] // for nodes and the library
impl QueueSetting {
    /// Checks that the value is within the allowed range. The error describes the rule that it
    /// breaks.
    pub fn check(self) -> Result<(), &'static str> {
        let (holds, rule) = match self {
            Self::LeaseMs(ms) => (
                (QUEUE_LEASE_MS_MIN..=QUEUE_DELAY_MS_MAX).contains(&ms),
                "a lease is from 100 ms to 7 days",
            ),
            Self::Attempts(count) => {
                ((1..=1_000_000).contains(&count), "a job has 1 to 1,000,000 attempts")
            }
            Self::BackoffMs(ms) | Self::BackoffMsMax(ms) => {
                (ms <= QUEUE_DELAY_MS_MAX, "the backoff is at most 7 days")
            }
            Self::UnfinishedMax(count) => {
                ((1..=10_000).contains(&count), "a partition has 1 to 10,000 unfinished jobs")
            }
            Self::RetryForMs(ms) => (ms <= RETRY_FOR_MS_MAX, "a job is retried for at most a year"),
            Self::FromLatest(_) | Self::Unordered(_) | Self::Paused(_) => return Ok(()),
        };
        if holds { Ok(()) } else { Err(rule) }
    }

    /// The oldest protocol version that supports this setting.
    pub fn protocol(self) -> u16 {
        if matches!(self, Self::RetryForMs(_)) { 5 } else { 4 }
    }
}

#[doc(hidden)] // for nodes and the library
impl QueueSettings {
    /// Returns these settings with `changes` applied.
    #[must_use]
    pub fn with(mut self, changes: &[QueueSetting]) -> Self {
        for change in changes {
            match *change {
                QueueSetting::FromLatest(is_set) => self.from_latest = is_set,
                QueueSetting::Unordered(is_set) => self.is_unordered = is_set,
                QueueSetting::LeaseMs(ms) => self.lease_ms = ms,
                QueueSetting::Attempts(count) => self.attempts = count,
                QueueSetting::BackoffMs(ms) => self.backoff_ms = ms,
                QueueSetting::BackoffMsMax(ms) => self.backoff_ms_max = ms,
                QueueSetting::UnfinishedMax(count) => self.unfinished_max = count,
                QueueSetting::Paused(is_set) => self.is_paused = is_set,
                QueueSetting::RetryForMs(ms) => self.retry_for_ms = ms,
            }
        }
        self
    }

    /// The settings as they are sent and stored. `RetryForMs` is left out while it is 0, because
    /// release 0.5 does not know that setting.
    pub fn to_list(&self) -> Vec<QueueSetting> {
        let mut all = self.all().to_vec();
        all.retain(|setting| *setting != QueueSetting::RetryForMs(0));
        all
    }

    /// All settings, always in the same order.
    pub fn all(&self) -> [QueueSetting; 9] {
        [
            QueueSetting::FromLatest(self.from_latest),
            QueueSetting::Unordered(self.is_unordered),
            QueueSetting::LeaseMs(self.lease_ms),
            QueueSetting::Attempts(self.attempts),
            QueueSetting::BackoffMs(self.backoff_ms),
            QueueSetting::BackoffMsMax(self.backoff_ms_max),
            QueueSetting::UnfinishedMax(self.unfinished_max),
            QueueSetting::Paused(self.is_paused),
            QueueSetting::RetryForMs(self.retry_for_ms),
        ]
    }

    /// The pause before the retry after attempt number `attempt` has failed, in milliseconds and
    /// without jitter.
    pub fn pause_ms(&self, attempt: u32) -> u64 {
        let factor = 1_u64 << attempt.saturating_sub(1).min(32);
        self.backoff_ms.saturating_mul(factor).min(self.backoff_ms_max.max(self.backoff_ms))
    }

    /// [`Self::pause_ms`], changed randomly by up to a quarter, so that jobs which failed together
    /// are not retried together. The result stays between the shortest and the longest pause.
    pub fn jittered_pause_ms(&self, attempt: u32, random: u64) -> u64 {
        let pause_ms = self.pause_ms(attempt);
        let longest_ms = (pause_ms + pause_ms / 4).min(self.backoff_ms_max.max(self.backoff_ms));
        let shortest_ms = (longest_ms - pause_ms / 4).max(self.backoff_ms);
        shortest_ms + random % (longest_ms - shortest_ms + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_spreads_every_pause_within_the_bounds_of_the_backoff() {
        let changes = [QueueSetting::BackoffMs(100), QueueSetting::BackoffMsMax(800)];
        let settings = QueueSettings::default().with(&changes);
        let spread = |attempt| {
            let pauses = (0..1000).map(|random| settings.jittered_pause_ms(attempt, random));
            (pauses.clone().min().unwrap(), pauses.max().unwrap())
        };
        assert_eq!([1, 3, 4, 40].map(spread), [(100, 125), (400, 500), (600, 800), (600, 800)]);
        let at_once = settings.with(&[QueueSetting::BackoffMs(0)]);
        assert_eq!(at_once.jittered_pause_ms(3, 77), 0);
    }
}
