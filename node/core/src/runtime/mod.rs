//! What every subsystem is built on: the kernel, and operations with their requests.

pub(crate) mod context;
pub(crate) mod health;
pub(crate) mod kernel;
pub(crate) mod operations;
pub(crate) mod round_trip;
pub(crate) mod stall;
pub(crate) mod storage_health;
pub(crate) mod task;
pub(crate) mod transition;
pub(crate) mod work;
