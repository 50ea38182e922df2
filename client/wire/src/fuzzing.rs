//! Fuzz targets: the messages of clients. The feature `fuzzing` is only for `fuzz/`.

use std::fmt::Debug;

use crate::codec::{self, bincode};
use crate::frame::{FrameDecoder, FrameKind};
use crate::{ChangesItem, ChangesRequest, Request, Response, Topology, WireError};

/// Bytes of a stream, in pieces, and the messages in its frames.
pub fn client_frames(data: &[u8]) {
    let Some((&piece, stream)) = data.split_first() else { return };
    let mut decoder = FrameDecoder::new(64 << 10);
    for piece in stream.chunks(usize::from(piece).max(1)) {
        decoder.push(piece);
        loop {
            match decoder.next_frame() {
                Ok(None) => break,
                Err(_) => return,
                Ok(Some(frame)) => match frame.kind {
                    FrameKind::Request => drop(codec::decode::<Request>(frame.body)),
                    FrameKind::Response => {
                        drop(codec::decode::<Result<Response, WireError>>(frame.body));
                    }
                    FrameKind::ChangesRequest => drop(codec::decode::<ChangesRequest>(frame.body)),
                    FrameKind::ChangesItem => drop(codec::decode::<ChangesItem>(frame.body)),
                    _ => {}
                },
            }
        }
    }
}

/// Messages between clients and nodes: what is decoded encodes to something that is decoded to the
/// same.
pub fn client_messages(data: &[u8]) {
    let Some((&kind, body)) = data.split_first() else { return };
    match kind % 6 {
        0 => check_round_trip::<Request>(body),
        1 => check_round_trip::<Response>(body),
        2 => check_round_trip::<ChangesRequest>(body),
        3 => check_round_trip::<ChangesItem>(body),
        4 => check_round_trip::<Topology>(body),
        _ => check_round_trip::<WireError>(body),
    }
}

/// Checks that a message, if the bytes hold one, is decoded to the same after it is encoded again.
pub fn check_round_trip<T>(bytes: &[u8])
where
    T: bincode::Encode + for<'de> bincode::BorrowDecode<'de, ()> + Debug + PartialEq,
{
    if let Ok(message) = codec::decode::<T>(bytes) {
        let mut again = Vec::new();
        codec::encode(&message, &mut again);
        assert_eq!(codec::decode::<T>(&again).as_ref(), Ok(&message));
    }
}
