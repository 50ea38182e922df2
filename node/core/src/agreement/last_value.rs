//! [`LastValue`]: the keyspaces that were decoded last, with their encoding.
//!
//! A node meets each new value several times: when it is proposed, when it is decided, in gossip, on
//! its way to the disk, and as the basis of the next proposal. Decoding and encoding take time in
//! proportion to the number of keyspaces, so they are done once, and a value that only adds
//! keyspaces shares the others with the one before.

use std::borrow::Cow;

use crate::keyspaces::Keyspaces;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct LastValue(Option<(Vec<u8>, Keyspaces)>);

impl LastValue {
    /// As [`Keyspaces::decode`].
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Option<Keyspaces> {
        if self.0.as_ref().is_none_or(|(known, _)| known.as_slice() != bytes) {
            let decoded = match &self.0 {
                Some((_, last)) => last.decode_successor(bytes),
                None => Keyspaces::decode(bytes),
            };
            self.0 = Some((bytes.to_vec(), decoded?));
        }
        self.0.as_ref().map(|(_, keyspaces)| keyspaces.clone())
    }

    /// As [`Keyspaces::encode`]. A value has only one encoding that decodes.
    pub(super) fn encode(&self, keyspaces: &Keyspaces) -> Cow<'_, [u8]> {
        match &self.0 {
            Some((bytes, known)) if known == keyspaces => Cow::Borrowed(bytes.as_slice()),
            _ => Cow::Owned(keyspaces.encode()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use starling_clock::{HybridTime, NodeId, Stamp};

    use super::*;
    use crate::keyspaces::{Change, KeyspaceSpec};

    #[test]
    fn a_creation_decodes_only_the_new_keyspace_and_other_changes_come_out_right() {
        let (mut keyspaces, mut last) = (Keyspaces::new(1), LastValue::default());
        let mut decode_after = |change: Change, ms| {
            keyspaces.apply(&change, Stamp::new(HybridTime::new(ms, 0), NodeId(1)), 1).unwrap();
            let decoded = last.decode(&keyspaces.encode()).unwrap();
            assert_eq!(Some(&decoded), Keyspaces::decode(&keyspaces.encode()).as_ref());
            decoded
        };
        let create = |number: u64| Change::Create(KeyspaceSpec::named(&format!("k{number}")));
        let mut before = decode_after(create(1), 1);
        for number in 2..20 {
            let after = decode_after(create(number), number);
            let is_shared = |known| after.iter().any(|keyspace| Arc::ptr_eq(keyspace, known));
            assert!(before.iter().all(is_shared), "{number}");
            before = after;
        }
        for (number, is_kept) in [(3, false), (4, true)] {
            decode_after(
                Change::Drop { name: format!("k{number}"), id: None, is_kept },
                10 * number,
            );
            decode_after(create(number), 10 * number + 1);
        }
        // Several creations in one ballot have the same stamps.
        for number in 50..60 {
            decode_after(create(number), 50);
        }
    }

    #[test]
    fn a_value_is_decoded_once_and_never_taken_for_another() {
        let [one, other] = [1, 3].map(Keyspaces::new);
        let mut last = LastValue::default();
        let first = last.decode(&one.encode()).unwrap();
        assert_eq!(last.decode(b"malformed"), None);
        let again = last.decode(&one.encode()).unwrap();
        assert!(Arc::ptr_eq(first.get("default").unwrap(), again.get("default").unwrap()));
        assert!(
            matches!(last.encode(&again), Cow::Borrowed(bytes) if bytes == one.encode().as_slice())
        );
        assert_eq!(last.encode(&other).into_owned(), other.encode());
        assert_eq!(last.decode(&other.encode()), Some(other));
    }
}
