//! [`Input`]: a file or standard input as UTF-8 text, and what its first line says about its
//! format.
//!
//! Invariants:
//!
//! - Nothing is read twice: pipes work like files.
//! - Compression is recognized by the first bytes, whatever the file's name is.
//! - Text is decoded as its byte-order mark or the user says. An encoding is never guessed, and no
//!   character is replaced.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use super::Failure;
use super::compression::Compression;
use super::export_format::{FORMAT, Head};
use super::rows::{Format, export, first_export};

/// Longest first line of an export, in bytes. It has room for the largest schema as a JSON string.
const HEAD_SIZE_MAX: u64 = 256 << 10;

/// Files that cannot be imported: where they have which bytes, and what they are.
const FOREIGN: [(usize, &[u8], &str); 15] = [
    (0, b"PK\x03\x04", "a zip archive or an Excel workbook: unpack it, or save it as CSV"),
    (0, b"\xd0\xcf\x11\xe0", "an Excel workbook: save it as CSV"),
    (0, b"\xfd7zXZ\0", "compressed with xz: pipe it through `xz -dc`"),
    (4, b"1AY&SY", "compressed with bzip2: pipe it through `bzip2 -dc`"),
    (0, b"\x04\x22\x4d\x18", "compressed with LZ4: pipe it through `lz4 -dc`"),
    (0, b"7z\xbc\xaf", "a 7z archive: unpack it"),
    (257, b"ustar\0", "a tar archive: unpack it"),
    (257, b"ustar  \0", "a tar archive: unpack it"),
    (0, b"PAR1\x15", "Parquet: convert it to CSV or JSON lines"),
    (0, b"Obj\x01", "Avro: convert it to JSON lines"),
    (0, b"SQLite format 3\0", "a database of SQLite: write a table with `sqlite3 -csv -header`"),
    (0, b"PGDMP\x01", "an archive of pg_dump: write a table with psql's \\copy"),
    (0, b"--\n-", "a dump in SQL: write a table with psql's \\copy"),
    (0, b"\xff\xfe\0\0", "UTF-32: convert it with `iconv -f UTF-32 -t UTF-8`"),
    (0, b"\0\0\xfe\xff", "UTF-32: convert it with `iconv -f UTF-32 -t UTF-8`"),
];

pub(crate) type Text = Box<dyn BufRead + Send>;

/// An opened input.
pub struct Input {
    /// The whole input; of an export, what follows the first line.
    pub reader: Text,
    /// The size in bytes, if it is a file that is not compressed.
    pub size: Option<u64>,
    /// The first line of an export; `None` for other inputs.
    pub export: Option<Head>,
    /// Set if it looks like events without the first line of an export: lines that were picked from
    /// one, or the rows of `export --with-keys` of release 0.1.
    pub first_export: Option<Format>,
    /// The format that the first line suggests.
    pub format: Option<Format>,
    /// Whether it begins with a byte-order mark, as the files of spreadsheets do.
    pub has_mark: bool,
}

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Input").field("export", &self.export).finish_non_exhaustive()
    }
}

impl Input {
    /// Opens a file, or standard input if `path` is `-`, and reads its first line. `encoding` is
    /// that of text without a byte-order mark.
    ///
    /// # Errors
    /// [`Failure::File`]; [`Failure::Usage`] for a kind of file that this release cannot read.
    pub fn open(path: &Path, encoding: Option<&'static Encoding>) -> Result<Self, Failure> {
        let failed = Failure::file(path);
        if path == Path::new("-") {
            return Self::recognize(Box::new(BufReader::new(io::stdin())), None, encoding, &failed);
        }
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?;
        let size = size.is_file().then_some(size.len());
        Self::recognize(Box::new(BufReader::new(file)), size, encoding, &failed)
    }

    pub(crate) fn recognize(
        input: Text,
        mut size: Option<u64>,
        encoding: Option<&'static Encoding>,
        failed: &dyn Fn(io::Error) -> Failure,
    ) -> Result<Self, Failure> {
        let (mut start, mut input) = peek(input).map_err(failed)?;
        if let Some(compression) = Compression::of_start(&start) {
            let contents = Box::new(BufReader::new(compression.reader(input)));
            (start, input) = peek(contents).map_err(failed)?;
            size = None;
        }
        refuse_foreign(&start)?;
        let mark = Encoding::for_bom(&start);
        input.read_exact(&mut start[..mark.map_or(0, |(_, size)| size)]).map_err(failed)?;
        let encoding = mark.map(|(encoding, _)| encoding).or(encoding).unwrap_or(UTF_8);
        // Bytes that are not UTF-8 are passed on, so that they spoil only their row.
        let mut reader: Text = if encoding == UTF_8 {
            input
        } else {
            let decoder = Some(encoding.new_decoder_without_bom_handling());
            Box::new(BufReader::new(Decoded { input, decoder, problem: None }))
        };
        let mut line = Vec::new();
        reader.by_ref().take(HEAD_SIZE_MAX).read_until(b'\n', &mut line).map_err(failed)?;
        refuse_foreign(&line)?;
        let export = Head::of_line(&line);
        if let Some(head) = export.as_ref().filter(|head| FORMAT < head.format) {
            return Err(Failure::Usage(format!(
                "this export has format {}, but this release reads only up to {FORMAT}: use a newer release",
                head.format
            )));
        }
        if export.is_some() {
            line.clear();
        }
        let is_event = first_export::is_first_line(&line) || export::is_event(&line);
        let first_export = is_event.then_some(Format::Jsonl);
        let first_export = first_export.or(first_export::is_header(&line).then_some(Format::Csv));
        let (format, has_mark) = (Format::of_first_line(&line), mark.is_some());
        let reader = Box::new(Cursor::new(line).chain(reader));
        Ok(Self { reader, size, export, first_export, format, has_mark })
    }
}

/// The first four bytes, and the whole input.
fn peek(mut input: Text) -> io::Result<(Vec<u8>, Text)> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

fn refuse_foreign(start: &[u8]) -> Result<(), Failure> {
    let has = |at: usize, bytes| start.get(at..).is_some_and(|rest| rest.starts_with(bytes));
    let what = match FOREIGN.iter().find(|(at, bytes, _)| has(*at, *bytes)) {
        Some((_, _, what)) => what,
        // Only a whole line is longer, so that --encoding has had its effect.
        None => match start {
            [1..=255, 0, 1..=255, 0, _, ..] => "probably UTF-16: add --encoding utf-16le",
            [0, 1..=255, 0, 1..=255, _, ..] => "probably UTF-16: add --encoding utf-16be",
            _ => return Ok(()),
        },
    };
    Err(Failure::Usage(format!("this file is {what}")))
}

/// Converts text to UTF-8, and fails at the first bytes that the encoding does not have.
struct Decoded {
    input: Text,
    /// `None` after the end.
    decoder: Option<Decoder>,
    /// Reported once the text before it was read.
    problem: Option<String>,
}

impl Read for Decoded {
    /// `buffer` must have room for any character, as that of a [`BufReader`] has.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(problem) = &self.problem {
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem.clone()));
            }
            let Some(decoder) = &mut self.decoder else { return Ok(0) };
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, buffer, is_last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => {
                    let name = decoder.encoding().name();
                    self.problem = Some(format!("the file has bytes that are not {name}"));
                }
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(bytes: &[u8]) -> Result<Input, Failure> {
        let failed = |source| Failure::File { path: "rows".into(), source };
        Input::recognize(Box::new(Cursor::new(bytes.to_vec())), None, None, &failed)
    }

    fn text(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        open(bytes).unwrap().reader.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn marks_of_encodings_are_obeyed_and_left_out() {
        let words = "id\n\"caf\u{e9} \u{1f426}\"\n";
        let units: Vec<u16> = words.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        assert_eq!(text(words.as_bytes()).unwrap(), words);
        assert_eq!(text(&[b"\xef\xbb\xbf", words.as_bytes()].concat()).unwrap(), words);
        assert_eq!(text(&[b"\xff\xfe", &little[..]].concat()).unwrap(), words);
        assert_eq!(text(&[b"\xfe\xff", &big[..]].concat()).unwrap(), words);
        for short in ["", "a", "ab", "abc"] {
            assert_eq!(text(short.as_bytes()).unwrap(), short);
        }
        for bad in [&b"\xff\xfea\0\n\0a"[..], b"\xff\xfe\n\0\x00\xd8", b"\xff\xfe\n\0\x00\xdc"] {
            assert!(open(bad).is_err() || text(bad).is_err());
        }
    }

    #[test]
    fn files_of_other_kinds_are_named() {
        for (bytes, words) in [
            (&b"PK\x03\x04\n"[..], "Excel"),
            (b"BZh91AY&SY", "bzip2"),
            (b"\xff\xfe\0\0i\0\0\0", "UTF-32"),
            (b"i\0d\0\n\0", "--encoding utf-16le"),
        ] {
            assert!(open(bytes).unwrap_err().to_string().contains(words), "{words}");
        }
    }

    #[test]
    fn an_export_is_recognized() {
        let head = Head {
            format: 1,
            keyspace: "a".to_owned(),
            history: true,
            schema: Some("\n".repeat(64 << 10)),
            ..Head::default()
        };
        let mut input = open(&[&head.to_line()[..], b"rest"].concat()).unwrap();
        assert_eq!(input.export, Some(head));
        let mut rest = String::new();
        input.reader.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "rest");
        let newer = open(b"{\"starling_export\":2}\n").unwrap_err().to_string();
        assert!(newer.contains("format 2") && newer.contains("newer release"), "{newer}");
    }
}
