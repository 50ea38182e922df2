//! [`Identity`]: tells whether two JSON values are equal.
//!
//! Numbers are equal by their values, strings by their characters, and objects whatever the order of
//! their members. DO NOT CHANGE the hash: it is a part of the stored hash of a patch.

use xxhash_rust::xxh3::{Xxh3Default, xxh3_128_with_seed};

use super::{DEPTH_MAX, Parser, text};

/// Whether two texts are the same JSON value. Text that is not JSON equals only itself.
pub fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let identity = |json| {
        let parser = &mut Parser::default();
        Some(Identity::of(parser.value(text(json)?)?, parser))
    };
    one == other || identity(one).is_some_and(|one| identity(other) == Some(one))
}

/// A hash of 128 bits that equal values share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(pub(super) u128);

impl Identity {
    /// The identity of a JSON value without surrounding white space.
    pub(super) fn of(json: &str, parser: &mut Parser) -> Self {
        Self::at_depth(json, 0, parser)
    }

    fn at_depth(json: &str, depth: usize, parser: &mut Parser) -> Self {
        let tagged = |tag: u8, bytes: &[u8]| xxh3_128_with_seed(bytes, tag.into());
        let inner =
            |json, parser: &mut Parser| Self::at_depth(json, depth + 1, parser).0.to_le_bytes();
        let hash = match json.as_bytes().first() {
            // Each level is another pass over its text, so deeper values are compared as they are written.
            _ if DEPTH_MAX <= depth => None,
            Some(b'"') => parser.string(json).map(|it| tagged(b'"', it.as_bytes())),
            Some(b'[') => parser.elements(json).map(|elements| {
                let mut hasher = Xxh3Default::new();
                for element in elements {
                    hasher.update(&inner(element, parser));
                }
                hasher.digest128()
            }),
            Some(b'{') => parser.members(json).map(|members| {
                let mut hasher = Xxh3Default::new();
                hasher.update(b"{");
                for (name, value) in members {
                    hasher.update(&tagged(b'"', name.as_bytes()).to_le_bytes());
                    hasher.update(&inner(value, parser));
                }
                hasher.digest128()
            }),
            _ => parser.number(json).map(|it| tagged(b'0', &it.sort_key(usize::MAX))),
        };
        Self(hash.unwrap_or_else(|| tagged(b't', json.as_bytes())))
    }
}
