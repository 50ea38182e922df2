//! A request of Kafka's protocol, of any kind and version.
#![no_main]

use libfuzzer_sys::fuzz_target;
use starling_fuzz::seeds;

fuzz_target!(|data: &[u8]| seeds::check(starling_node::fuzzing::kafka_request(data)));
