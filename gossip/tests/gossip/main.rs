//! Tests of the membership protocol, through the crate's public interface.

mod bounds;
mod simulation;
mod support;
mod transcripts;
