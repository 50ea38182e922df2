//! The answer to a write that repeats the id of an earlier one, but is not the same.

use bincode::{BorrowDecode, Encode};

use crate::codec::{List, WireStamp};
use crate::{ErrorCode, REQUEST_ID_REUSED, Response, WireError};

/// The first version of the protocol that has [`Response::Repeated`].
const REPEATED_FROM: u16 = 4;

/// How a retry varies from the first request under its id. By default it does not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Variation {
    /// It is known to ask for something else, which was not done.
    pub differs: bool,
    /// For an append whose keys come in another order: for each key that has events, how many
    /// events of the first request are before those of the key. Otherwise empty.
    pub places: List<u16>,
}

/// The answer that the first request under an id has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum FirstAnswer {
    /// As [`Response::Written`].
    Written {
        /// The stamp of the event.
        stamp: WireStamp,
        /// The key has a newer event.
        superseded: bool,
        /// How many home replicas had acknowledged it.
        acks: u8,
        /// The event may come out of stamp order in its partition's log.
        late: bool,
    },
    /// As [`Response::Appended`].
    Appended {
        /// The partition of the keyspace.
        partition: u32,
        /// The stamp of the first event.
        stamp: WireStamp,
        /// Its offset, if the log still has it.
        offset: Option<u64>,
        /// Its revision, in an ordered keyspace.
        revision: Option<u64>,
    },
    /// As [`Response::Updated`] without a value.
    Updated {
        /// The stamp of the event.
        stamp: WireStamp,
    },
}

impl FirstAnswer {
    /// The response to a request that varies in this way from the first.
    pub fn with(self, variation: Variation) -> Response {
        if variation == Variation::default() {
            self.into()
        } else {
            Response::Repeated { first: self, variation }
        }
    }
}

impl From<FirstAnswer> for Response {
    fn from(first: FirstAnswer) -> Self {
        match first {
            FirstAnswer::Written { stamp, superseded, acks, late } => {
                Self::Written { stamp, superseded, acks, late }
            }
            FirstAnswer::Appended { partition, stamp, offset, revision } => {
                Self::Appended { partition, stamp, offset, revision }
            }
            FirstAnswer::Updated { stamp } => Self::Updated { stamp, payload: None },
        }
    }
}

impl Response {
    /// The reverse of [`FirstAnswer::with`]. Other responses stay as they are.
    pub fn split_variation(self) -> (Self, Variation) {
        match self {
            Self::Repeated { first, variation } => (first.into(), variation),
            other => (other, Variation::default()),
        }
    }

    /// What a client of this version of the protocol gets instead. An old one would derive wrong
    /// stamps for an append whose keys come in another order, so that is refused.
    #[must_use]
    pub fn for_protocol(self, protocol: u16) -> Self {
        if let Self::Queue(response) = self {
            return Self::Queue(if protocol < 5 { response.for_protocol_4() } else { response });
        }
        if protocol < 5 && matches!(self, Self::TransactionRefusedFor { .. }) {
            return self.without_found_value();
        }
        if REPEATED_FROM <= protocol {
            return self;
        }
        let (response, variation) = self.split_variation();
        if variation.places.is_empty() {
            response
        } else {
            Self::Error(WireError::new(ErrorCode::Malformed, REQUEST_ID_REUSED))
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::Stamp;

    use super::*;

    #[test]
    fn an_old_client_gets_only_responses_that_it_knows() {
        let first = FirstAnswer::Updated { stamp: Stamp::ZERO.into() };
        let differing = first.with(Variation { differs: true, places: List::default() });
        assert_eq!(differing.clone().for_protocol(4), differing);
        assert_eq!(differing.for_protocol(3), Response::from(first));
        let reordered = first.with(Variation { differs: false, places: vec![1, 0].into() });
        assert!(matches!(reordered.for_protocol(3), Response::Error(_)));
    }
}
