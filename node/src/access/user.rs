//! [`User`]: a client's rights, password and tokens, as they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Password, TokenDigest};

/// A grant that begins with this is about consumer groups. No keyspace has such a name, so releases
/// that do not know these grants keep them as they are.
pub const GROUP_PREFIX: &str = "group:";

/// A right in a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read keys, their history, and changes.
    Read,
    /// Put and delete keys.
    Write,
    /// Everything, including to create, alter and drop the keyspace.
    Admin,
}

/// The text is not a [`Right`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected read, write or admin")]
pub struct ParseRightError;

impl FromStr for Right {
    type Err = ParseRightError;

    fn from_str(text: &str) -> Result<Self, ParseRightError> {
        let mut rights = [Self::Read, Self::Write, Self::Admin].into_iter();
        rights.find(|right| right.to_string().eq_ignore_ascii_case(text)).ok_or(ParseRightError)
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// A client of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Rights by keyspace. A name that ends in `*` stands for all that begin like it. After
    /// [`GROUP_PREFIX`], it is that of a consumer group.
    #[serde(default)]
    pub grants: BTreeMap<String, BTreeSet<Right>>,
    /// What the user's password is checked with; `None`: only a certificate identifies the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
    /// What the user's tokens are recognized by.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tokens: BTreeSet<TokenDigest>,
}

impl User {
    /// Whether the user has this right in a keyspace; `None`: in all.
    pub fn has(&self, right: Right, keyspace: Option<&str>) -> bool {
        let mut grants =
            self.grants.iter().filter(|(pattern, _)| !pattern.starts_with(GROUP_PREFIX));
        grants.any(|(pattern, rights)| covers(pattern, keyspace) && includes(rights, right))
    }

    /// Whether the user has this right in at least one keyspace.
    pub fn has_anywhere(&self, right: Right) -> bool {
        let mut grants = self.grants.iter();
        grants
            .any(|(pattern, rights)| !pattern.starts_with(GROUP_PREFIX) && includes(rights, right))
    }

    /// Whether the user was granted this right in a consumer group; `None`: in at least one. An admin
    /// of all keyspaces has all.
    pub fn has_in_group(&self, right: Right, group: Option<&str>) -> bool {
        let is_about = |pattern: &str| group.is_none() || covers(pattern, group);
        let is_granted = self.grants.iter().any(|(pattern, rights)| {
            pattern.strip_prefix(GROUP_PREFIX).is_some_and(is_about) && includes(rights, right)
        });
        is_granted || self.has(Right::Admin, None)
    }
}

/// Whether a pattern stands for a name; `None`: for all.
fn covers(pattern: &str, name: Option<&str>) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.unwrap_or_default().starts_with(prefix),
        None => name == Some(pattern),
    }
}

fn includes(rights: &BTreeSet<Right>, right: Right) -> bool {
    rights.contains(&right) || rights.contains(&Right::Admin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page;

    #[test]
    fn the_page_has_a_user() {
        let user = User {
            grants: [("orders*".to_owned(), [Right::Read, Right::Write].into())].into(),
            password: Some(Password::new("secret", [0; 16])),
            tokens: [TokenDigest::of("token")].into(),
        };
        let stored = serde_json::to_value(&user).unwrap();
        assert_eq!(page::fenced("`_users`").replace([' ', '\n'], ""), stored.to_string());
        let fields: Vec<_> = stored.as_object().unwrap().keys().collect();
        assert_eq!(page::names("`_users`", 0), fields);
    }
}
