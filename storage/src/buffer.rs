//! Room in a byte buffer, for a read or a codec to fill.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Buffers above this size are filled one at a time.
const CONCURRENT_BYTES_MAX: usize = 2 << 20;

static ZEROS: [u8; 4096] = [0; 4096];

/// Like `bytes.resize(len, 0)`, but also fast in the unoptimized build of the demo and the tests, where
/// that would write one byte at a time.
pub(crate) fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.reserve(len - bytes.len());
    while bytes.len() < len {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(len - bytes.len())]);
    }
}

/// Waits until a buffer of `size` bytes may be allocated and filled. Hold the result meanwhile.
///
/// A node checks its memory after each read. Without turns, each of its many reading threads could
/// allocate for a large value before the first check.
pub(crate) fn turn_to_fill(size: usize) -> Option<MutexGuard<'static, ()>> {
    static TURN: Mutex<()> = Mutex::new(());
    (size > CONCURRENT_BYTES_MAX).then(|| TURN.lock().unwrap_or_else(PoisonError::into_inner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resizes_as_a_vector_does() {
        for len in [0, 2, 3, 4, 4099, 4100, 20_000] {
            let (mut bytes, mut expected) = (vec![7; 3], vec![7; 3]);
            resize(&mut bytes, len);
            expected.resize(len, 0);
            assert_eq!(bytes, expected);
        }
    }
}
