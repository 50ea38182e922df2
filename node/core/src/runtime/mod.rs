//! What every owner is built on: the kernel, and flights with their questions.

pub(crate) mod asker;
pub(crate) mod flights;
pub(crate) mod health;
pub(crate) mod kernel;
pub(crate) mod stall;
pub(crate) mod storage_health;
pub(crate) mod task;
pub(crate) mod transition;
pub(crate) mod work;
