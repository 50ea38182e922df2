//! [`LastValue`]: the keyspaces that were decoded last, with their encoding.
//!
//! A node meets each new value several times: when it is proposed, when it is decided, in gossip, on
//! its way to the disk, and as the basis of the next proposal. Decoding and encoding take time in
//! proportion to the number of keyspaces, so they are done once.

use std::borrow::Cow;

use crate::keyspaces::Keyspaces;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct LastValue(Option<(Vec<u8>, Keyspaces)>);

impl LastValue {
    /// As [`Keyspaces::decode`].
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Option<Keyspaces> {
        if self.0.as_ref().is_none_or(|(known, _)| known.as_slice() != bytes) {
            self.0 = Some((bytes.to_vec(), Keyspaces::decode(bytes)?));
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

    use super::*;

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
