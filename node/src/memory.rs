//! How a node stays within `node.memory_bytes`.
//!
//! [`MemoryPlan`] derives a budget for each use of memory from that setting. Few budgets are full at
//! the same time, and each connection has small buffers beside them. So [`MemoryGauge`] also watches
//! the whole process, and tells the listeners when clients have to wait or are turned away.

mod gauge;
mod plan;

pub(crate) use gauge::MemoryGauge;
pub(crate) use plan::MemoryPlan;
