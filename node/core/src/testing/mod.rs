//! Tests `docs/internals/formats.md` against the code. Records with private fields are tested beside
//! their encoders.

mod formats;
pub(crate) mod page;
