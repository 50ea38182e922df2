//! Tests of stamps, the clock and the cluster time, through the crate's public interface.

mod cluster_time;
mod crate_update;
mod properties;
mod stamp;
