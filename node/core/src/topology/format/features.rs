//! [`Features`]: which layouts and messages a data format has.
//!
//! This file is the only place that knows which format introduced a feature. Other code asks by
//! name, as in `kernel.features().has_expiry()`, and does not compare format numbers.
//!
//! Invariant: a feature keeps its format once it is released, and every later format has it too.

use super::{NEWEST, OLDEST, RING};

/// One of the `has_*` methods of [`Features`], for functions that take a feature as an argument.
pub type Feature = fn(Features) -> bool;

/// The features of one data format, usually the format that the cluster uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    format: u32,
}

impl Features {
    /// The features of `format`.
    pub const fn of(format: u32) -> Self {
        Self { format }
    }

    /// The oldest format that has `feature`.
    pub fn first_format_with(feature: Feature) -> u32 {
        let first = (OLDEST..=NEWEST).find(|&format| feature(Self::of(format)));
        first.expect("the newest format has every feature")
    }

    /// Imports can keep the stamps of their events.
    pub const fn has_imports(self) -> bool {
        3 <= self.format
    }

    /// Nodes tell each other about changes to their formats, outside the greeting.
    pub const fn has_format_messages(self) -> bool {
        3 <= self.format
    }

    /// A request can append several events, events can have annotations, and a node can ask how far
    /// a producer has come.
    pub const fn has_appends(self) -> bool {
        3 <= self.format
    }

    /// A consumer group can take back its commit of a partition.
    pub const fn has_offset_deletion(self) -> bool {
        3 <= self.format
    }

    /// Keyspaces can be restored, protected, and brought back after a drop.
    pub const fn has_keyspace_lifecycle(self) -> bool {
        3 <= self.format
    }

    /// There are topics, partition keys, ranges of keys, and logs whose records can be deleted.
    pub const fn has_key_layouts(self) -> bool {
        3 <= self.format
    }

    /// Values can expire.
    pub const fn has_expiry(self) -> bool {
        3 <= self.format
    }

    /// A proposer can offer a cut together with its event.
    pub const fn has_cut_offers(self) -> bool {
        3 <= self.format
    }

    /// The write-ahead log can share its segments with the change log and the tables.
    pub const fn has_shared_segments(self) -> bool {
        3 <= self.format
    }

    /// Nodes can join and leave the ring.
    pub const fn has_ring_changes(self) -> bool {
        RING <= self.format
    }

    /// A node can tell a peer that the id of an append was already used for a different append.
    pub const fn has_reused_id_outcome(self) -> bool {
        4 <= self.format
    }

    /// A log can be shorter than the default, and compaction can have a deadline.
    pub const fn has_short_retention(self) -> bool {
        4 <= self.format
    }

    /// A batch can have over 131,072 records.
    pub const fn has_long_batches(self) -> bool {
        4 <= self.format
    }

    /// A cluster can have over 1,024 keyspaces.
    pub const fn has_many_keyspaces(self) -> bool {
        4 <= self.format
    }

    /// A restored topic keeps the generated keys of its records.
    pub const fn has_restored_record_keys(self) -> bool {
        4 <= self.format
    }

    /// One query to a replica can cover several partitions.
    pub const fn has_reads_across_partitions(self) -> bool {
        4 <= self.format
    }

    /// Updates can patch JSON values, and appends can check keys.
    pub const fn has_updates(self) -> bool {
        4 <= self.format
    }

    /// All nodes keep secondary indexes up to date.
    pub const fn has_indexes(self) -> bool {
        4 <= self.format
    }

    /// Values can be erased.
    pub const fn has_erasures(self) -> bool {
        4 <= self.format
    }

    /// A replica can tell a peer that a request has made an event which retention has dropped.
    pub const fn has_dropped_attempts(self) -> bool {
        5 <= self.format
    }

    /// The event of an update has the hash of its patch, and a proposer can tell a peer how a
    /// retry varies from the first write under its id.
    pub const fn has_variations(self) -> bool {
        5 <= self.format
    }

    /// An append can name other ids under which it may have happened.
    pub const fn has_append_aliases(self) -> bool {
        5 <= self.format
    }

    /// A restored keyspace can inherit the erasures of another one, instead of getting copies.
    pub const fn has_inherited_erasures(self) -> bool {
        5 <= self.format
    }

    /// The cluster can store that it requires logins.
    pub const fn has_login_requirement(self) -> bool {
        5 <= self.format
    }

    /// Clients' writes to a topic go to the partition that has their key's records.
    pub const fn has_placed_writes(self) -> bool {
        5 <= self.format
    }

    /// A keyspace that is no topic can have a compacted log.
    pub const fn has_compacted_logs(self) -> bool {
        5 <= self.format
    }

    /// There are work queues.
    pub const fn has_queues(self) -> bool {
        5 <= self.format
    }

    /// There are transactions, and with them locks.
    pub const fn has_transactions(self) -> bool {
        5 <= self.format
    }

    /// Updates can depend on fields, change arrays, and have initial fields.
    pub const fn has_conditions_on_fields(self) -> bool {
        5 <= self.format
    }

    /// An index can have several fields, and the elements of an array.
    pub const fn has_compound_indexes(self) -> bool {
        5 <= self.format
    }

    /// A ring can have an even placement.
    pub const fn has_even_placement(self) -> bool {
        5 <= self.format
    }

    /// A consumer group records where the logs began when it started.
    pub const fn has_group_starts(self) -> bool {
        5 <= self.format
    }

    /// The cursor of a query can say when the query began, so that every node can find the rows
    /// that have moved since.
    pub const fn has_dated_query_cursors(self) -> bool {
        5 <= self.format
    }

    /// Storage records on disk how far each log is compacted.
    pub const fn has_compaction_markers(self) -> bool {
        6 <= self.format
    }

    /// Storage keeps which of the last offsets that retention has removed from a log had no events.
    pub const fn has_removed_tails(self) -> bool {
        6 <= self.format
    }

    /// A change may hold a bound instead of its key's previous stamp.
    pub const fn has_blind_writes(self) -> bool {
        6 <= self.format
    }

    /// An index marks and counts the keys of which it leaves out elements of an array.
    pub const fn has_partial_key_counts(self) -> bool {
        6 <= self.format
    }

    /// The keys that a transaction writes remember its request, and a lock names its holder.
    pub const fn has_lock_holders(self) -> bool {
        6 <= self.format
    }

    /// Reads of a past time show whole transactions, and scans may name such a time.
    pub const fn has_past_scans(self) -> bool {
        6 <= self.format
    }

    /// A queue can have a filter, its state can have leases, postponed jobs, rewinds and gaps, and the
    /// errors of its dead letters are stored where erasures reach them.
    pub const fn has_extended_queues(self) -> bool {
        6 <= self.format
    }

    /// The keyspaces name the latest requests that have changed them, so that a retry changes nothing.
    pub const fn has_applied_requests(self) -> bool {
        6 <= self.format
    }

    /// Replicas compare digests that also count the events which retention has dropped.
    pub const fn has_applied_digests(self) -> bool {
        6 <= self.format
    }

    /// A page of a log tells another replica which of its events retention has removed.
    pub const fn has_removed_pages(self) -> bool {
        6 <= self.format
    }

    /// Nodes tell each other which keyspaces have consumers or ordered writes that wait for cuts.
    pub const fn has_awaited_keyspaces(self) -> bool {
        6 <= self.format
    }

    /// A replica applies the events of any decided cut from its vote, and its vote can decide a cut.
    pub const fn has_deciding_votes(self) -> bool {
        6 <= self.format
    }

    /// A value can be due later.
    pub const fn has_due_values(self) -> bool {
        6 <= self.format
    }

    /// A proposer tells a peer the value for which it has refused a transaction.
    pub const fn has_found_values(self) -> bool {
        6 <= self.format
    }

    /// Keyspaces can have schemas and owners, and every node enforces the schemas.
    pub const fn has_contracts(self) -> bool {
        6 <= self.format
    }

    /// A keyspace can be read-only, or ordered without being conditional-only, and can become either.
    pub const fn has_seals(self) -> bool {
        6 <= self.format
    }

    /// A restore can be a standby, and a keyspace can list its ancestors.
    pub const fn has_standbys(self) -> bool {
        6 <= self.format
    }

    /// Nodes store the answers to changes over HTTP, and so recognize each other's retries.
    pub const fn has_stored_receipts(self) -> bool {
        6 <= self.format
    }

    /// The cursor of a query can say up to which offsets the index had all changes when the query
    /// began.
    pub const fn has_offsets_in_query_cursors(self) -> bool {
        6 <= self.format
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_names_the_format_that_introduced_it() {
        assert_eq!(Features::first_format_with(Features::has_expiry), 3);
        assert_eq!(Features::first_format_with(Features::has_erasures), 4);
    }
}
