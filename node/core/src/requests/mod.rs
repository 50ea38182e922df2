//! Coordinates reads and writes, including producers' batches, expiries and erasures.

pub(crate) mod batch;
pub(crate) mod erasing;
pub(crate) mod expiries;
pub mod producers;
pub mod reads;
pub mod writes;
