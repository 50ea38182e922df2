//! This node's replica: requests to its storage, and what it serves to peers.

pub mod executor;
pub mod replica;
pub(crate) mod serving;
pub mod storage;
