//! [`Field`]: a member of a JSON object, or of one within it.

use std::str::FromStr;

use super::{DEPTH_MAX, Parser, text};

/// The names that lead to a member, written `address.city`, or as the JSON pointer `/address/city`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field(pub(super) Vec<String>);

impl FromStr for Field {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let names: Vec<String> = match text.strip_prefix('/') {
            Some(pointer) if pointer.split('~').skip(1).any(|it| !it.starts_with(['0', '1'])) => {
                return Err("in a JSON pointer, ~ is written ~0, and / is written ~1");
            }
            Some(pointer) => {
                pointer.split('/').map(|it| it.replace("~1", "/").replace("~0", "~")).collect()
            }
            None if text.split('.').any(str::is_empty) || text.starts_with("$.") => {
                return Err("a field is written as in city, address.city or /address/city");
            }
            None => text.split('.').map(str::to_owned).collect(),
        };
        if DEPTH_MAX < names.len() {
            Err("a field is at most 16 objects deep")
        } else {
            Ok(Self(names))
        }
    }
}

impl Field {
    /// Its text in a value; `None` if that is not JSON, or does not have it.
    pub fn find<'a>(&self, value: &'a [u8]) -> Option<&'a str> {
        self.find_with(value, &mut Parser::default())
    }

    pub(super) fn find_with<'a>(&self, value: &'a [u8], parser: &mut Parser) -> Option<&'a str> {
        self.0.iter().try_fold(text(value)?, |object, name| parser.members(object)?.remove(name))
    }
}
