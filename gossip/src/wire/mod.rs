//! The encoding of the protocol: the reader, and the fields shared by messages. `FORMAT.md`
//! documents it; each file here is one kind of message.
//!
//! Invariants:
//!
//! - Decoding never panics, and allocates no more than the input justifies: a count is checked
//!   against the remaining bytes first.
//! - A message that decodes re-encodes to the same bytes: nothing is skipped, and trailing bytes
//!   are an error.
//! - Decoding borrows; nothing is copied before the whole message has been validated.

mod describe;
pub(crate) mod message;
pub(crate) mod push_pull;
pub(crate) mod rumour;
#[cfg(test)]
mod tests;

pub use describe::describe;

use starling_clock::{NodeId, Stamp};

use crate::limits::{
    ADDRESS_SIZE_MAX, EXTRA_SIZE_MAX, INCARNATION_MAX, REGISTER_NAME_SIZE_MAX,
    REGISTER_VALUE_SIZE_MAX, SOFTWARE_SIZE_MAX, ZONE_SIZE_MAX,
};
use crate::{NodeState, Register};

/// The version of all messages. Readers refuse any other.
pub(crate) const VERSION: u8 = 1;

/// Why bytes are not a valid message. None of it was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message is incomplete.
    #[error("gossip message is cut short")]
    Short,
    /// The message is longer than allowed.
    #[error("gossip message of {size} bytes is over the limit of {limit}")]
    TooLong {
        /// Its size.
        size: usize,
        /// The bound.
        limit: usize,
    },
    /// The format version is unknown.
    #[error("gossip message of format version {0}, this node speaks 1")]
    Version(u8),
    /// The connection's certificate names another node than the message does.
    #[error("gossip message of node {claimed} came over the connection of node {from}")]
    Sender {
        /// The node named by the certificate.
        from: NodeId,
        /// The node named by the message.
        claimed: NodeId,
    },
    /// A field is malformed.
    #[error("gossip message is malformed: {0}")]
    Malformed(&'static str),
}

/// Reads fields from the front of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Checks the size of a message, and reads its version.
    pub(crate) fn new(bytes: &'a [u8], limit: usize) -> Result<Self, DecodeError> {
        if bytes.len() > limit {
            return Err(DecodeError::TooLong { size: bytes.len(), limit });
        }
        let (&version, rest) = bytes.split_first().ok_or(DecodeError::Short)?;
        if version == VERSION { Ok(Self { rest }) } else { Err(DecodeError::Version(version)) }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(*head)
    }

    pub(crate) fn bytes(&mut self, size: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.rest.split_at_checked(size).ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn node(&mut self) -> Result<NodeId, DecodeError> {
        self.u64().map(NodeId)
    }

    pub(crate) fn incarnation(&mut self) -> Result<u64, DecodeError> {
        let incarnation = self.u64()?;
        if incarnation > INCARNATION_MAX {
            return Err(DecodeError::Malformed("incarnation"));
        }
        Ok(incarnation)
    }

    pub(crate) fn stamp(&mut self) -> Result<Stamp, DecodeError> {
        Stamp::from_bytes(self.array()?).ok_or(DecodeError::Malformed("stamp"))
    }

    /// A text of at most `limit` bytes after a one-byte length.
    fn text(&mut self, limit: usize, field: &'static str) -> Result<&'a str, DecodeError> {
        let size = usize::from(self.u8()?);
        if size > limit {
            return Err(DecodeError::Malformed(field));
        }
        std::str::from_utf8(self.bytes(size)?).map_err(|_| DecodeError::Malformed(field))
    }

    /// At most `limit` bytes after a two-byte length.
    fn blob(&mut self, limit: usize, field: &'static str) -> Result<&'a [u8], DecodeError> {
        let size = usize::from(self.u16()?);
        if size > limit {
            return Err(DecodeError::Malformed(field));
        }
        self.bytes(size)
    }

    pub(crate) fn register_name(&mut self) -> Result<&'a str, DecodeError> {
        let name = self.text(REGISTER_NAME_SIZE_MAX, "register name")?;
        if name.is_empty() {
            return Err(DecodeError::Malformed("register name"));
        }
        Ok(name)
    }

    fn register_value(&mut self) -> Result<&'a [u8], DecodeError> {
        let size = self.u32()? as usize;
        if size > REGISTER_VALUE_SIZE_MAX {
            return Err(DecodeError::Malformed("register value"));
        }
        self.bytes(size)
    }

    /// The message must end here.
    pub(crate) fn end(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Malformed("trailing bytes")) }
    }
}

/// A node state as encoded in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateView<'a> {
    address: &'a str,
    zone: &'a str,
    weight: u32,
    software: &'a str,
    protocol: u16,
    epoch: u64,
    ring_digest: u64,
    load: u32,
    extra: &'a [u8],
}

impl<'a> StateView<'a> {
    pub(crate) fn of(state: &'a NodeState) -> Self {
        Self {
            address: &state.address,
            zone: &state.zone,
            weight: state.weight,
            software: &state.software,
            protocol: state.protocol,
            epoch: state.epoch,
            ring_digest: state.ring_digest,
            load: state.load,
            extra: &state.extra,
        }
    }

    pub(crate) fn to_state(self) -> NodeState {
        NodeState {
            address: self.address.into(),
            zone: self.zone.into(),
            weight: self.weight,
            software: self.software.into(),
            protocol: self.protocol,
            epoch: self.epoch,
            ring_digest: self.ring_digest,
            load: self.load,
            extra: self.extra.into(),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            address: reader.text(ADDRESS_SIZE_MAX, "address")?,
            zone: reader.text(ZONE_SIZE_MAX, "zone")?,
            weight: reader.u32()?,
            software: reader.text(SOFTWARE_SIZE_MAX, "software")?,
            protocol: reader.u16()?,
            epoch: reader.u64()?,
            ring_digest: reader.u64()?,
            load: reader.u32()?,
            extra: reader.blob(EXTRA_SIZE_MAX, "extra")?,
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_text(self.address, out);
        put_text(self.zone, out);
        out.extend_from_slice(&self.weight.to_le_bytes());
        put_text(self.software, out);
        out.extend_from_slice(&self.protocol.to_le_bytes());
        out.extend_from_slice(&self.epoch.to_le_bytes());
        out.extend_from_slice(&self.ring_digest.to_le_bytes());
        out.extend_from_slice(&self.load.to_le_bytes());
        put_blob(self.extra, out);
    }
}

/// A register as encoded in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegisterView<'a> {
    pub(crate) name: &'a str,
    pub(crate) stamp: Stamp,
    pub(crate) value: &'a [u8],
}

impl<'a> RegisterView<'a> {
    pub(crate) const SIZE_MIN: usize = 1 + 1 + Stamp::SIZE + 4;

    pub(crate) fn of(register: &'a Register) -> Self {
        Self { name: &register.name, stamp: register.stamp, value: &register.value }
    }

    pub(crate) fn to_register(self) -> Register {
        Register { name: self.name.into(), stamp: self.stamp, value: self.value.into() }
    }

    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: reader.register_name()?,
            stamp: reader.stamp()?,
            value: reader.register_value()?,
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_text(self.name, out);
        out.extend_from_slice(&self.stamp.to_bytes());
        let size = u32::try_from(self.value.len()).expect("checked when it came in");
        out.extend_from_slice(&size.to_le_bytes());
        out.extend_from_slice(self.value);
    }

    pub(crate) fn encoded_size(&self) -> usize {
        1 + self.name.len() + Stamp::SIZE + 4 + self.value.len()
    }
}

pub(crate) fn put_u64(value: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// # Panics
/// If the text is longer than 255 bytes; callers check their input.
pub(crate) fn put_text(text: &str, out: &mut Vec<u8>) {
    let size = u8::try_from(text.len()).expect("checked when it came in");
    out.push(size);
    out.extend_from_slice(text.as_bytes());
}

fn put_blob(bytes: &[u8], out: &mut Vec<u8>) {
    let size = u16::try_from(bytes.len()).expect("checked when it came in");
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(bytes);
}
