//! What the commands print: text for people, or one JSON value per line for programs (`--json`).
//!
//! Invariants:
//!
//! - Standard output carries only the answer; progress and errors go to standard error.
//! - A reader that closes the pipe (`| head`) ends the command quietly.
//! - Bytes from the database never reach a terminal raw: control characters are escaped.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::Failure;

/// Where and how to print.
#[derive(Clone, Copy, Debug)]
pub struct Out {
    json: bool,
}

impl Out {
    /// Prints JSON for programs, or text for people.
    pub fn new(json: bool) -> Self {
        Self { json }
    }

    /// Whether programs read the output.
    pub fn is_json(self) -> bool {
        self.json
    }

    /// Whether a person sees standard error.
    pub fn shows_progress(self) -> bool {
        io::stderr().is_terminal()
    }

    /// Shows that work goes on, if a person sees it.
    pub(crate) fn spinner(self) -> ProgressBar {
        if self.shows_progress() { ProgressBar::new_spinner() } else { ProgressBar::hidden() }
    }

    /// Shows how many of `size` bytes are done, if a person sees it.
    pub(crate) fn progress_bar(self, size: Option<u64>) -> ProgressBar {
        if !self.shows_progress() {
            return ProgressBar::hidden();
        }
        let (bar, template) = match size {
            Some(size) => (
                ProgressBar::new(size),
                "{bar:40} {bytes}/{total_bytes}  {msg}  {elapsed} of about {duration}",
            ),
            None => (ProgressBar::new_spinner(), "{spinner} {bytes}  {msg}  {elapsed}"),
        };
        bar.with_style(ProgressStyle::with_template(template).expect("the template is valid"))
    }

    /// Prints `value` on a line of its own, or the text of `human`, which includes its line breaks.
    ///
    /// # Errors
    /// [`Failure::Output`] if standard output cannot be written.
    pub fn value(self, value: &Value, human: impl FnOnce() -> String) -> Result<(), Failure> {
        let mut text = if self.json { format!("{value}\n") } else { human() };
        if self.json && text.contains(is_raw_in_json) && io::stdout().is_terminal() {
            text = json_for_terminal(&text);
        }
        self.raw(text.as_bytes())
    }

    /// Prints what is not part of the answer but belongs into its place: on standard output for
    /// programs, on standard error for people.
    ///
    /// # Errors
    /// [`Failure::Output`] if standard output cannot be written.
    pub fn notice(self, value: &Value, text: &str) -> Result<(), Failure> {
        if self.json {
            return self.value(value, String::new);
        }
        self.complain(text);
        Ok(())
    }

    /// Prints a line on standard error, for people.
    pub fn complain(self, text: &str) {
        let text: String = text.chars().map(without_control).collect();
        // Without standard error there is nobody left to tell.
        let _ = writeln!(io::stderr().lock(), "starling: {text}");
    }

    /// Writes bytes as they are.
    ///
    /// # Errors
    /// [`Failure::Output`] if standard output cannot be written.
    pub fn raw(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(Failure::Output)
    }
}

/// Errors may quote what a node or a file says.
fn without_control(letter: char) -> char {
    if letter.is_control() && letter != '\n' { char::REPLACEMENT_CHARACTER } else { letter }
}

/// Bytes as text that is safe on a terminal: everything but printable UTF-8 is escaped as `\xNN` or
/// `\u{N}`.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() || letter == '\\' {
                text.extend(letter.escape_default());
            } else {
                text.push(letter);
            }
        }
        for byte in chunk.invalid() {
            // Writing to a String does not fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Whether it is a control character that JSON does not escape.
fn is_raw_in_json(letter: char) -> bool {
    ('\u{7f}'..='\u{9f}').contains(&letter)
}

/// The same JSON, safe on a terminal.
pub fn json_for_terminal(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_raw_in_json(letter) {
            text += &format!("\\u{:04x}", u32::from(letter));
        } else {
            text.push(letter);
        }
    }
    text
}

/// A count of things: `1 replica`, `2 replicas`.
pub fn count(number: u64, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// A number of bytes for people.
pub fn size(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_terminal_would_obey_is_escaped() {
        assert_eq!(printable(b"caf\xc3\xa9 \x1b[2J \xff"), "café \\u{1b}[2J \\xff");
        assert_eq!(json_for_terminal("\"é\u{9b}2J\"\n"), "\"é\\u009b2J\"\n");
        let said: String = "a\u{1b}[2J\nb".chars().map(without_control).collect();
        assert_eq!(said, "a\u{fffd}[2J\nb");
    }
}
