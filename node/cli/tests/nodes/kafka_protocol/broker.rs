//! [`Broker`]: a connection that speaks any version of Kafka's requests, given as JSON.
//!
//! `messages.json` has the layouts of `common/message` in Apache Kafka's `kafka-clients` 4.4.0,
//! without tagged fields. A field is its name, its type, its first and last version, and then its
//! default or the fields of its items. Bytes are given as text, and batches and ids as numbers.
//! A structure
//! that is always null is given as its first byte.

use std::net::SocketAddr;
use std::sync::LazyLock;

use bytes::{Buf, BufMut};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::in_time;

pub(super) static MESSAGES: LazyLock<Map<String, Value>> =
    LazyLock::new(|| serde_json::from_str(include_str!("messages.json")).unwrap());

pub(super) fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or_else(|| panic!("{value} is no number"))
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no array"))
}

/// The size of a type of numbers, in bytes.
fn width(kind: &str) -> Option<usize> {
    Some(kind.strip_prefix("int")?.parse::<usize>().unwrap() / 8)
}

#[derive(Clone, Copy)]
struct Layout {
    version: i64,
    is_flexible: bool,
}

impl Layout {
    fn of(name: &str, version: i64) -> Self {
        Self { version, is_flexible: number(&MESSAGES[name]["flexible"]) <= version }
    }

    fn fields(self, all: &Value) -> impl Iterator<Item = (&str, &str, Option<&Value>)> {
        let has = move |it: &&Value| (number(&it[2])..=number(&it[3])).contains(&self.version);
        let fields = items(all).iter().filter(has);
        fields.map(|it| (it[0].as_str().unwrap(), it[1].as_str().unwrap(), it.get(4)))
    }

    fn put_length(self, kind: &str, length: Option<usize>, out: &mut Vec<u8>) {
        let length = length.map_or(-1, |length| i64::try_from(length).unwrap());
        if self.is_flexible {
            let mut rest = length + 1;
            while 0x80 <= rest {
                out.push(rest.to_le_bytes()[0] | 0x80);
                rest >>= 7;
            }
            out.put_int(rest, 1);
        } else {
            out.put_int(length, if kind == "string" { 2 } else { 4 });
        }
    }

    fn put_all(self, fields: &Value, given: &Value, out: &mut Vec<u8>) {
        for (name, kind, more) in self.fields(fields) {
            let empty = match kind {
                "bool" => json!(false),
                "uuid" => json!(vec![0; 16]),
                _ if kind.starts_with("[]") => json!([]),
                _ if width(kind).is_some() => json!(0),
                _ => json!(""),
            };
            let default = more.filter(|_| kind != "[]").unwrap_or(&empty);
            self.put(kind, more, given.get(name).unwrap_or(default), out);
        }
        if self.is_flexible {
            out.push(0);
        }
    }

    fn put(self, kind: &str, fields: Option<&Value>, value: &Value, out: &mut Vec<u8>) {
        match value {
            Value::Null => self.put_length(kind, None, out),
            Value::Bool(flag) => out.push((*flag).into()),
            Value::Number(_) => out.put_int(number(value), width(kind).unwrap()),
            Value::String(text) => {
                self.put_length(kind, Some(text.len()), out);
                out.put_slice(text.as_bytes());
            }
            Value::Array(id) if kind == "uuid" => {
                out.extend(id.iter().map(|byte| u8::try_from(number(byte)).unwrap()));
            }
            Value::Array(bytes) if kind == "records" => {
                self.put_length(kind, Some(bytes.len()), out);
                out.extend(bytes.iter().map(|byte| u8::try_from(number(byte)).unwrap()));
            }
            Value::Array(all) => {
                self.put_length(kind, Some(all.len()), out);
                for item in all {
                    self.put(&kind[2..], fields, item, out);
                }
            }
            Value::Object(_) => self.put_all(fields.unwrap(), value, out),
        }
    }

    fn take_length(self, kind: &str, bytes: &mut &[u8]) -> Option<usize> {
        if !self.is_flexible {
            return usize::try_from(bytes.get_int(if kind == "string" { 2 } else { 4 })).ok();
        }
        let (mut length, mut shift) = (0_usize, 0);
        loop {
            let byte = bytes.get_u8();
            length |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                return length.checked_sub(1);
            }
        }
    }

    fn take_all(self, fields: &Value, bytes: &mut &[u8]) -> Value {
        let mut all = Map::new();
        for (name, kind, more) in self.fields(fields) {
            all.insert(name.to_owned(), self.take(kind, more, bytes));
        }
        assert!(!self.is_flexible || bytes.get_u8() == 0, "there are no tagged fields");
        all.into()
    }

    fn take(self, kind: &str, fields: Option<&Value>, bytes: &mut &[u8]) -> Value {
        if let Some(width) = width(kind) {
            return bytes.get_int(width).into();
        }
        match kind {
            "" => self.take_all(fields.unwrap(), bytes),
            "bool" => (bytes.get_u8() != 0).into(),
            "uuid" => bytes.copy_to_bytes(16).to_vec().into(),
            _ => match (self.take_length(kind, bytes), kind.strip_prefix("[]")) {
                (None, _) => Value::Null,
                (Some(count), Some(item)) => {
                    (0..count).map(|_| self.take(item, fields, bytes)).collect()
                }
                (Some(size), None) => String::from_utf8_lossy(&bytes.copy_to_bytes(size)).into(),
            },
        }
    }
}

/// See the module documentation.
pub(super) struct Broker(TcpStream);

impl Broker {
    pub(super) async fn at(address: SocketAddr) -> Self {
        Self(in_time(TcpStream::connect(address)).await.unwrap())
    }

    /// Sends bytes behind their size.
    pub(super) async fn send_frame(&mut self, bytes: &[u8]) {
        let size = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        in_time(self.0.write_all(&[&size[..], bytes].concat())).await.unwrap();
    }

    /// Waits for the beginning of an answer, and leaves it unread.
    pub(super) async fn is_answered(&self) -> bool {
        in_time(self.0.peek(&mut [0])).await.unwrap() > 0
    }

    /// `None` if the connection has ended.
    pub(super) async fn take_frame(&mut self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; in_time(self.0.read_u32()).await.ok()? as usize];
        in_time(self.0.read_exact(&mut bytes)).await.unwrap();
        Some(bytes)
    }

    /// Sends a request. Fields that are not given have their defaults, and those that the version
    /// does not have are left out.
    pub(super) async fn send(&mut self, name: &str, version: i64, request: &Value) {
        let layout = Layout::of(name, version);
        let mut out = Vec::new();
        out.put_int(number(&MESSAGES[name]["key"]), 2);
        out.put_int(version, 2);
        // The number of the request, and the client's name.
        out.put_slice(b"\0\0\0\x07\0\x04test");
        out.extend(layout.is_flexible.then_some(0));
        layout.put_all(&MESSAGES[name]["request"], request, &mut out);
        self.send_frame(&out).await;
    }

    /// The answer to a request, which has to end with its last field.
    pub(super) async fn answer(&mut self, name: &str, version: i64) -> Value {
        let layout = Layout::of(name, version);
        let frame = self.take_frame().await;
        let frame = frame.unwrap_or_else(|| panic!("{name} {version} is not answered"));
        let mut bytes = &frame[..];
        assert_eq!(bytes.get_u32(), 7);
        bytes.advance(usize::from(layout.is_flexible && name != "ApiVersions"));
        let answer = layout.take_all(&MESSAGES[name]["response"], &mut bytes);
        assert!(bytes.is_empty(), "{name} {version} has {bytes:?} after {answer}");
        answer
    }

    pub(super) async fn ask(&mut self, name: &str, version: i64, request: Value) -> Value {
        self.send(name, version, &request).await;
        self.answer(name, version).await
    }
}
