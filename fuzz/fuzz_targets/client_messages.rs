//! Messages between clients and nodes: what is decoded encodes to something that is decoded to the
//! same.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| starling_wire::fuzzing::client_messages(data));
