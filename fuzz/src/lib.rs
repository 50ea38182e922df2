//! What fuzz targets share. Their bodies are in the crates that they test, behind the feature
//! `fuzzing`, where the workspace's linter sees them.

pub mod seeds;
