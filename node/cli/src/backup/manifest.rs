//! [`Manifest`]: what one step of a backup has added to its series. See BACKUP.md, "Manifests".
//!
//! Invariants:
//!
//! - A field never changes its name or meaning within a format.
//! - A manifest that decodes has the checksum that it was written with.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_core::keyspaces::{GROUPS, USERS};
use xxhash_rust::xxh3::xxh3_64;

/// The format that this release writes, and the newest that it reads.
const FORMAT: u32 = 1;
/// Larger manifests are not read.
pub(super) const SIZE_MAX: u64 = 256 << 20;

/// The first line of a manifest.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    starling_backup: u32,
    checksum: Hex,
}

/// See the module documentation. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The numbers of its series and of itself.
    pub(super) series: u64,
    pub(super) number: u64,
    pub(super) cluster: String,
    /// The cluster's time when the backup began.
    pub(super) began_ms: u64,
    /// The backup is complete, and has all events up to this. `None`: it only records progress.
    pub(super) until_ms: Option<u64>,
    /// Those that are complete.
    pub(super) keyspaces: Vec<Keyspace>,
    /// The other keyspaces of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Identity>,
    pub(super) steps: Vec<Step>,
}

/// What tells a keyspace from all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) id: Hex,
    pub(super) name: String,
    pub(super) created_ms: u64,
}

/// A keyspace in a complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keyspace {
    pub(super) id: Hex,
    pub(super) name: String,
    pub(super) partitions: u32,
    /// In the cluster's own encoding.
    pub(super) settings: Base64,
    pub(super) protected: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ttl_ms: Option<u64>,
    /// Its schemas and its owner, in the cluster's own encoding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) contract: Option<Base64>,
    pub(super) created_ms: u64,
    /// It can be restored to this time and later ones.
    pub(super) since_ms: u64,
    /// Its settings have not changed after this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) changed_ms: Option<u64>,
    /// The keyspace that it was restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) former: Option<Hex>,
    /// The name and the field of each secondary index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) indexes: Vec<(String, String)>,
}

impl Keyspace {
    pub(super) fn identity(&self) -> Identity {
        Identity { id: self.id, name: self.name.clone(), created_ms: self.created_ms }
    }

    /// Whether it holds groups or users.
    pub(super) fn is_system(&self) -> bool {
        self.name == GROUPS || self.name == USERS
    }

    pub(super) fn has_settings_of(&self, other: &Self) -> bool {
        (&self.settings, self.protected, self.ttl_ms, &self.contract)
            == (&other.settings, other.protected, other.ttl_ms, &other.contract)
    }
}

/// What a partition has gained.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) keyspace: Hex,
    pub(super) partition: u32,
    /// Its earlier blocks no longer count.
    pub(super) anew: bool,
    pub(super) blocks: Vec<Block>,
    pub(super) tip: Tip,
}

/// How far a partition is backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tip {
    /// The offset at which a restored log begins.
    pub(super) first: u64,
    /// The next offset to read.
    pub(super) next: u64,
    /// The watermark there.
    pub(super) watermark_ms: u64,
    /// The time of the first event from `first` on that is not late. All newer ones are in the log.
    pub(super) oldest_ms: Option<u64>,
    /// Set while versions from before the log are still to be read.
    pub(super) older: Option<Older>,
    /// Those versions were read by this time, or the log was lost, so no earlier state can be restored.
    pub(super) since_ms: u64,
}

/// Where to go on reading the versions from before a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Older {
    /// The key and the stamp of the last one; `None`: at the beginning.
    pub(super) after: Option<(Base64, Base64)>,
    /// Compaction has left holes in the log, so versions of any age are read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_compacted: bool,
}

/// Where events of one partition are in a pack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Block {
    pub(super) pack: String,
    pub(super) position: u64,
    /// Its bytes in the pack, and uncompressed.
    pub(super) length: u32,
    pub(super) size: u32,
    pub(super) checksum: Hex,
    pub(super) events: u32,
    /// The offset of the first event; `None` if they are from before the log.
    pub(super) first: Option<u64>,
    /// How many offsets the events take, unless that is one each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) offsets: Option<u64>,
}

impl Block {
    /// The offset after its last event; `None` if they are from before the log.
    pub(super) fn end(&self) -> Option<u64> {
        self.first?.checked_add(self.offsets.unwrap_or(self.events.into()))
    }
}

/// A number as 16 hexadecimal digits: many readers of JSON round large ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hex(pub(super) u64);

/// Bytes as base64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Base64(pub(super) Bytes);

/// Why bytes are no manifest.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    Damaged(&'static str),
    /// A later release has written it in this format.
    Newer(u32),
}

impl Manifest {
    pub(super) fn encode(&self) -> Bytes {
        let mut body = serde_json::to_vec(self).expect("it has no map");
        body.push(b'\n');
        let head = Head { starling_backup: FORMAT, checksum: Hex(xxh3_64(&body)) };
        [serde_json::to_vec(&head).expect("it has no map"), vec![b'\n'], body].concat().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
        let (head, body) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let head: Head =
            serde_json::from_slice(head).map_err(|_| Unreadable::Damaged("it is no manifest"))?;
        if FORMAT < head.starling_backup {
            return Err(Unreadable::Newer(head.starling_backup));
        }
        if head.starling_backup != FORMAT || head.checksum.0 != xxh3_64(body) {
            return Err(Unreadable::Damaged("its checksum does not match"));
        }
        serde_json::from_slice(body)
            .map_err(|_| Unreadable::Damaged("a field is missing or malformed"))
    }
}

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(Self).map_err(serde::de::Error::custom)
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(|bytes| Self(bytes.into())).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page;

    /// The example in the document of the format.
    fn documented() -> String {
        let (_, rest) = include_str!("../../../BACKUP.md").split_once("```json\n").unwrap();
        rest.split_once("```").unwrap().0.to_owned()
    }

    #[test]
    fn the_documented_manifest_is_read_and_written_as_it_is() {
        let manifest: Manifest = serde_json::from_str(&documented()).unwrap();
        let bytes = manifest.encode();
        let (head, body) = str::from_utf8(&bytes).unwrap().split_once('\n').unwrap();
        assert_eq!(body.trim(), documented().replace([' ', '\n'], ""));
        assert_eq!(
            head,
            format!(r#"{{"starling_backup":1,"checksum":"{:016x}"}}"#, xxh3_64(body.as_bytes()))
        );
        assert_eq!(Manifest::decode(&bytes), Ok(manifest));
    }

    #[test]
    fn damage_and_later_formats_are_refused() {
        let bytes = serde_json::from_str::<Manifest>(&documented()).unwrap().encode();
        for at in 0..bytes.len() {
            assert!(Manifest::decode(&bytes[..at]).is_err(), "cut at {at}");
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert!(Manifest::decode(&changed).is_err(), "changed at {at}");
        }
        let later = str::from_utf8(&bytes).unwrap().replacen(":1,", ":2,", 1);
        assert_eq!(Manifest::decode(later.as_bytes()), Err(Unreadable::Newer(2)));
    }

    #[test]
    fn the_page_has_the_optional_fields_too() {
        let (source, document) =
            (page::source("backup/manifest.rs"), include_str!("../../../BACKUP.md"));
        let lines = source.lines().filter_map(|line| line.strip_prefix("    pub(super) "));
        for line in lines.filter(|line| !line.starts_with("fn ")) {
            let (field, _) = line.split_once(':').unwrap();
            let forms = [format!("\"{field}\":"), format!(".{field}`"), format!("`{field}`")];
            assert!(forms.iter().any(|form| document.contains(form)), "BACKUP.md lacks {field}");
        }
    }
}
