//! Operators' requests: status, the ring, backups and restores.

pub(crate) mod backups;
pub(crate) mod operator;
pub(crate) mod status;
