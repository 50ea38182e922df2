//! Transactions that append to lists and read them, as in Elle (Kingsbury and Alvaro, VLDB 2020).
//!
//! A list is the JSON object of a key. The transaction with the index 7 appends itself with an update
//! that sets the member `w7`, and adds 1 to the member `n`. So each value tells the order of all
//! appends to its key, and whether one of them has happened twice.

use starling_clock::Stamp;

/// All transactions of a run.
#[derive(Clone, Debug, Default)]
pub struct Lists {
    /// The keyspaces of the lists.
    pub keyspaces: Vec<&'static str>,
    /// The transactions. An element of a list is an index of these.
    pub transactions: Vec<ListTransaction>,
    /// Gets at QUORUM. They are no transactions, and may see a part of one.
    pub gets: Vec<ListGet>,
    /// Reads of past times at QUORUM, each with the stamp that it has named.
    pub past_reads: Vec<(Stamp, ListGet)>,
    /// The refusals of steps that need their list to have a length.
    pub refusals: Vec<ListRefusal>,
    /// The index of the transaction that has read all lists once the cluster had healed.
    pub last: Option<usize>,
}

/// A transaction with all its attempts. A single update counts as a transaction of one step.
#[derive(Clone, Debug, Default)]
pub struct ListTransaction {
    /// Each is about another list.
    pub steps: Vec<ListStep>,
    /// When its first attempt was sent, in microseconds.
    pub from_us: u64,
    /// When an attempt was first answered as done.
    pub done_us: Option<u64>,
    /// When its client was told that it has not happened, and never will.
    pub failed_us: Option<u64>,
}

/// What a transaction does to one list.
#[derive(Clone, Debug, Default)]
pub struct ListStep {
    /// The number of the list.
    pub list: usize,
    /// The step appends its transaction. Otherwise it only reads.
    pub appends: bool,
    /// The list after the step, by each answer that has told it.
    pub seen: Vec<ListValue>,
}

/// A get of one list.
#[derive(Clone, Debug)]
pub struct ListGet {
    /// The number of the list.
    pub list: usize,
    /// When it was sent, in microseconds.
    pub from_us: u64,
    /// What it has returned.
    pub value: ListValue,
}

/// A call that was refused because a list was too short.
#[derive(Clone, Debug)]
pub struct ListRefusal {
    /// The index of its transaction.
    pub transaction: usize,
    /// The number of the list.
    pub list: usize,
    /// The length that the list must have had.
    pub length_min: usize,
    /// When the call was sent, in microseconds.
    pub from_us: u64,
}

/// The value of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListValue {
    /// The transactions that have appended to it, in order.
    pub elements: Vec<usize>,
    /// How many appends it has had.
    pub count: usize,
}

impl ListValue {
    /// The member that counts the appends.
    pub const COUNT: &str = "n";

    /// The merge patch with which this transaction appends itself.
    pub fn patch(transaction: usize) -> String {
        format!(r#"{{"w{transaction}":0}}"#)
    }

    /// Reads a stored value. That of a key without a value is empty.
    ///
    /// # Panics
    /// If no appends have made the value.
    pub fn parse(payload: &[u8]) -> Self {
        let text = String::from_utf8_lossy(payload);
        let number = |digits: &str| digits.parse().unwrap_or_else(|_| panic!("no list: {text}"));
        let mut value = Self::default();
        for member in text.split(['{', ',', '}']).filter(|it| !it.is_empty()) {
            let (name, digits) =
                member.split_once(':').unwrap_or_else(|| panic!("no list: {text}"));
            match name.trim_matches('"') {
                Self::COUNT => value.count = number(digits),
                name => value.elements.push(number(name.trim_start_matches('w'))),
            }
        }
        value
    }
}
