//! Room in a byte buffer, for a read or a codec to fill.

static ZEROS: [u8; 4096] = [0; 4096];

/// As `bytes.resize(len, 0)`, which writes one byte at a time unless it is optimized. With large
/// values, that is most of a node's work in the build of the demo and the tests.
pub(crate) fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.reserve(len - bytes.len());
    while bytes.len() < len {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(len - bytes.len())]);
    }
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
