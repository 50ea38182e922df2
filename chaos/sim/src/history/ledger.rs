//! Appends of several keys, and the reads that must not show a part of one.

use std::ops::Range;

use bytes::Bytes;
use starling_storage::RequestId;
use starling_wire::Expectation;

use super::{Attempt, Seen};

/// A keyspace with a key separator. Its keys are accounts, and its partition keys are banks.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The name of the keyspace.
    pub keyspace: String,
    /// All its writes, in the order in which they began.
    pub transfers: Vec<Transfer>,
    /// Answered scans and ranges.
    pub statements: Vec<Statement>,
}

/// An append to several accounts of a bank, which keeps the sum of their balances.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// Its request id.
    pub request: RequestId,
    /// Its events, in order.
    pub postings: Vec<Posting>,
    /// Every time that it was sent.
    pub attempts: Vec<Attempt>,
}

/// What a [`Transfer`] does to one account.
#[derive(Clone, Debug)]
pub struct Posting {
    /// The account.
    pub key: Bytes,
    /// The version that the new balance follows from.
    pub expected: Expectation,
    /// The new balance, in decimal. `None` deletes the account, which then counts as 0.
    pub balance: Option<Bytes>,
}

/// What a scan or a range has shown. It has all accounts of a bank, or none.
#[derive(Clone, Debug)]
pub struct Statement {
    /// The request, for people.
    pub asked: String,
    /// From the request to the answer.
    pub during_us: Range<u64>,
    /// Whether it was read at QUORUM; otherwise at ONE.
    pub is_quorum: bool,
    /// Accounts and their newest versions.
    pub rows: Vec<(Bytes, Seen)>,
}
