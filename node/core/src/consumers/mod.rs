//! Subscriptions and consumer groups.

pub mod changes;
pub mod groups;
pub(crate) mod state_table;
