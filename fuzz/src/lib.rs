//! What fuzz targets share: a check of their seeds, a small data directory, and damage to it.

pub mod seeds;
pub mod template;
