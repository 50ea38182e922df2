//! Coordinates reads and writes, including producers' batches and expiries.

pub(crate) mod batch;
pub(crate) mod expiries;
pub mod producers;
pub mod reads;
pub mod writes;
