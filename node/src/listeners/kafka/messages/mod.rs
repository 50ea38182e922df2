//! The messages of Kafka's protocol that the node serves, and their versions.
//!
//! Tagged fields are left out: all of them are optional.

mod admin;
mod api;
mod code;
mod commits;
mod connection;
mod fetch;
mod groups;
mod log_dirs;
mod metadata;
mod partitions;
mod produce;
mod rights;
mod settings;
mod topics;

pub(super) use admin::*;
pub(super) use api::*;
pub(super) use code::*;
pub(super) use commits::*;
pub(super) use connection::*;
pub(super) use fetch::*;
pub(super) use groups::*;
pub(super) use log_dirs::*;
pub(super) use metadata::*;
pub(super) use partitions::*;
pub(super) use produce::*;
pub(super) use rights::*;
pub(super) use settings::*;
pub(super) use topics::*;
