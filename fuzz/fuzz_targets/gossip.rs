//! Datagrams and messages of gossip, in a row, to a node that knows some others.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| starling_gossip::fuzzing::messages(data));
