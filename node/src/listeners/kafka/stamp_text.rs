//! [`StampText`]: the stamps of a batch's records as text. Formatting each anew costs more than copying
//! its record.

use std::io::Write;

use starling_clock::Stamp;
use starling_event::sibling;

/// The text of the last stamp.
#[derive(Debug, Default)]
pub(super) struct StampText {
    last: Option<Stamp>,
    text: Vec<u8>,
    /// Where the logical part ends in it.
    end: usize,
}

impl StampText {
    /// The stamp as it is displayed. Quick for the one after the last.
    pub(super) fn of(&mut self, stamp: Stamp) -> &[u8] {
        let follows = self.last.replace(stamp).is_some_and(|last| sibling(last, 1) == stamp);
        if !(follows && stamp.time.logical() > 0 && self.count_up()) {
            self.text.clear();
            write!(self.text, "{stamp}").expect("memory takes any text");
            self.end = self.text.iter().position(|it| *it == b'@').unwrap_or(0);
        }
        &self.text
    }

    /// Adds one to the logical part; `false` if that needs another digit.
    fn count_up(&mut self) -> bool {
        for digit in self.text[..self.end].iter_mut().rev().take_while(|it| it.is_ascii_digit()) {
            if *digit < b'9' {
                *digit += 1;
                return true;
            }
            *digit = b'0';
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_text_of_the_stamp() {
        let (first, mut text) = ("1999.0@17".parse().unwrap(), StampText::default());
        for ticks in (0..70_000).chain([5, 5, 7, 8]) {
            let stamp = sibling(first, ticks);
            assert_eq!(text.of(stamp), stamp.to_string().as_bytes());
        }
    }
}
