//! [`Erasing`]: what clients have written and erased, and where they have seen the values.

use std::collections::BTreeSet;

use starling_clock::NodeId;

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Erasing {
    /// Each has a value of its own.
    pub puts: Vec<KeyRequest>,
    /// The erasures.
    pub erasures: Vec<KeyRequest>,
    /// In order of time.
    pub looks: Vec<Look>,
    /// What the nodes last said, if a hurried purge did not end.
    pub unpurged: Option<String>,
    /// No node was cut off or frozen before this time.
    pub calm_until_us: u64,
    /// The name of the keyspace that is a topic, if other checkers judge it too.
    pub topic: Option<&'static str>,
}

/// A put or an erasure.
#[derive(Clone, Debug)]
pub struct KeyRequest {
    /// Its keyspace and its key.
    pub key: (&'static str, String),
    /// When it was sent.
    pub from_us: u64,
    /// When it was answered; `u64::MAX` if it never was.
    pub to_us: u64,
    /// Whether it has succeeded.
    pub is_acked: bool,
}

/// The values in some answers of a node, or on its disk.
#[derive(Clone, Debug, Default)]
pub struct Look {
    /// When it began.
    pub from_us: u64,
    /// The node.
    pub node: NodeId,
    /// What was read, such as "logs".
    pub place: &'static str,
    /// Whether that has to show every value that was not erased.
    pub is_whole: bool,
    /// If set, it has to show only the values of these keys.
    pub only_keys: Option<BTreeSet<(&'static str, String)>>,
    /// Whether a single replica has answered, which a fault may have kept from an erasure.
    pub may_be_stale: bool,
    /// The indexes of their puts.
    pub values: BTreeSet<usize>,
}
