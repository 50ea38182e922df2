//! A table with damage anywhere, behind checksums that are not looked at: opened, walked, asked for
//! keys.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::fuzzing::{Template, read_directory};

static TEMPLATE: LazyLock<Template> = LazyLock::new(Template::of_tables);

fuzz_target!(|data: &[u8]| {
    let disk = TEMPLATE.patched(data);
    mutation::set(Some(Mutation::ServeUnchecked));
    read_directory(disk);
    mutation::set(None);
});
