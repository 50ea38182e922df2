//! [`JobReceipt`]: identifies one attempt at one job of one queue.

use std::fmt;
use std::str::FromStr;

use bincode::{BorrowDecode, Encode};

/// Identifies an attempt at a job, so that any process can report the job's result. Its text form
/// consists of digits, letters and hyphens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct JobReceipt {
    /// The partition of the job's event.
    pub partition: u32,
    /// The offset of the job's event.
    pub offset: u64,
    /// The number of the attempt, starting at 1.
    pub attempt: u32,
    /// Derived from the queue's id, so it changes when the queue is dropped and created again.
    #[doc(hidden)]
    pub queue: u32,
    /// A checksum of the other fields, the keyspace's id and the queue's name, mixed with the id of
    /// the lease. It catches mistakes, but does not protect against forgery.
    #[doc(hidden)]
    pub check: u32,
}

/// The text is not a [`JobReceipt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the receipt of a job, such as 3-1042-1-5f0c21d9a47e03b6")]
#[non_exhaustive]
pub struct ParseReceiptError;

impl JobReceipt {
    /// A receipt with these fields.
    #[doc(hidden)] // for nodes
    pub fn new(partition: u32, offset: u64, attempt: u32, queue: u32, check: u32) -> Self {
        Self { partition, offset, attempt, queue, check }
    }
}

impl fmt::Display for JobReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, offset, attempt, queue, check } = self;
        write!(f, "{partition}-{offset}-{attempt}-{queue:08x}{check:08x}")
    }
}

impl FromStr for JobReceipt {
    type Err = ParseReceiptError;

    fn from_str(text: &str) -> Result<Self, ParseReceiptError> {
        let mut fields = text.splitn(4, '-');
        let mut parse = || {
            let partition = fields.next()?.parse().ok()?;
            let offset = fields.next()?.parse().ok()?;
            let attempt = fields.next()?.parse().ok()?;
            let (queue, check) = fields.next()?.split_at_checked(8)?;
            let number = |digits| u32::from_str_radix(digits, 16).ok();
            let check = number(check).filter(|_| check.len() == 8)?;
            Some(Self { partition, offset, attempt, queue: number(queue)?, check })
        };
        parse().ok_or(ParseReceiptError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_read_as_it_is_written() {
        let receipt = JobReceipt::new(3, u64::MAX, 1, 7, u32::MAX);
        assert_eq!(receipt.to_string().parse(), Ok(receipt));
        for text in ["", "3-1-1", "3-1-1-00", "3-1-1-0000000700000007-", "3-1-1-0000000é0000000"] {
            assert_eq!(text.parse::<JobReceipt>(), Err(ParseReceiptError), "{text}");
        }
    }
}
