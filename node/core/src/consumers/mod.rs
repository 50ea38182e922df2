//! Subscriptions, consumer groups and queues.

pub mod changes;
pub mod groups;
pub mod queues;
pub(crate) mod state_table;
