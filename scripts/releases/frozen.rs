//! Compares samples of messages with the bytes that earlier releases sent for them. The tests of
//! each protocol include this file.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;

/// Asserts that every message of `protocol` in a release's `messages.txt` is still what one of the
/// `samples` encodes to. Samples may be added, but not changed or removed.
///
/// With `STARLING_RECORD_MESSAGES=FILE`, appends the samples to that file for a new release.
pub(crate) fn check(protocol: &str, samples: &[(&str, Vec<u8>)]) {
    let line = |(name, bytes): &(&str, Vec<u8>)| {
        let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{protocol} {name} {}\n", digits.concat())
    };
    let today: BTreeSet<String> = samples.iter().map(line).collect();
    if let Some(path) = std::env::var_os("STARLING_RECORD_MESSAGES") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        let text: String = today.iter().map(String::as_str).collect();
        file.and_then(|mut file| file.write_all(text.as_bytes())).expect("the file is writable");
    }
    let folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let releases = folders.map(|it| it.join("scripts/releases")).find(|it| it.is_dir());
    let mut compared = 0;
    for release in fs::read_dir(releases.expect("a source tree")).expect("a readable folder") {
        let path = release.expect("a readable folder").path().join("messages.txt");
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let is_ours = |frozen: &&str| frozen.split(' ').next() == Some(protocol);
        for frozen in text.split_inclusive('\n').filter(is_ours) {
            assert!(today.contains(frozen), "no longer sent as in {}: {frozen}", path.display());
            compared += 1;
        }
    }
    assert!(0 < compared, "no release has messages of {protocol}");
}
