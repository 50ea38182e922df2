//! What the events of a transaction carry: their request ids, and headers that name the transaction
//! and the moment at which it took effect. See FORMAT.md, "Events of transactions".

use starling_clock::Stamp;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{ATTRIBUTES_SIZE_MAX, Annotation, Attributes, Event, KeyspaceId, RequestId};

/// The header that has the id of an event's transaction, [as text](RequestId::to_text).
pub const TRANSACTION_HEADER: &str = "starling.transaction";
/// The header that says how many events the transaction has written, in all keyspaces together.
pub const TRANSACTION_EVENTS_HEADER: &str = "starling.transaction.events";
/// The header that has the stamp of the transaction's decision, a space, and the event's own stamp.
/// The own stamp makes the header void on any other event to which a program copies it.
const DECIDED_HEADER: &str = "starling.decided";

/// Whether a header says which transaction has written its event. A value that is derived from that
/// event must not inherit the header.
pub fn is_transaction_header(name: &str) -> bool {
    [TRANSACTION_HEADER, TRANSACTION_EVENTS_HEADER, DECIDED_HEADER].contains(&name)
}

impl RequestId {
    /// The request id of what this transaction writes to a key. It depends neither on the other keys
    /// nor on the keyspace's id, which a restore changes. It does depend on the keyspace's name,
    /// because consumers tell changes apart by their request ids and keys.
    /// DO NOT CHANGE: nodes recognize retries by these ids.
    #[must_use]
    pub fn of_step(self, keyspace: &str, key: &[u8]) -> Self {
        let hash = xxh3_64_with_seed(key, xxh3_64_with_seed(keyspace.as_bytes(), 0));
        Self { client: self.client.wrapping_add(hash).max(1), ..self }
    }

    /// The same in data format 5. DO NOT CHANGE: nodes recognize retries by these ids.
    #[must_use]
    pub fn of_key(self, keyspace: KeyspaceId, key: &[u8]) -> Self {
        let hash = xxh3_64_with_seed(key, keyspace.0);
        Self { client: self.client.wrapping_add(hash).max(1), ..self }
    }
}

impl Attributes {
    /// The id in the header [`TRANSACTION_HEADER`].
    pub(crate) fn transaction(&self) -> Option<RequestId> {
        RequestId::from_text(str::from_utf8(self.header(TRANSACTION_HEADER)?).ok()?)
    }

    /// The stamp at which the event with these attributes and this stamp took effect. All events of a
    /// transaction take effect together: at its decision, or at its first event if it has one log.
    pub fn effective_stamp(encoded: &bytes::Bytes, stamp: Stamp) -> Stamp {
        let attributes = Self::decode(encoded).unwrap_or_default();
        if attributes.transaction().is_none() {
            return stamp;
        }
        let first = || crate::sibling(stamp, -i64::from(Annotation::of(encoded).part.before));
        attributes.decision(stamp).unwrap_or_else(first)
    }

    fn decision(&self, own: Stamp) -> Option<Stamp> {
        let (decision, named) =
            str::from_utf8(self.header(DECIDED_HEADER)?).ok()?.split_once(' ')?;
        (named.parse() == Ok(own)).then(|| decision.parse().ok())?
    }
}

impl Event {
    /// The request id that data format 5 would have given this event of a transaction, which is at
    /// `place` among the events of its key.
    pub fn request_in_format_5(&self, place: u16) -> Option<RequestId> {
        Some(self.transaction()?.of_key(self.keyspace, &self.key).of_part(place))
    }

    /// The id in the header [`TRANSACTION_HEADER`].
    pub fn transaction(&self) -> Option<RequestId> {
        Attributes::decode(&self.attributes).ok()?.transaction()
    }

    /// The stamp of the decision that has committed this event, if the event has it.
    pub fn decision(&self) -> Option<Stamp> {
        Attributes::decode(&self.attributes).ok()?.decision(self.stamp)
    }

    /// Stores the stamp of the decision in an event that has its final stamp, unless the event's own
    /// headers leave no room.
    pub fn set_decision(&mut self, decision: Stamp) {
        let Ok(mut attributes) = Attributes::decode(&self.attributes) else { return };
        let value = format!("{decision} {}", self.stamp);
        attributes.headers.push((DECIDED_HEADER.to_owned(), Some(value.into())));
        let encoded = attributes.encode().ok();
        let encoded = encoded.filter(|it| it.len() + Annotation::SIZE_MAX <= ATTRIBUTES_SIZE_MAX);
        if let Some(new) = encoded.and_then(|it| Annotation::of(&self.attributes).attach(&it)) {
            self.attributes = new;
        }
    }

    /// Like [`Self::content_hash`], but without the headers of transactions, which may differ between
    /// two sendings of the same steps.
    pub fn step_hash(&self) -> Option<u64> {
        self.content_hash()?;
        let mut attributes = Attributes::decode(&self.attributes).ok()?;
        attributes.headers.retain(|(name, _)| !is_transaction_header(name));
        Self { attributes: attributes.encode().ok()?, ..self.clone() }.content_hash()
    }

    /// How many events the transaction of this event has written.
    pub fn transaction_events(&self) -> Option<u64> {
        let attributes = Attributes::decode(&self.attributes).ok()?;
        str::from_utf8(attributes.header(TRANSACTION_EVENTS_HEADER)?).ok()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Action, Part, sibling};

    const ID: RequestId = RequestId { client: 0xab, sequence: 2 };

    /// The second event of an append that a transaction has written.
    fn second_event() -> Event {
        let headers = vec![(TRANSACTION_HEADER.to_owned(), Some(ID.to_text().into()))];
        let attributes = Attributes { headers, produced_ms: None }.encode().unwrap();
        let part = Part { before: 1, ..Part::default() };
        Event {
            partition: 0,
            keyspace: KeyspaceId(7),
            key: "ada".into(),
            stamp: sibling(Stamp::ZERO, 9),
            request: ID.of_step("accounts", b"ada"),
            repeated: false,
            action: Action::Put,
            attributes: Annotation { part, ..Annotation::default() }.attach(&attributes).unwrap(),
            payload: Bytes::new(),
        }
    }

    #[test]
    fn the_ids_of_steps_never_change() {
        assert_eq!(ID.of_step("accounts", b"ada").to_text(), "2d8d18ec09c16f14-2");
        assert_ne!(ID.of_step("accounts", b"ada"), ID.of_step("orders", b"ada"));
    }

    #[test]
    fn an_event_takes_effect_at_its_decision_but_a_copy_of_its_headers_does_not() {
        let effective = |event: &Event| Attributes::effective_stamp(&event.attributes, event.stamp);
        let mut event = second_event();
        assert_eq!(effective(&event), sibling(event.stamp, -1));
        let hash = event.step_hash();
        event.set_decision(sibling(Stamp::ZERO, 3));
        assert_eq!(effective(&event), sibling(Stamp::ZERO, 3));
        assert_eq!(event.step_hash(), hash);

        let attributes = Annotation::strip(&event.attributes);
        let copy = Event { stamp: sibling(Stamp::ZERO, 20), attributes, ..event };
        assert_eq!(effective(&copy), copy.stamp);
    }
}
