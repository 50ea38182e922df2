//! Data placement in Starling: partitions, preference lists, ring epochs, and the partitions that
//! move between two of them.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! ```text
//! Partition --RoutingTable (one epoch, one N)--> preference list: N distinct nodes
//! ```
//!
//! Architecture invariant: this crate does not know who is alive. A preference list depends only on
//! the [`Epoch`] and the [`ReplicationFactor`], so that two nodes with the same epoch never
//! disagree. The sender skips dead replicas.
//!
//! Architecture invariant: placement is a format. The same epoch always gives the same table, on
//! every machine: hashes are computed over explicit bytes, shares are integers, and no map has a
//! random order. `tests/golden/` pins the result; a change there moves the data of every existing
//! cluster.
//!
//! Architecture invariant: routing costs one array access, and allocates nothing. Everything more
//! expensive happens once, in [`RoutingTable::new`], when the epoch changes.

mod epoch;
mod hash;
mod holdings;
mod level;
mod moves;
mod partition;
mod placement;
mod proposers;
mod shares;
mod stripe;
mod table;
mod walk;

pub use epoch::{
    Epoch, EpochError, MEMBERS_MAX, Member, TOTAL_WEIGHT_MAX, WEIGHT_MAX, ZONE_SIZE_MAX,
};
pub use moves::{Move, moves};
pub use partition::{PARTITIONS_MAX, Partition, Partitions, PartitionsError};
pub use placement::{History, PLACEMENT_SIZE_MAX, Placement};
pub use stripe::STRIPE;
pub use table::{REPLICATION_MAX, ReplicationError, ReplicationFactor, RoutingTable};
pub use walk::VIRTUAL_NODES_PER_WEIGHT;
