//! Monotonic time, the cluster time, and stamps.

pub(crate) mod instant;
pub(crate) mod limit;
pub(crate) mod stamps;
pub(crate) mod time;
