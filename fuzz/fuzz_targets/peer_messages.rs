//! Messages between nodes: what is decoded encodes to something that is decoded to the same.
#![no_main]

use libfuzzer_sys::fuzz_target;
use starling_core::peer::{Hello, PeerMessage};
use starling_wire::fuzzing::check_round_trip;

fuzz_target!(|data: &[u8]| {
    check_round_trip::<Hello>(data);
    check_round_trip::<PeerMessage>(data);
});
