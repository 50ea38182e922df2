//! Fuzz targets: the files that the program reads. The feature `fuzzing` is only for `fuzz/`.
//!
//! Invariants:
//!
//! - Any bytes give rows or errors, never a panic, and reading ends.
//! - A row of JSON or of a table has a key of a valid size, and JSON as its value.

use std::io::{Cursor, Read};

use clap::ValueEnum;
use encoding_rs::{SHIFT_JIS, UTF_16LE, WINDOWS_1252};
use serde::de::IgnoredAny;
use starling_wire::KEY_SIZE_MAX;

use crate::Failure;
pub use crate::backup::fuzzing::backup_block;
use crate::input::Input;
use crate::rows::{Format, KeyPath, Layout, Rows};

/// A short compressed file can have more text than a fuzzer has time for.
const TEXT_SIZE_MAX: usize = 16 << 10;
/// Small enough for short inputs to exceed it.
const ROW_SIZE_MAX: usize = 512;

/// A file to import, after four digits that choose its format, key, encoding and one more option.
/// `0000` leaves all but the key `id` to be detected. Returns whether it has rows and no errors.
pub fn import(data: &[u8]) -> bool {
    let Some((options, file)) = data.split_first_chunk::<4>() else { return false };
    let [format, key, encoding, option] = options.map(|digit| usize::from(digit % 8));
    let encoding = [None, Some(WINDOWS_1252), Some(UTF_16LE), Some(SHIFT_JIS)][encoding % 4];
    let file = Box::new(Cursor::new(file.to_vec()));
    let Ok(input) = Input::recognize(file, None, encoding, &Failure::Output) else { return false };
    let stated = format.checked_sub(1).and_then(|at| Format::value_variants().get(at).copied());
    let format = stated.or(input.format).unwrap_or(Format::Csv);
    let Ok(key) = ["id", "/id", "/a/b/1", "/0"][key % 4].parse::<KeyPath>();
    let layout = Layout {
        is_stated: stated.is_some(),
        has_mark: input.has_mark,
        columns: if option == 1 { vec!["id".to_owned(), "name".to_owned()] } else { Vec::new() },
        separator: (option == 2).then_some(b';'),
        rows: (option == 3).then(|| "Items".to_owned()),
        ..Layout::new(format, key.into(), ROW_SIZE_MAX)
    };
    let reader = input.reader.take(TEXT_SIZE_MAX as u64);
    let (rows, is_json) = match (input.export, input.first_export) {
        (Some(head), _) => (Rows::exported(reader, head), false),
        (None, Some(format)) => (Rows::of_first_export(reader, format), false),
        (None, None) if format == Format::Kcat => (Rows::of_kcat(reader, ROW_SIZE_MAX), false),
        (None, None) => (Rows::new(reader, layout), true),
    };
    let (mut count, mut is_valid) = (0, true);
    for row in rows {
        count += 1;
        assert!(count <= TEXT_SIZE_MAX + 1, "reading does not end");
        is_valid &= row.is_ok();
        match row {
            Ok(row) if is_json => {
                assert!((1..=KEY_SIZE_MAX).contains(&row.key.len()));
                let payload = row.payload.expect("only events are deletes");
                serde_json::from_slice::<IgnoredAny>(&payload).expect("the value is JSON");
            }
            Ok(_) => {}
            // Messages quote parts of the file.
            Err(error) => drop(error.to_string()),
        }
    }
    count > 0 && is_valid
}
