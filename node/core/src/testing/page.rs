//! Reads `docs/internals/formats.md` for tests. The node and the program include this file too.
//!
//! Tests build their examples without `..`, so that a new field does not compile until the example
//! has it.
#![allow(dead_code, reason = "each crate uses a part")]

use std::path::Path;

use starling_clock::Stamp;

const PAGE: &str = include_str!("../../../../docs/internals/formats.md");

/// The text between a heading and the next one.
fn section(heading: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("# {heading}\n")).expect(heading);
    rest.split("\n#").next().unwrap()
}

/// The cells of a section's table, without its header.
pub(crate) fn rows(heading: &str) -> Vec<Vec<&'static str>> {
    let lines =
        section(heading).lines().filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'));
    lines.skip(2).map(|line| line.split('|').map(str::trim).collect()).collect()
}

/// The names in backticks in a column of a section's table.
pub(crate) fn names(heading: &str, column: usize) -> Vec<&'static str> {
    rows(heading).iter().flat_map(|row| row[column].split('`').skip(1).step_by(2)).collect()
}

/// The fenced block of a section.
pub(crate) fn fenced(heading: &str) -> &'static str {
    section(heading).split("```").nth(1).expect(heading).split_once('\n').unwrap().1
}

/// The choices of a field whose meaning reads like `1 put, 2 delete`.
pub(crate) fn choices(heading: &str, field: &str) -> Vec<(u8, &'static str)> {
    let rows = rows(heading);
    let row = rows.iter().find(|row| row[0].trim_start_matches("· ") == field).expect(field);
    let choices = row[3].split(", ").map(|choice| choice.split_once(' ').expect(choice));
    choices.map(|(number, name)| (number.parse().expect(number), name)).collect()
}

/// Checks the choices of a field against the names of all variants that `decode` accepts.
pub(crate) fn check_variants<T: std::fmt::Debug>(
    heading: &str,
    field: &str,
    decode: impl Fn(u8) -> Option<T>,
) {
    let name = |variant: T| format!("{variant:?}").split('(').next().unwrap().to_lowercase();
    let known: Vec<_> = (0..=u8::MAX).filter_map(|it| Some((it, name(decode(it)?)))).collect();
    let known: Vec<_> = known.iter().map(|(number, name)| (*number, name.as_str())).collect();
    assert_eq!(choices(heading, field), known, "{heading}: {field}");
}

/// Checks that a field lists exactly the bits that occur in valid bytes.
pub(crate) fn check_flags(heading: &str, field: &str, is_valid: impl Fn(u8) -> bool) {
    let known = (0..=u8::MAX).filter(|flags| is_valid(*flags)).fold(0, |all, flags| all | flags);
    let listed: u8 = choices(heading, field).iter().map(|(flag, _)| flag).sum();
    assert_eq!(listed, known, "{heading}: {field}");
}

pub(crate) fn stamp(text: &str) -> Stamp {
    text.parse().expect(text)
}

/// The worked bytes of a section, which must be what its table describes.
pub(crate) fn example(heading: &str) -> Vec<u8> {
    let bytes: Vec<u8> = rows(heading).iter().flat_map(|row| field(row[1], row[2])).collect();
    let shown: Vec<_> = section(heading).lines().filter(|line| line.starts_with("    ")).collect();
    let lines = hex_lines(&bytes);
    assert_eq!(shown, lines, "the table of {heading} gives\n{}", lines.join("\n"));
    bytes
}

/// Checks that an encoder wrote the examples of these sections, one after the other.
pub(crate) fn check(headings: &[&str], encoded: &[u8]) {
    let examples: Vec<u8> = headings.iter().copied().flat_map(example).collect();
    assert_eq!(hex_lines(&examples), hex_lines(encoded), "{headings:?}: the page, then the code");
}

fn hex_lines(bytes: &[u8]) -> Vec<String> {
    let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    hex.chunks(32).map(|line| format!("    {}", line.join(" "))).collect()
}

/// Encodes a value as the page's table of types says.
fn field(kind: &str, value: &str) -> Vec<u8> {
    let text = value.trim_matches('`').as_bytes();
    let number = || {
        let hex = value.strip_prefix("0x");
        hex.map_or_else(|| value.parse(), |hex| u64::from_str_radix(hex, 16)).expect(value)
    };
    match kind {
        "u8" => vec![number().try_into().unwrap()],
        "u16" => u16::try_from(number()).unwrap().to_le_bytes().into(),
        "u32" | "list" | "option" => u32::try_from(number()).unwrap().to_le_bytes().into(),
        "u64" => number().to_le_bytes().into(),
        "stamp" => stamp(value).to_bytes().into(),
        "time" => stamp(&format!("{value}@0")).time.packed().to_le_bytes().into(),
        "bytes" => [&field("u32", &text.len().to_string()), text].concat(),
        "rest" => text.into(),
        "varint" if number() < 251 => field("u8", value),
        "varint" => [vec![0xfb], field("u16", value)].concat(),
        "varbytes" => [&field("varint", &text.len().to_string()), text].concat(),
        link => example(link.split(['[', ']']).nth(1).expect(link)),
    }
}

/// The code of a file or folder below the crate's `src`, without tests. Only the source can tell that
/// a name or a version is missing from the page.
pub(crate) fn source(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(path);
    if path.file_stem().is_some_and(|name| name == "tests" || name == "testing") {
        String::new()
    } else if path.is_dir() {
        path.read_dir().unwrap().map(|entry| source(entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|ending| ending == "rs") {
        let text = std::fs::read_to_string(path).unwrap();
        text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()
    } else {
        String::new()
    }
}

/// The names and values of the constants of a type.
pub(crate) fn constants<'a>(source: &'a str, kind: &str) -> Vec<(&'a str, &'a str)> {
    let between = format!(": {kind} = ");
    let found = source.lines().filter_map(|line| line.split_once("const ")?.1.split_once(&between));
    found.map(|(name, value)| (name, value.trim_matches(['"', ';']))).collect()
}
