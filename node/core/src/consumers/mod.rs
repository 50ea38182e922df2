//! Subscriptions and consumer groups.

pub mod changes;
pub mod groups;
