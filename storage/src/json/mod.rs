//! Values that are JSON: their fields, their numbers, and patches that change them.
//!
//! Only the objects on the way to a field are taken apart, so everything else keeps its text.
//!
//! Invariant: whatever an update or an index asks for, the bytes that `Parser` passes over grow only
//! with the sizes of the value and the request, times their depth.

mod array;
mod conditions;
mod field;
mod identity;
mod indexed;
mod number;
mod parser;
mod patch;
mod patch_hash;
mod predicate;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod work_tests;

pub use field::Field;
pub use identity::are_equal;
pub use indexed::{ELEMENTS_MAX, IndexedFields};
pub use number::Number;
pub(crate) use parser::Parser;
pub use patch::Patch;
pub use patch_hash::patch_hash;
pub use predicate::Predicate;

/// Most objects on the way to a field. Each one is another pass over a part of the value.
const DEPTH_MAX: usize = 16;

/// `None` unless it is UTF-8. Some editors begin a file with a byte order mark.
fn text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().map(|text| text.strip_prefix('\u{feff}').unwrap_or(text))
}
