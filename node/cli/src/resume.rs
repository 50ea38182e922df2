//! How to continue an interrupted command: the command line to type, and the place of an import.

use std::fmt;
use std::str::FromStr;

use starling_client::RequestId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::rows::Row;

/// This process's command line for a shell, with `option` (such as `--resume`) added or replaced,
/// followed by `place` unless that is empty.
pub fn command_line(option: &str, place: &str) -> String {
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    with_option(arguments, option, place)
}

fn with_option(arguments: impl Iterator<Item = String>, option: &str, place: &str) -> String {
    let mut words = Vec::new();
    let mut arguments = arguments.peekable();
    let mut resume = vec![option.to_owned()];
    resume.extend((!place.is_empty()).then(|| place.to_owned()));
    while let Some(argument) = arguments.next() {
        if argument == "--" {
            // Everything after this is not an option.
            words.append(&mut resume);
            words.push(argument);
            words.extend(arguments.by_ref());
        } else if argument == option {
            if !place.is_empty() {
                arguments.next();
            }
        } else if argument.strip_prefix(option).is_none_or(|rest| !rest.starts_with('=')) {
            words.push(argument);
        }
    }
    words.append(&mut resume);
    words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@%+".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Where an import continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Identifies the requests of the import across interruptions: a row that is written again
    /// makes no second event.
    pub run: u64,
    /// The first row that may be missing.
    pub first: u64,
    /// No row after this one was started.
    pub last: u64,
}

impl Place {
    /// The id of the request that writes this row. It depends on what the row says: after the user
    /// has removed a bad row, the next ones must not pass for those that had their numbers.
    pub fn request(&self, row: &Row) -> RequestId {
        let key = xxh3_64_with_seed(&row.key, row.number);
        let sequence = row.payload.as_ref().map_or(key, |it| xxh3_64_with_seed(it, key));
        RequestId { client: self.run, sequence }
    }
}

/// `<run>-<first>-<last>`, the run in hexadecimal.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}", self.run, self.first, self.last)
    }
}

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let mut parts = text.split('-');
            let run = u64::from_str_radix(parts.next()?, 16).ok()?;
            let (first, last) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            parts.next().is_none().then_some(Self { run, first, last })
        };
        parse().ok_or("copy the place that the interrupted import has named")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_the_same_but_for_the_place() {
        let line = |words: &[&str], place| {
            with_option(words.iter().map(|&word| word.to_owned()), "--resume", place)
        };
        let import = ["starling", "import", "--key", "Airport Name", "it's.csv"];
        let first = line(&import, "1-2-3");
        assert_eq!(first, r"starling import --key 'Airport Name' 'it'\''s.csv' --resume 1-2-3");
        let again = ["starling", "import", "--resume", "1-2-3", "x", "--resume=4-5-6"];
        assert_eq!(line(&again, "7-8-9"), "starling import x --resume 7-8-9");
        assert_eq!(
            line(&["starling", "import", "--", "-x"], "1-2-3"),
            "starling import --resume 1-2-3 -- -x"
        );
        let export = ["starling", "export", "--resume", "-o", "x"];
        assert_eq!(line(&export, ""), "starling export -o x --resume");
        assert_eq!(line(&["starling", ""], ""), "starling '' --resume");
    }

    #[test]
    fn a_place_parses_what_it_prints() {
        let place = Place { run: 0xfeed, first: 12, last: 340 };
        assert_eq!(place.to_string(), "000000000000feed-12-340");
        assert_eq!(place.to_string().parse(), Ok(place));
        for text in ["", "1-2", "x-1-2", "1-2-3-4", "1-2-x"] {
            assert!(text.parse::<Place>().is_err(), "{text}");
        }
    }
}
