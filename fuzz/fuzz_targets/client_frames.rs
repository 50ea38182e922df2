//! Bytes of a stream, in pieces, and the messages in its frames.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| starling_wire::fuzzing::client_frames(data));
