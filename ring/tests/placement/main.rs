//! Tests of the placement of partitions, through the crate's public interface.

mod even;
mod golden;
mod properties;
