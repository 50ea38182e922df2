//! [`Members`]: the member list, as tables or as texts.

use std::fmt;
use std::str::FromStr;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::Address;

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Its node id.
    pub id: u64,
    /// Its address. A name is resolved at each dial, so that a member can move.
    pub address: Address,
    /// Replicas of a key are placed in different zones if there are enough. May be empty.
    #[serde(default)]
    pub zone: String,
    /// Its share of the keys, relative to the others': 1 to 1000.
    #[serde(default = "weight_default")]
    pub weight: u32,
}

fn weight_default() -> u32 {
    1
}

/// Text that is not a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a member: expected id@host:port, id@host:port@zone or id@host:port@zone@weight"
)]
pub struct ParseMemberError(String);

impl FromStr for Member {
    type Err = ParseMemberError;

    fn from_str(text: &str) -> Result<Self, ParseMemberError> {
        let error = || ParseMemberError(text.to_owned());
        let mut parts = text.trim().split('@');
        let id = parts.next().and_then(|part| part.parse().ok()).ok_or_else(error)?;
        let address = parts.next().and_then(|part| part.parse().ok()).ok_or_else(error)?;
        let zone = parts.next().unwrap_or_default().to_owned();
        let weight = parts.next().map_or(Ok(1), |part| part.parse().map_err(|_| error()))?;
        if parts.next().is_some() {
            return Err(error());
        }
        Ok(Self { id, address, zone, weight })
    }
}

/// A list of members, each a table or a text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Members(pub Vec<Member>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = Vec::<MemberEntry>::deserialize(deserializer)?;
        Ok(Self(entries.into_iter().map(|MemberEntry(member)| member).collect()))
    }
}

/// One element of the list: a table or a text.
struct MemberEntry(Member);

impl<'de> Deserialize<'de> for MemberEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entry;
        impl<'de> Visitor<'de> for Entry {
            type Value = MemberEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a member: { id, address, zone, weight } or `id@host:port[@zone[@weight]]`",
                )
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<MemberEntry, E> {
                text.parse().map(MemberEntry).map_err(E::custom)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<MemberEntry, A::Error> {
                Member::deserialize(MapAccessDeserializer::new(map)).map(MemberEntry)
            }
        }
        deserializer.deserialize_any(Entry)
    }
}
