//! Secondary indexes: [`supervise`] keeps them up to date, and [`answer`] serves their requests.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! The code acts as a client of the cluster. It has no thread, clock or socket of its own, and reaches
//! all of those through a [`Host`]. A node is one host, and the simulator is another.
//!
//! ```text
//! index       an index, with its two keyspaces
//! store       reads and writes one keyspace
//! layout      the keys and values in the keyspace of an index
//! indexer     follows the log of one partition, and finds its entries
//! writer      changes the entries of one partition
//! events      the events of one append of the writer
//! erased      erases the entries of erased keys
//! supervisor  runs the indexers of the partitions that this node serves
//! requests    creates, drops and lists indexes, and erases their old entries
//! freshness   waits for an index to catch up
//! query       answers a page of a query, with the help of the next five
//! range       the values that a query asks for
//! cursor      where a query continues
//! entries     merges the entries of all partitions
//! rows        reads the rows of entries
//! moves       finds the rows whose entries have moved past a query
//! selection   applies conditions to the rows of a query or a scan, and counts them
//! degraded    keeps subscriptions away from members that fall silent or stall
//! ```

mod cursor;
mod degraded;
mod entries;
mod erased;
mod error;
mod events;
mod freshness;
mod host;
mod index;
mod indexed_offsets;
mod indexer;
mod layout;
mod moves;
mod query;
mod range;
mod requests;
mod rows;
mod selection;
mod store;
mod supervisor;
mod writer;

pub use error::Error;
pub use host::{
    BATCHES_MAX, Change, ChangeStream, ClockReading, Host, Item, Permit, Start, Subscription, Work,
    before,
};
pub use requests::{answer, check_indexed_partitions, keyspace_for};
pub use supervisor::supervise;
