//! This node's replica: the requests to its storage, and what runs on the storage threads.

pub mod executor;
pub mod replica;
pub mod storage;
