//! The format of `starling export`: one line of JSON per event, between a first line that names the
//! format and a last line that counts the events. It is documented in `node/EXPORT.md`.
//!
//! Invariants:
//!
//! - Keys and values are restored byte for byte: numbers are never parsed, and texts never
//!   normalized.
//! - No line is longer than [`LINE_SIZE_MAX`], whatever the bytes are.
//! - The fields of a line have no order, so that tools that rewrite JSON do no harm.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use starling_client::{
    Action, Attributes, Bytes, KeyspaceDefinition, KeyspaceSettings, RequestId, Stamp, Version,
};
use starling_node::io::time::{parse_utc, utc};
use starling_node::json::{self, ESCAPES_MAX};
use starling_wire::{
    ATTRIBUTES_SIZE_MAX, KEY_SIZE_MAX, PAYLOAD_SIZE_LIMIT, TTL_HEADER, TTL_MS_MAX, Ttl,
};

/// The newest format that this release reads, and the one that it writes.
pub const FORMAT: u32 = 1;
/// Longest line: a text takes at most twice its bytes plus `ESCAPES_MAX`, and headers at most eight
/// times theirs.
pub const LINE_SIZE_MAX: usize =
    2 * (PAYLOAD_SIZE_LIMIT + KEY_SIZE_MAX + ESCAPES_MAX) + 8 * ATTRIBUTES_SIZE_MAX + 256;

/// The first line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// [`FORMAT`]. The name of this field identifies an export.
    #[serde(rename = "starling_export")]
    pub format: u32,
    /// The exported keyspace.
    pub keyspace: String,
    /// Whether the export has all versions of each key, not only the newest.
    #[serde(default)]
    pub history: bool,
    /// The export has only keys with this prefix.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// The export has the values that the keys had at this stamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The settings of the keyspace. Exports of earlier releases have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// The text of the keyspace's current schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// The owner of the keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

/// The settings of a keyspace, as `starling --json keyspace list` prints them.
///
/// Levels and durability stay text until [`Settings::to_settings`], so that an import that does not
/// need the settings can read a file with values of a later release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    name: String,
    replication: u8,
    partitions: u32,
    write_level: String,
    read_level: String,
    durability: String,
    history_versions_max: Option<u32>,
    history_age_ms_max: Option<u64>,
    conditional_only: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ordered: bool,
    log_age_ms: Value,
    log_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_separator: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Self::from(&KeyspaceDefinition::new(KeyspaceSettings::default()))
    }
}

/// A topic gets those of a keyspace that places records by their keys: only that takes old stamps.
impl From<&KeyspaceDefinition> for Settings {
    fn from(keyspace: &KeyspaceDefinition) -> Self {
        let settings = keyspace.settings();
        Self {
            name: settings.name.as_str().to_owned(),
            replication: settings.replication,
            partitions: settings.partitions,
            write_level: settings.write_level.to_string(),
            read_level: settings.read_level.to_string(),
            durability: settings.durability.to_string(),
            history_versions_max: settings.history_versions_max,
            history_age_ms_max: settings.history_age_ms_max,
            conditional_only: settings.conditional_only,
            ordered: keyspace.is_ordered() && !settings.conditional_only,
            log_age_ms: json::settings(settings)["log_age_ms"].take(),
            log_bytes: settings.log_bytes,
            key_separator: keyspace.key_separator().map(|byte| char::from(byte).to_string()),
            ttl_ms: keyspace.ttl().map(json::milliseconds),
        }
    }
}

impl Settings {
    /// The same settings for a keyspace called `name`.
    ///
    /// # Errors
    /// Which field has a value that this release does not know.
    pub fn to_settings(&self, name: &str) -> Result<KeyspaceDefinition, String> {
        fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, String> {
            text.parse().map_err(|error| format!("the setting '{field}' is '{text}': {error}"))
        }
        let log_retention = json::parse_log_age(&self.log_age_ms)
            .ok_or("the setting 'log_age_ms' must be a number, \"forever\" or null")?;
        let separator = self.key_separator.as_deref().map(json::parse_separator).transpose();
        let separator =
            separator.map_err(|error| format!("the setting 'key_separator': {error}"))?;
        let keyspace = KeyspaceDefinition::new(KeyspaceSettings {
            name: name.into(),
            replication: self.replication,
            partitions: self.partitions,
            write_level: parse("write_level", &self.write_level)?,
            read_level: parse("read_level", &self.read_level)?,
            durability: parse("durability", &self.durability)?,
            history_versions_max: self.history_versions_max,
            history_age_ms_max: self.history_age_ms_max,
            conditional_only: self.conditional_only,
            log_retention,
            log_bytes: self.log_bytes,
        })
        .with_ttl(self.ttl_ms.map(Duration::from_millis));
        let keyspace = if self.ordered { keyspace.ordered() } else { keyspace };
        Ok(separator.into_iter().fold(keyspace, KeyspaceDefinition::with_key_separator))
    }
}

impl Head {
    /// Parses a first line; `None` if the file is not an export.
    pub fn of_line(line: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Format {
            #[serde(rename = "starling_export")]
            format: u32,
        }
        // A later release may change everything but the format's number.
        let Format { format } = serde_json::from_slice(line).ok()?;
        let unknown = || Self { format, ..Self::default() };
        serde_json::from_slice(line).ok().or_else(|| (FORMAT < format).then(unknown))
    }

    /// Encodes the line, including its line break.
    pub fn to_line(&self) -> Vec<u8> {
        line_of(self)
    }
}

/// The last line of an export with `rows` events.
pub fn last_line(rows: u64) -> Vec<u8> {
    line_of(&serde_json::json!({ "starling_export_end": rows }))
}

fn line_of(what: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(what).expect("plain data");
    line.push(b'\n');
    line
}

/// Lets a value name the time to live that it has, so that it gets the same where it is imported.
/// `has_default`: the keyspace gives one to values that name none.
pub fn name_ttl(version: &mut Version, deadline_ms: Option<u64>, has_default: bool) {
    if version.action != Action::Put || version.header(TTL_HEADER).is_some() {
        return;
    }
    let due = version.due_at().and_then(|due| due.duration_since(std::time::UNIX_EPOCH).ok());
    // The time to live of a value that is due later counts from its due time.
    let start_ms = version.stamp.time.physical_ms().max(due.map_or(0, json::milliseconds));
    let ttl = deadline_ms.map(|ms| Ttl::Ms(ms.saturating_sub(start_ms).clamp(1, TTL_MS_MAX)));
    if let Some(ttl) = ttl.or(has_default.then_some(Ttl::Forever)) {
        json::set_ttl(&mut version.attributes, ttl);
    }
}

/// An event of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its key.
    pub key: Bytes,
    /// The stamp that it had in the exported cluster.
    pub stamp: Option<Stamp>,
    /// The request that made it. Exports of earlier releases have none.
    pub request: Option<RequestId>,
    /// Its number among the events of its key, if its keyspace counts them.
    pub revision: Option<u64>,
    /// Its headers and the producer's time.
    pub attributes: Attributes,
    /// `None`: the key was deleted.
    pub value: Option<Bytes>,
}

/// A line after the first one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// An event.
    Entry(Entry),
    /// The last line, with the number of events.
    End(u64),
    /// The first line of another export that follows the first one.
    Head(Box<Head>),
}

/// Appends the line of an event.
pub fn encode(key: &[u8], version: &Version, revision: Option<u64>, out: &mut Vec<u8>) {
    out.push(b'{');
    put_bytes("key", key, out);
    out.extend(format!(",\"stamp\":\"{}\",", version.stamp).as_bytes());
    match version.action {
        Action::Delete => out.extend(b"\"deleted\":true"),
        Action::Put if is_json_line(&version.payload) => {
            out.extend(b"\"value\":");
            out.extend(&version.payload);
        }
        Action::Put => put_bytes("value", &version.payload, out),
    }
    if !version.attributes.headers.is_empty() {
        let headers = json::headers(&version.attributes);
        out.extend(format!(",\"headers\":{headers}").as_bytes());
    }
    if let Some(produced_ms) = version.attributes.produced_ms {
        out.extend(format!(",\"produced\":\"{}\"", utc(produced_ms)).as_bytes());
    }
    if let Some(revision) = revision {
        out.extend(format!(",\"revision\":{revision}").as_bytes());
    }
    out.extend(format!(",\"request\":\"{}\"}}\n", json::request(version.request)).as_bytes());
}

/// Whether the bytes are a JSON object or array that fits in a line unchanged. Numbers do not:
/// tools would round them.
fn is_json_line(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(b'{' | b'['))
        && !bytes.iter().any(|byte| matches!(byte, b'\n' | b'\r'))
        && serde_json::from_slice::<&RawValue>(bytes)
            .is_ok_and(|json| json.get().len() == bytes.len())
}

/// Appends bytes as text if they are text, else in base64 under another name.
fn put_bytes(name: &str, bytes: &[u8], out: &mut Vec<u8>) {
    if let Some(text) = json::text(bytes) {
        out.extend(format!("\"{name}\":").as_bytes());
        serde_json::to_writer(out, text).expect("memory takes any text");
    } else {
        let text = BASE64_STANDARD.encode(bytes);
        out.extend(format!("\"{name}_base64\":\"{text}\"").as_bytes());
    }
}

#[derive(Deserialize)]
struct Fields<'a> {
    starling_export: Option<u32>,
    starling_export_end: Option<u64>,
    key: Option<String>,
    key_base64: Option<String>,
    stamp: Option<String>,
    request: Option<String>,
    revision: Option<u64>,
    #[serde(default)]
    deleted: bool,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    #[serde(default)]
    headers: Vec<(String, Option<HeaderValue>)>,
    produced: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum HeaderValue {
    Text(String),
    Bytes { base64: String },
}

/// Parses a line after the first one.
///
/// # Errors
/// What is wrong with it.
pub fn decode(line: &[u8]) -> Result<Line, String> {
    // The parser sees only this line.
    let wrong = |error: serde_json::Error| error.to_string().replace("at line 1 column", "at byte");
    let fields: Fields<'_> = serde_json::from_slice(line).map_err(wrong)?;
    if let Some(rows) = fields.starling_export_end {
        return Ok(Line::End(rows));
    }
    if fields.starling_export.is_some() {
        let head = Head::of_line(line).ok_or("half a first line")?;
        return Ok(Line::Head(Box::new(head)));
    }
    let from_base64 = |text: String| {
        BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|error| error.to_string())
    };
    let key = match (fields.key, fields.key_base64) {
        (Some(key), None) => Bytes::from(key),
        (None, Some(key)) => from_base64(key)?,
        _ => return Err("it must have one of 'key' and 'key_base64'".to_owned()),
    };
    if key.is_empty() || KEY_SIZE_MAX < key.len() {
        return Err(format!("a key has 1 to {KEY_SIZE_MAX} bytes, this one has {}", key.len()));
    }
    let stamp = fields.stamp.map(|stamp| stamp.parse()).transpose();
    let stamp = stamp.map_err(|error: starling_clock::ParseStampError| error.to_string())?;
    let request = fields.request.map(|text| {
        json::parse_request(&text).ok_or("'request' must be an id such as 00c0ffee00c0ffee-7")
    });
    let request = request.transpose()?;
    let header = |(name, value)| {
        let value = match value {
            None => None,
            Some(HeaderValue::Text(text)) => Some(Bytes::from(text)),
            Some(HeaderValue::Bytes { base64 }) => Some(from_base64(base64)?),
        };
        Ok::<_, String>((name, value))
    };
    let produced_ms = match fields.produced {
        None => None,
        Some(time) => Some(parse_utc(&time).ok_or("'produced' must be a UTC time")?),
    };
    let headers = fields.headers.into_iter().map(header).collect::<Result<_, _>>()?;
    let attributes = Attributes { produced_ms, headers };
    let value = match (fields.deleted, fields.value, fields.value_base64) {
        (true, None, None) => None,
        (false, Some(json), None) if json.get().starts_with('"') => {
            Some(serde_json::from_str::<String>(json.get()).map_err(wrong)?.into())
        }
        (false, Some(json), None) => Some(Bytes::copy_from_slice(json.get().as_bytes())),
        (false, None, Some(value)) => Some(from_base64(value)?),
        _ => return Err("it must have one of 'value', 'value_base64' and 'deleted'".to_owned()),
    };
    Ok(Line::Entry(Entry { key, stamp, request, revision: fields.revision, attributes, value }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use starling_client::{HybridTime, Level, LogRetention, NodeId};

    use super::*;

    const STAMP: Stamp = Stamp::new(HybridTime::new(1_517_363_399_650, 3), NodeId(1));
    const REQUEST: Option<RequestId> = Some(RequestId { client: u64::MAX, sequence: u64::MAX });

    /// The line of an entry with a stamp.
    fn encoded(entry: &Entry) -> Vec<u8> {
        let version = Version {
            stamp: entry.stamp.unwrap(),
            request: entry.request.unwrap(),
            action: if entry.value.is_some() { Action::Put } else { Action::Delete },
            attributes: entry.attributes.clone(),
            payload: entry.value.clone().unwrap_or_default(),
        };
        let mut line = Vec::new();
        encode(&entry.key, &version, entry.revision, &mut line);
        line
    }

    #[track_caller]
    fn comes_back(key: &[u8], value: Option<&[u8]>) {
        let entry = Entry {
            key: Bytes::copy_from_slice(key),
            stamp: Some(STAMP),
            request: REQUEST,
            revision: Some(u64::MAX),
            attributes: Attributes::default(),
            value: value.map(Bytes::copy_from_slice),
        };
        let line = encoded(&entry);
        assert_eq!(line.iter().position(|&byte| byte == b'\n'), Some(line.len() - 1));
        assert!(
            line.len() <= 2 * (key.len() + value.map_or(0, <[u8]>::len) + 2 * ESCAPES_MAX) + 256
        );
        assert_eq!(decode(&line), Ok(Line::Entry(entry)), "{}", String::from_utf8_lossy(&line));
    }

    #[test]
    fn values_of_every_kind_come_back() {
        let nested = ["[".repeat(100_000), "]".repeat(100_000)].concat();
        let values: &[&[u8]] = &[
            b"",
            b"text",
            b"\xff\x00\xfe",
            b"a\nb\r\n",
            b"1.0",
            b"1e400",
            b"-0",
            b"null",
            b"true",
            b"12345678901234567890123",
            b"\"quoted\"",
            b"{\"items\":3}",
            b"{ \"a\" : 1.10 , \"a\":1e400 }",
            b" {\"a\":1}",
            b"{\"a\":1} ",
            b"{\"a\":\n1}",
            b"[1,\r2]",
            b"{\"a\":",
            b"{}",
            b"[]x",
            b"{\"a\":\"\\ud800\"}",
            "caf\u{e9} \u{2028} \u{1f426}".as_bytes(),
            b"{\"a\":\"\xff\"}",
            b"{\"starling_export_end\":1}",
            &[0; 1000],
            &[b'"'; 1000],
            &[0x1b; 10],
            nested.as_bytes(),
        ];
        for value in values {
            comes_back(b"key", Some(value));
            comes_back(value.get(..1).unwrap_or(b"-"), Some(value));
        }
        comes_back(b"--key", None);
        comes_back(&[0; KEY_SIZE_MAX], None);
    }

    #[test]
    fn attributes_come_back() {
        let headers = [
            ("content-type", Some(&b"application/json"[..])),
            ("trace", None),
            ("trace", Some(b"")),
            ("caf\u{e9} \"", Some(b"\xff\x00\n")),
        ];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.map(Bytes::from_static)));
        for produced_ms in [None, Some(0), Some(1_517_363_399_650), Some(u64::MAX)] {
            let attributes = Attributes { produced_ms, headers: headers.to_vec() };
            let entry = Entry {
                key: "k".into(),
                stamp: Some(STAMP),
                request: REQUEST,
                revision: None,
                attributes,
                value: Some("v".into()),
            };
            assert_eq!(decode(&encoded(&entry)), Ok(Line::Entry(entry)));
        }
    }

    #[test]
    fn no_attributes_make_a_line_too_long() {
        let room = LINE_SIZE_MAX - 2 * PAYLOAD_SIZE_LIMIT;
        for (name, value) in
            [("", &b"\xff"[..]), ("", b"\x01"), ("\x01\x01\x01\x01\x01", b""), ("", b"")]
        {
            let header = (name.to_owned(), Some(Bytes::from_static(value)));
            let count = (ATTRIBUTES_SIZE_MAX - 9) / (4 + name.len() + value.len());
            let attributes = Attributes { produced_ms: Some(0), headers: vec![header; count] };
            assert!(attributes.encode().is_ok());
            let (key, value) = (vec![0xff; KEY_SIZE_MAX].into(), Some("".into()));
            let line = encoded(&Entry {
                key,
                stamp: Some(STAMP),
                request: REQUEST,
                revision: Some(u64::MAX),
                attributes,
                value,
            });
            assert!(line.len() <= room, "{} bytes of {name:?}", line.len());
        }
    }

    proptest! {
        #[test]
        fn any_bytes_come_back(key in prop::collection::vec(any::<u8>(), 1..40), value: Vec<u8>) {
            comes_back(&key, Some(&value));
        }

        #[test]
        fn any_json_comes_back(value in "[\\[{][\\[\\]{}\":, 0-9ae.\\\\\n-]{0,20}") {
            comes_back(b"key", Some(value.as_bytes()));
        }

        #[test]
        fn any_line_is_read_or_refused(line in "\\{(\"(key|value|stamp|deleted|starling_export)\":[\"a0-9{}]{0,4},?){0,4}\\}") {
            let _ = decode(line.as_bytes());
        }
    }

    #[test]
    fn lines_that_were_written_by_others_are_read() {
        let entry = |line: &str| match decode(line.as_bytes()) {
            Ok(Line::Entry(entry)) => entry,
            other => panic!("{line}: {other:?}"),
        };
        let minimal = entry(r#" { "value" : 5, "more": [1], "key":"\u006b" } "#);
        assert_eq!((&minimal.key[..], minimal.stamp), (&b"k"[..], None));
        assert_eq!(minimal.request, None);
        assert_eq!(minimal.value.as_deref(), Some(&b"5"[..]));
        for (line, problem) in [
            (r#"{"value":1}"#, "'key'"),
            (r#"{"key":"k"}"#, "'value'"),
            (r#"{"key":"k","value":null}"#, "'value'"),
            (r#"{"key":"k","value":1,"deleted":true}"#, "'deleted'"),
            (r#"{"key":"","value":1}"#, "1 to 4096 bytes"),
            (r#"{"key":"k","value":1,"stamp":"1"}"#, "expected a stamp"),
            (r#"{"key":"k","value":1,"request":"1"}"#, "'request'"),
            (r#"{"key_base64":"?","value":1}"#, "symbol"),
            (r#"{"key":"k","value":1,"produced":"soon"}"#, "'produced'"),
            (r#"{"key":"k","value":1,"headers":[["a",{"base64":"?"}]]}"#, "symbol"),
            (r#"{"key":"k","val"#, "at byte"),
        ] {
            let said = decode(line.as_bytes()).unwrap_err();
            assert!(said.contains(problem), "{line}: {said}");
        }
    }

    #[test]
    fn the_document_shows_what_is_written() {
        let text = include_str!("../../EXPORT.md");
        let example: Vec<&str> = text.lines().filter(|line| line.starts_with("    {")).collect();
        let (first, rest) = example.split_first().unwrap();
        let head = Head::of_line(first.trim().as_bytes()).unwrap();
        assert_eq!(head.to_line(), format!("{}\n", first.trim()).as_bytes());
        let (last, entries) = rest.split_last().unwrap();
        assert_eq!(last_line(entries.len() as u64), format!("{}\n", last.trim()).as_bytes());
        for line in entries {
            let Ok(Line::Entry(entry)) = decode(line.trim().as_bytes()) else { panic!("{line}") };
            assert_eq!(encoded(&entry), format!("{}\n", line.trim()).as_bytes());
        }
    }

    #[test]
    fn settings_come_back_and_read_like_keyspace_show() {
        for log_retention in [LogRetention::Node, LogRetention::AgeMs(5), LogRetention::Forever] {
            let settings = KeyspaceSettings {
                name: "shop".into(),
                replication: 5,
                partitions: 4,
                write_level: Level::Any,
                read_level: Level::Count(4),
                durability: starling_client::Durability::Interval,
                history_versions_max: Some(3),
                history_age_ms_max: Some(1000),
                conditional_only: true,
                log_retention,
                log_bytes: Some(1 << 40),
            };
            let define = |settings| KeyspaceDefinition::new(settings).with_key_separator(b'#');
            let written = serde_json::to_value(Settings::from(&define(settings.clone()))).unwrap();
            assert_eq!(written, Value::from(json::keyspace(&define(settings.clone()))));
            let read: Settings = serde_json::from_value(written).unwrap();
            let renamed = KeyspaceSettings { name: "copy".into(), ..settings };
            assert_eq!(read.to_settings("copy"), Ok(define(renamed)));
        }
    }

    #[test]
    fn an_unknown_setting_matters_only_when_it_is_used() {
        let line = br#"{"starling_export":1,"keyspace":"a","settings":{"read_level":"ZONE"}}"#;
        let said = Head::of_line(line).unwrap().settings.unwrap().to_settings("a").unwrap_err();
        assert!(said.contains("'read_level' is 'ZONE'"), "{said}");
    }

    #[test]
    fn a_first_line_is_told_from_other_rows() {
        let head = Head::of_line(br#"{"keyspace":"a","starling_export":1}"#).unwrap();
        assert_eq!((head.format, head.history, head.keyspace.as_str()), (1, false, "a"));
        assert_eq!(Head::of_line(br#"{"starling_export":2,"keyspaces":["a"]}"#).unwrap().format, 2);
        for other in [&br#"{"id":1}"#[..], b"a,b", b"", br#"{"starling_export":"x"}"#] {
            assert_eq!(Head::of_line(other), None);
        }
    }
}
