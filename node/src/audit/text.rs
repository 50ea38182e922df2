//! Makes what a client has written safe for the log.

/// Enough for every name of a keyspace or a group.
pub(super) const NAME_BYTES_MAX: usize = 256;

/// `text` with escaped control characters, cut off by `…` after `bytes_max` bytes. The formatter of
/// the log adds quotes, but in JSON it would leave some control characters as they are.
pub(super) fn bounded(text: &str, bytes_max: usize) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        if bytes_max <= shown.len() {
            shown.push('…');
            break;
        }
        if letter.is_control() {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_cut_off() {
        assert_eq!(bounded("café\n\u{9b}2J", 99), "café\\n\\u{9b}2J");
        assert_eq!(bounded("abcd", 4), "abcd");
        assert_eq!(bounded(&"é".repeat(1000), 4), "éé…");
    }
}
