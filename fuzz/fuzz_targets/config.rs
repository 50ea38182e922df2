//! A node's configuration file. What is taken is written as a file that is taken again and says the
//! same.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| starling_node::config::fuzzing::file(text));
