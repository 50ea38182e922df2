//! A file for `starling import`, in any format, encoding and compression.
#![no_main]

use libfuzzer_sys::fuzz_target;
use starling_fuzz::seeds;

fuzz_target!(|data: &[u8]| seeds::check(starling_cli::fuzzing::import(data)));
