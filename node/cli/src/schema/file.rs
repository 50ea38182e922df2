//! Reads a schema from a user's file, or from standard input.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use starling_client::Schema;

use crate::Failure;

/// Most bytes that are read. It is well above what a schema may have, also in UTF-16, so that the
/// parser names the real limit for all but a wrong file.
const SIZE_MAX: usize = 1 << 20;

/// The file is UTF-8, unless a byte-order mark says otherwise.
pub(super) fn read(path: &Path) -> Result<Schema, Failure> {
    let (input, name): (Box<dyn Read>, _) = if path == Path::new("-") {
        (Box::new(std::io::stdin()), Path::new("standard input"))
    } else {
        (Box::new(File::open(path).map_err(Failure::file(path))?), path)
    };
    let mut bytes = Vec::new();
    input.take(SIZE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(Failure::file(name))?;
    let refuse = |problem: &str| Failure::Usage(format!("{}: {problem}", name.display()));
    if SIZE_MAX < bytes.len() {
        return Err(refuse("this is too long for a schema"));
    }
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        return Err(refuse(&format!("it has bytes that are not {}", encoding.name())));
    }
    Schema::parse(&text).map_err(|error| refuse(&error.to_string()))
}
