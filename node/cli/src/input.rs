//! [`Input`]: a file or standard input as UTF-8 text, and what its first line says about its
//! format.
//!
//! Invariants:
//!
//! - Nothing is read twice: pipes work like files.
//! - Text with a byte-order mark is decoded accordingly; nothing is guessed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use super::Failure;
use super::backup::{FORMAT, Head};
use super::rows::{Format, first_export};

/// Longest first line of an export, in bytes.
const HEAD_SIZE_MAX: u64 = 64 << 10;

/// An opened input.
pub struct Input {
    /// The whole input; of an export, what follows the first line.
    pub reader: Box<dyn BufRead + Send>,
    /// The size in bytes, if it is a file.
    pub size: Option<u64>,
    /// The first line of an export; `None` for other inputs.
    pub export: Option<Head>,
    /// Set if it looks like the rows of `export --with-keys` of release 0.1.
    pub first_export: Option<Format>,
}

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Input").field("export", &self.export).finish_non_exhaustive()
    }
}

impl Input {
    /// Opens a file, or standard input if `path` is `-`, and reads its first line.
    ///
    /// # Errors
    /// [`Failure::File`]; [`Failure::Usage`] for an export that only a newer release can read.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let failed = |source| Failure::File { path: path.to_owned(), source };
        if path == Path::new("-") {
            return Self::recognize(Box::new(io::stdin()), None, &failed);
        }
        let file = File::open(path).map_err(failed)?;
        let size = file.metadata().map_err(failed)?;
        Self::recognize(Box::new(file), size.is_file().then_some(size.len()), &failed)
    }

    fn recognize(
        input: Box<dyn Read + Send>,
        size: Option<u64>,
        failed: &dyn Fn(io::Error) -> Failure,
    ) -> Result<Self, Failure> {
        let mut reader = decoded(input).map_err(failed)?;
        let mut line = Vec::new();
        reader.by_ref().take(HEAD_SIZE_MAX).read_until(b'\n', &mut line).map_err(failed)?;
        match Head::of_line(&line) {
            Some(head) if FORMAT < head.format => Err(Failure::Usage(format!(
                "this export has format {}, but this release reads only up to {FORMAT}: use a newer release",
                head.format
            ))),
            Some(head) => Ok(Self { reader, size, export: Some(head), first_export: None }),
            None => {
                let first_export = first_export::is_first_line(&line).then_some(Format::Jsonl);
                let first_export =
                    first_export.or(first_export::is_header(&line).then_some(Format::Csv));
                let reader = Box::new(Cursor::new(line).chain(reader));
                Ok(Self { reader, size, export: None, first_export })
            }
        }
    }
}

/// The text as UTF-8, without its byte-order mark.
fn decoded(mut input: Box<dyn Read + Send>) -> io::Result<Box<dyn BufRead + Send>> {
    let mut mark = Vec::new();
    input.by_ref().take(2).read_to_end(&mut mark)?;
    let is_big_endian = match mark[..] {
        [0xff, 0xfe] => false,
        [0xfe, 0xff] => true,
        [0xef, 0xbb] => {
            input.by_ref().take(1).read_to_end(&mut mark)?;
            if mark[2..] == [0xbf] {
                mark.clear();
            }
            return Ok(Box::new(BufReader::new(Cursor::new(mark).chain(input))));
        }
        _ => return Ok(Box::new(BufReader::new(Cursor::new(mark).chain(input)))),
    };
    let input = BufReader::new(input);
    Ok(Box::new(BufReader::new(Utf16 { input, is_big_endian, letter: Cursor::default() })))
}

/// Converts UTF-16, as some Windows programs write it, to UTF-8.
struct Utf16<R> {
    input: BufReader<R>,
    is_big_endian: bool,
    /// Decoded bytes that were not read yet.
    letter: Cursor<Vec<u8>>,
}

impl<R: Read> Utf16<R> {
    fn unit(&mut self) -> io::Result<Option<u16>> {
        let mut bytes = Vec::new();
        match self.input.by_ref().take(2).read_to_end(&mut bytes)? {
            0 => Ok(None),
            2 if self.is_big_endian => Ok(Some(u16::from_be_bytes([bytes[0], bytes[1]]))),
            2 => Ok(Some(u16::from_le_bytes([bytes[0], bytes[1]]))),
            _ => Err(not_utf16()),
        }
    }

    fn letter(&mut self) -> io::Result<Option<char>> {
        let Some(first) = self.unit()? else { return Ok(None) };
        let second = if (0xd800..0xdc00).contains(&first) { self.unit()? } else { None };
        let mut letters = char::decode_utf16([first].into_iter().chain(second));
        letters.next().transpose().map_err(|_| not_utf16())
    }
}

fn not_utf16() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the file starts as UTF-16 but contains something else",
    )
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            let taken = self.letter.read(&mut buffer[read..])?;
            read += taken;
            if taken == 0 {
                let Some(letter) = self.letter()? else { break };
                self.letter = Cursor::new(letter.to_string().into_bytes());
            }
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(bytes: &[u8]) -> Result<Input, Failure> {
        let failed = |source| Failure::File { path: "rows".into(), source };
        Input::recognize(Box::new(Cursor::new(bytes.to_vec())), None, &failed)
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
    fn an_export_is_recognized() {
        let head = Head {
            format: 1,
            keyspace: "a".to_owned(),
            history: true,
            prefix: String::new(),
            settings: None,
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
