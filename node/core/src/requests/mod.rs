//! Coordinates reads and writes, including producers' batches, expiries, erasures and transactions.

pub(crate) mod erasing;
pub(crate) mod expiries;
pub mod producers;
pub mod reads;
pub mod transactions;
pub mod writes;
