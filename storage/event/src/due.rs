//! Values that are due later. See FORMAT.md, "Due values".
//!
//! A producer sets a due time with [`DUE_HEADER`], and the node that takes the write resolves it to an
//! absolute time. Queues skip that put. At the due time, the cluster writes the value again without the
//! header, unless the key has a newer event by then.
//!
//! Values fall due by the *expiry clock*, which is the cluster time less its jumps.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Action, Annotation, Attributes, Event, EventRef, RequestId, Role, SNAPSHOT_HEADER, Ttl,
    is_transaction_header,
};

/// The header of a put that is due later. Its value is the text of a [`DueTime`].
pub const DUE_HEADER: &str = "starling.due";
/// The header of the put that is written when a value has fallen due. Its value is the due time, in
/// milliseconds since the Unix epoch.
pub const WAS_DUE_HEADER: &str = "starling.was_due";

/// When a value is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DueTime {
    /// This many milliseconds after the write. Nodes never store this form.
    After(u64),
    /// At a fixed time.
    At {
        /// The cluster time, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// How far the cluster time had jumped when the value was written. The expiry clock
        /// is behind by this much.
        jumped_ms: u64,
    },
}

/// The text is not a [`DueTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Self::TEXT)]
pub struct ParseDueError;

impl ParseDueError {
    /// The error message.
    pub const TEXT: &str = "a due time is a whole number with the unit ms, s, m, h or d, such as 30m, or \
                            milliseconds since the Unix epoch, and at most 36500d ahead";
}

impl DueTime {
    /// The time that a producer names, in milliseconds since the Unix epoch.
    pub fn at(time_ms: u64) -> Self {
        Self::At { time_ms, jumped_ms: 0 }
    }

    /// Reads the due time from encoded attributes, without allocating memory.
    ///
    /// # Errors
    /// [`ParseDueError`] if the value of [`DUE_HEADER`] is not a due time.
    pub fn of(attributes: &[u8]) -> Result<Option<Self>, ParseDueError> {
        Attributes::last_header(attributes, DUE_HEADER).map(Self::of_header).transpose()
    }

    /// Reads the value of [`DUE_HEADER`].
    ///
    /// # Errors
    /// [`ParseDueError`].
    pub fn of_header(value: Option<&[u8]>) -> Result<Self, ParseDueError> {
        value.and_then(|value| str::from_utf8(value).ok()).ok_or(ParseDueError)?.parse()
    }

    /// Gives a put this due time, instead of any that its headers name.
    pub fn set(self, attributes: &mut Attributes) {
        attributes.headers.retain(|(name, _)| name != DUE_HEADER && name != WAS_DUE_HEADER);
        attributes.headers.push((DUE_HEADER.to_owned(), Some(self.to_string().into())));
    }

    /// The cluster time at which a value that is written at `now_ms` is due.
    pub fn time_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::After(delay_ms) => now_ms.saturating_add(delay_ms),
            Self::At { time_ms, .. } => time_ms,
        }
    }
}

impl FromStr for DueTime {
    type Err = ParseDueError;

    fn from_str(text: &str) -> Result<Self, ParseDueError> {
        let (time, jumped) = text.split_once(' ').unwrap_or((text, "0"));
        if let (Ok(time_ms), Ok(jumped_ms)) = (time.parse(), jumped.parse()) {
            return Ok(Self::At { time_ms, jumped_ms });
        }
        match text.parse() {
            Ok(Ttl::Ms(delay_ms)) => Ok(Self::After(delay_ms)),
            _ if text.strip_prefix('0').is_some_and(Ttl::is_unit) => Ok(Self::After(0)),
            _ => Err(ParseDueError),
        }
    }
}

impl fmt::Display for DueTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::After(delay_ms) => write!(f, "{delay_ms}ms"),
            Self::At { time_ms, jumped_ms: 0 } => write!(f, "{time_ms}"),
            Self::At { time_ms, jumped_ms } => write!(f, "{time_ms} {jumped_ms}"),
        }
    }
}

impl EventRef<'_> {
    /// The due time on the expiry clock, or `None` unless this is a put with a due time.
    pub fn due_ms(&self) -> Option<u64> {
        let Ok(Some(DueTime::At { time_ms, jumped_ms })) = DueTime::of(self.attributes) else {
            return None;
        };
        let is_value =
            self.action == Action::Put && Role::of(self.key, self.attributes) == Role::Plain;
        is_value.then(|| time_ms.saturating_sub(jumped_ms))
    }
}

impl Event {
    /// Whether it is a put that is due later.
    pub fn is_due_later(&self) -> bool {
        self.borrow().due_ms().is_some()
    }

    /// Whether it is the put that was written because its value fell due.
    pub fn has_fallen_due(&self) -> bool {
        Attributes::last_header(&self.attributes, WAS_DUE_HEADER).is_some()
    }

    /// The put that is written when this one has fallen due. The caller gives it a new stamp. `None`
    /// unless this event is due later.
    pub fn fallen_due(&self) -> Option<Self> {
        self.borrow().due_ms()?;
        let time_ms = DueTime::of(&self.attributes).ok()??.time_ms(0);
        let mut attributes = Attributes::decode(&self.attributes).ok()?;
        attributes.headers.retain(|(name, _)| {
            ![DUE_HEADER, SNAPSHOT_HEADER].contains(&name.as_str()) && !is_transaction_header(name)
        });
        attributes.headers.push((WAS_DUE_HEADER.to_owned(), Some(time_ms.to_string().into())));
        let deadline_ms = Annotation::of(&self.attributes).deadline_ms;
        let annotation = Annotation { deadline_ms, ..Annotation::default() };
        Some(Self {
            request: self.fallen_due_request_id(),
            repeated: false,
            attributes: annotation.attach(&attributes.encode().ok()?)?,
            ..self.clone()
        })
    }

    /// The request id of the put that is written when this value falls due. It is derived from the
    /// original write, so that the job has the same id if a restore or a retry makes the value fall due
    /// again. DO NOT CHANGE: workers store the ids of jobs.
    fn fallen_due_request_id(&self) -> RequestId {
        let write = if self.request.is_named() { self.request.hash() } else { self.id().hash() };
        let client = xxh3_64(&write.to_le_bytes()).max(1);
        RequestId { client, sequence: self.request.sequence }
    }
}

/// By how many bytes encoded attributes grow when their value falls due.
pub fn room_to_fall_due(encoded: &[u8]) -> usize {
    Attributes::last_header(encoded, DUE_HEADER)
        .map_or(0, |_| WAS_DUE_HEADER.len() - DUE_HEADER.len())
}

/// Encoded attributes without the value of their due time, which differs between the attempts of a
/// write. `None` if they have no due time.
pub(crate) fn without_due_time(encoded: &Bytes) -> Option<Bytes> {
    Attributes::last_header(encoded, DUE_HEADER)?;
    let mut attributes = Attributes::decode(encoded).ok()?;
    DueTime::After(0).set(&mut attributes);
    attributes.encode().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyspaceId, TRANSACTION_HEADER, TTL_MS_MAX};

    fn due_at(due: DueTime) -> Event {
        let header = |name: &str| (name.to_owned(), Some(Bytes::from("x")));
        let headers = vec![header("own"), header(TRANSACTION_HEADER), header(SNAPSHOT_HEADER)];
        let mut attributes = Attributes { headers, produced_ms: Some(3) };
        due.set(&mut attributes);
        let annotation =
            Annotation { deadline_ms: Some(900), revision: Some(4), ..Annotation::default() };
        Event {
            partition: 0,
            keyspace: KeyspaceId(1),
            key: "key".into(),
            stamp: "5.0@1".parse().unwrap(),
            request: RequestId { client: 7, sequence: 8 },
            repeated: true,
            action: Action::Put,
            attributes: annotation.attach(&attributes.encode().unwrap()).unwrap(),
            payload: "value".into(),
        }
    }

    #[test]
    fn a_due_time_is_a_delay_or_a_time() {
        for (text, due) in [
            ("0s", DueTime::After(0)),
            ("90s", DueTime::After(90_000)),
            ("36500d", DueTime::After(TTL_MS_MAX)),
            ("1700", DueTime::at(1700)),
            ("1700 5", DueTime::At { time_ms: 1700, jumped_ms: 5 }),
        ] {
            assert_eq!(text.parse(), Ok(due));
            assert_eq!(due.to_string().parse(), Ok(due));
        }
        for text in ["", "forever", "-1s", "1.5h", "36501d", "1 s", "0x", "tomorrow"] {
            assert_eq!(text.parse::<DueTime>(), Err(ParseDueError), "{text}");
        }
    }

    #[test]
    fn a_value_that_falls_due_keeps_only_what_its_producer_wrote() {
        let pending = due_at(DueTime::At { time_ms: 700, jumped_ms: 200 });
        assert_eq!(pending.borrow().due_ms(), Some(500));
        let due = pending.fallen_due().unwrap();
        let headers = Attributes::decode(&due.attributes).unwrap().headers;
        let expected = [("own", "x"), (WAS_DUE_HEADER, "700")];
        assert_eq!(headers, expected.map(|(name, value)| (name.into(), Some(value.into()))));
        let annotation = Annotation { deadline_ms: Some(900), ..Annotation::default() };
        assert_eq!((Annotation::of(&due.attributes), &due.payload), (annotation, &pending.payload));
        assert_eq!(due.fallen_due(), None);
        assert_ne!(due.request, pending.request);
        let restored = Event { keyspace: KeyspaceId(2), ..pending };
        assert_eq!(restored.fallen_due().unwrap().request, due.request);
    }

    #[test]
    fn the_attempts_of_a_write_do_not_differ_by_their_due_times() {
        let [first, second] = [700, 705].map(|ms| due_at(DueTime::at(ms)));
        assert_eq!(first.content_hash(), second.content_hash());
        assert_ne!(first.content_hash(), first.fallen_due().unwrap().content_hash());
        assert_eq!(first.fallen_due().unwrap().request, second.fallen_due().unwrap().request);
    }
}
