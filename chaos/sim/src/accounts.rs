//! The workload of appends with several keys: transfers between the accounts of a bank.
//!
//! Invariants:
//!
//! - The balances of a bank add up to 0. An account without a value counts as 0.
//! - A transfer expects the versions that it has computed its balances from. Amounts are random, so
//!   the sum is off in any read that shows a part of one.
//!
//! It knows nothing about nodes or time.

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use starling_wire::Expectation;

use crate::history::{Posting, Seen};

/// Stands between the name of a bank and that of an account.
pub const SEPARATOR: u8 = b'#';
/// Accounts of a bank. A page of this many rows has room for any bank.
pub const ACCOUNTS: u32 = 4;
const BANKS: u32 = 4;
const AMOUNT_MAX: i64 = 1 << 40;

/// Draws a bank: the prefix of its accounts.
pub fn draw_bank(random: &mut ChaCha8Rng) -> Bytes {
    format!("b{}{}", random.random_range(0..BANKS), char::from(SEPARATOR)).into()
}

/// The bank of an account.
pub fn bank_of(key: &Bytes) -> Bytes {
    key.slice(..key.iter().position(|byte| *byte == SEPARATOR).map_or(0, |at| at + 1))
}

/// The balance in a version of an account; `None` if it is no number.
pub fn balance(seen: &Seen) -> Option<i64> {
    std::str::from_utf8(&seen.payload).ok()?.parse().ok()
}

/// Draws a transfer between 2 or more accounts of a bank, of which a scan has shown these rows.
pub fn draw_transfer(random: &mut ChaCha8Rng, bank: &[u8], rows: &[(Bytes, Seen)]) -> Vec<Posting> {
    let (first, count) = (random.random_range(0..ACCOUNTS), random.random_range(2..=ACCOUNTS));
    let mut moved = 0;
    let posting = |at: u32| {
        let key = Bytes::from([bank, ((first + at) % ACCOUNTS).to_string().as_bytes()].concat());
        let seen = rows.iter().find(|(it, _)| *it == key).map(|(_, seen)| seen);
        let before = seen.and_then(balance).unwrap_or(0);
        let amount = match random.random_range(0..6) {
            _ if at + 1 == count => -moved,
            0 => -before,
            _ => random.random_range(-AMOUNT_MAX..AMOUNT_MAX),
        };
        moved += amount;
        Posting {
            key,
            expected: seen.map_or(Expectation::Absent, |it| Expectation::Version(it.stamp.into())),
            balance: (before + amount != 0).then(|| (before + amount).to_string().into()),
        }
    };
    (0..count).map(posting).collect()
}
