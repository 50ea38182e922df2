//! A batch of a Kafka producer, in any compression.
#![no_main]

use libfuzzer_sys::fuzz_target;
use starling_fuzz::seeds;

fuzz_target!(|data: &[u8]| seeds::check(starling_storage::fuzzing::record_batch(data)));
