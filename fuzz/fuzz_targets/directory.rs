//! A whole data directory with damage anywhere: verified, dumped, repaired, opened, read. Checksums
//! of blocks and frames are not looked at in half of the runs, so that the damage comes to what is
//! behind them.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::fuzzing::{Template, examine_directory};

static TEMPLATE: LazyLock<Template> = LazyLock::new(Template::new);

fuzz_target!(|data: &[u8]| {
    let Some((&mode, patches)) = data.split_first() else { return };
    let disk = TEMPLATE.patched(patches);
    mutation::set((mode & 1 != 0).then_some(Mutation::ServeUnchecked));
    examine_directory(disk, mode & 2 != 0);
    mutation::set(None);
});
