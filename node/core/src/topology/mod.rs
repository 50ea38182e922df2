//! The members, their disks and data formats, and the ring.

pub(crate) mod admission;
pub mod cluster;
pub(crate) mod detours;
pub mod disks;
pub(crate) mod fence;
pub mod format;
pub mod membership;
pub mod outage;
pub mod process;
pub mod ring;
pub(crate) mod silence;
