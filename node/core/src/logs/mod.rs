//! The agreed log of each partition, and the floors below which tombstones go.

pub(crate) mod backfill;
pub mod cuts;
pub(crate) mod follower;
pub mod log_link;
pub(crate) mod sweep;
pub mod tombstones;
