//! [`Identity`]: tells whether two JSON values are equal.
//!
//! Numbers are equal by their values, strings by their characters, and objects whatever the order of
//! their members. DO NOT CHANGE the hash: it is a part of the stored hash of a patch.

use serde_json::value::RawValue;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128_with_seed};

use super::field::members;
use super::{DEPTH_MAX, Number};

/// A hash of 128 bits that equal values share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(pub(super) u128);

impl Identity {
    /// The identity of a JSON value without surrounding white space. Adds the bytes that it parses to
    /// `parsed`.
    pub(super) fn of(json: &str, parsed: &mut usize) -> Self {
        Self::at_depth(json, 0, parsed)
    }

    fn at_depth(json: &str, depth: usize, parsed: &mut usize) -> Self {
        *parsed += json.len();
        let tagged = |tag: u8, bytes: &[u8]| xxh3_128_with_seed(bytes, tag.into());
        let mut inner = |json: &str| Self::at_depth(json, depth + 1, parsed).0.to_le_bytes();
        let hash = match json.as_bytes().first() {
            // Each level is another pass over its text, so deeper values are compared as they are written.
            _ if DEPTH_MAX <= depth => None,
            Some(b'"') => {
                serde_json::from_str::<String>(json).ok().map(|it| tagged(b'"', it.as_bytes()))
            }
            Some(b'[') => elements(json).map(|elements| {
                let mut hasher = Xxh3Default::new();
                for element in elements {
                    hasher.update(&inner(element));
                }
                hasher.digest128()
            }),
            Some(b'{') => members(json).map(|members| {
                let mut hasher = Xxh3Default::new();
                hasher.update(b"{");
                for (name, value) in members {
                    hasher.update(&tagged(b'"', name.as_bytes()).to_le_bytes());
                    hasher.update(&inner(value.get()));
                }
                hasher.digest128()
            }),
            _ => Number::parse(json).map(|it| tagged(b'0', &it.sort_key(usize::MAX))),
        };
        Self(hash.unwrap_or_else(|| tagged(b't', json.as_bytes())))
    }
}

/// The text of each element; `None` unless it is an array.
pub(super) fn elements(array: &str) -> Option<Vec<&str>> {
    let elements: Vec<&RawValue> = serde_json::from_str(array).ok()?;
    Some(elements.into_iter().map(RawValue::get).collect())
}
