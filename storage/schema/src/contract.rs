//! [`Contract`]: the owner of a keyspace and the versions of its schema, and their encoding.
//!
//! The encoding is an LZ4 block, after the size of its contents (4 bytes). Versions repeat most of their
//! predecessors, so each further one adds little. Numbers are little-endian. The contents are:
//!
//! | field | size | meaning |
//! |---|---|---|
//! | layout | 1 | 1 |
//! | owner | 4, and its bytes | UTF-8 |
//! | versions | each, to the end | number (4), time in milliseconds (8), 1 if forced or else 0 (1), size of the text (4), the text; oldest first |
//!
//! A version with an empty text has removed the schema.

use std::sync::OnceLock;

use starling_event::Reader;

use crate::Schema;

const LAYOUT: u8 = 1;
/// The longest owner, in bytes.
const OWNER_SIZE_MAX: usize = 256;
/// A contract keeps its newest versions within these limits: their number, and the bytes of their
/// encoding before and after compression.
const VERSIONS_MAX: usize = 100;
const CONTENTS_SIZE_MAX: usize = 1 << 20;
const ENCODED_SIZE_MAX: usize = 128 << 10;

/// What a keyspace promises to its readers: a schema, and somebody to ask.
#[derive(Clone, Debug, Default)]
pub struct Contract {
    /// Who is responsible for the keyspace, in any words. Empty if nobody is named.
    pub owner: String,
    /// The versions of the schema that are kept, oldest first.
    pub versions: Vec<SchemaVersion>,
    /// The compiled schema of the newest version. It is compiled at its first use.
    schema: OnceLock<Option<Schema>>,
}

/// One version of a keyspace's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaVersion {
    /// Its number, from 1.
    pub number: u32,
    /// When it was set, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Whether it was set without being compared with its predecessor.
    pub was_forced: bool,
    /// Its JSON; `None` if this version has removed the schema.
    pub text: Option<String>,
}

impl Contract {
    /// The schema that writes must fit. `None` if there is none, or if only a later release can read it.
    pub fn schema(&self) -> Option<&Schema> {
        self.schema.get_or_init(|| Schema::parse(self.text()?).ok()).as_ref()
    }

    /// The JSON of the schema that writes must fit.
    pub fn text(&self) -> Option<&str> {
        self.versions.last()?.text.as_deref()
    }

    /// The number of the newest version; 0 if the keyspace has never had a schema.
    pub fn version(&self) -> u32 {
        self.versions.last().map_or(0, |version| version.number)
    }

    /// The version with this number, if it is kept.
    pub fn find(&self, number: u32) -> Option<&SchemaVersion> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// Whether setting this schema without force changes nothing: it is the current one, or one that
    /// the current one only extends. So a program can set its schema at each start, even after a
    /// newer program has added a field.
    #[doc(hidden)] // for nodes
    pub fn has_had_since_last_break(&self, schema: Option<&Schema>) -> bool {
        let Some(schema) = schema else { return self.text().is_none() };
        let last_break = self.versions.iter().rposition(|it| it.was_forced).unwrap_or(0);
        self.versions[last_break..].iter().any(|it| it.text.as_deref() == Some(schema.text()))
    }

    /// Checks that replacing or removing the schema can break no reader and no writer.
    ///
    /// # Errors
    /// The first change that could break one, in words.
    #[doc(hidden)] // for nodes
    pub fn check_successor(&self, next: Option<&Schema>) -> Result<(), String> {
        match (self.schema(), next) {
            (None, _) => Ok(()),
            (Some(_), None) => Err("the schema is removed, and readers may rely on it".into()),
            (Some(current), Some(next)) => current.check_successor(next),
        }
    }

    /// Adds a version, unless it equals the current one.
    #[doc(hidden)] // for nodes
    pub fn push(&mut self, schema: Option<Schema>, created_ms: u64, was_forced: bool) {
        let text = schema.as_ref().map(|schema| schema.text().to_owned());
        if text.as_deref() != self.text() {
            let number = self.version().saturating_add(1);
            self.versions.push(SchemaVersion { number, created_ms, was_forced, text });
            self.schema = schema.into();
        }
    }

    /// Checks the name of an owner.
    ///
    /// # Errors
    /// The rule that it breaks.
    #[doc(hidden)] // for nodes
    pub fn check_owner(owner: &str) -> Result<(), &'static str> {
        let is_valid = owner.len() <= OWNER_SIZE_MAX && !owner.contains(char::is_control);
        if is_valid { Ok(()) } else { Err("an owner is one line of at most 256 bytes") }
    }

    /// Encodes the owner, and as many of the newest versions as fit.
    #[doc(hidden)] // for nodes
    pub fn encode(&self) -> Vec<u8> {
        let mut kept = &self.versions[self.versions.len().saturating_sub(VERSIONS_MAX)..];
        loop {
            let mut contents = vec![LAYOUT];
            put_text(&mut contents, &self.owner);
            for version in kept {
                contents.extend(version.number.to_le_bytes());
                contents.extend(version.created_ms.to_le_bytes());
                contents.push(version.was_forced.into());
                put_text(&mut contents, version.text.as_deref().unwrap_or_default());
            }
            let encoded = lz4_flex::block::compress_prepend_size(&contents);
            if contents.len() <= CONTENTS_SIZE_MAX && encoded.len() <= ENCODED_SIZE_MAX {
                return encoded;
            }
            kept = &kept[1..];
        }
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid. No bytes stand for an empty contract.
    #[doc(hidden)] // for nodes
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let Some((size, block)) = encoded.split_first_chunk() else {
            return encoded.is_empty().then(Self::default);
        };
        let size = u32::from_le_bytes(*size) as usize;
        if CONTENTS_SIZE_MAX < size || ENCODED_SIZE_MAX < encoded.len() {
            return None;
        }
        let contents = lz4_flex::block::decompress(block, size).ok()?;
        let mut from = Reader(contents.strip_prefix(&[LAYOUT])?);
        let mut contract = Self { owner: take_text(&mut from)?, ..Self::default() };
        Self::check_owner(&contract.owner).ok()?;
        while !from.0.is_empty() {
            let (number, created_ms) = (from.u32().ok()?, from.u64().ok()?);
            let was_forced = from.u8().ok()? != 0;
            let text = Some(take_text(&mut from)?).filter(|text| !text.is_empty());
            contract.versions.push(SchemaVersion { number, created_ms, was_forced, text });
        }
        Some(contract)
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend(u32::try_from(text.len()).expect("texts are bounded").to_le_bytes());
    out.extend(text.as_bytes());
}

fn take_text(from: &mut Reader<'_>) -> Option<String> {
    let size = from.u32().ok()? as usize;
    Some(str::from_utf8(from.take(size).ok()?).ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schema(fields: usize) -> Schema {
        let fields: Vec<_> =
            (0..fields).map(|it| format!(r#""f{it}":{{"type":"string"}}"#)).collect();
        Schema::parse(&format!(r#"{{"properties":{{{}}}}}"#, fields.join(","))).unwrap()
    }

    #[test]
    fn the_newest_hundred_versions_are_kept_in_little_space() {
        let mut contract = Contract { owner: "Billing".into(), ..Contract::default() };
        for fields in 1..=120 {
            contract.push(Some(schema(fields)), 7, false);
        }
        let encoded = contract.encode();
        assert!(encoded.len() < 8 << 10, "{}", encoded.len());
        let decoded = Contract::decode(&encoded).unwrap();
        assert_eq!(
            (&decoded.owner, &decoded.versions[..]),
            (&contract.owner, &contract.versions[20..])
        );
        assert_eq!(decoded.schema(), Some(&schema(120)));
        assert!(Contract::decode(&encoded[..encoded.len() - 1]).is_none());
    }

    #[test]
    fn a_contract_covers_the_versions_since_its_last_break() {
        let mut contract = Contract::default();
        assert!(
            contract.has_had_since_last_break(None)
                && !contract.has_had_since_last_break(Some(&schema(1)))
        );
        for (fields, was_forced) in [(3, false), (1, true), (2, false), (2, true)] {
            contract.push(Some(schema(fields)), 7, was_forced);
        }
        assert_eq!(contract.version(), 3);
        let covered =
            [1, 2, 3].map(|fields| contract.has_had_since_last_break(Some(&schema(fields))));
        assert_eq!(
            (covered, contract.has_had_since_last_break(None)),
            ([true, true, false], false)
        );
    }

    #[test]
    fn the_encoding_never_changes() {
        let contents = b"\x01\x01\0\0\0B\x02\0\0\0\x07\0\0\0\0\0\0\0\x01\x04\0\0\0true";
        let contract = Contract::decode(&lz4_flex::block::compress_prepend_size(contents)).unwrap();
        let text = Some("true".to_owned());
        assert_eq!(contract.owner, "B");
        assert_eq!(
            contract.versions,
            [SchemaVersion { number: 2, created_ms: 7, was_forced: true, text }]
        );
        assert_eq!(
            lz4_flex::block::decompress_size_prepended(&contract.encode()).unwrap(),
            contents
        );
    }
}
