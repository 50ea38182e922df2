//! Fits tables and sentences into [`WIDTH`] columns of a terminal.
//!
//! Invariant: nothing is cut off. What does not fit goes on the next line.

/// Longest line, in columns.
pub(super) const WIDTH: usize = 100;
const GAP: &str = "  ";
const INDENT: &str = "    ";

/// What a column holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Short text that always stays in the table.
    Pinned,
    Text,
    /// Aligned to the right.
    Number,
}

/// Lays out rows under their titles. Empty columns are left out. While the table is too wide, its
/// widest column moves to a line below each row.
pub(super) fn table(columns: &[(&str, Kind)], rows: &[Vec<String>]) -> String {
    let cells = |column: usize| rows.iter().map(move |row| &row[column]);
    let widths: Vec<usize> = (0..columns.len())
        .map(|column| cells(column).map(|it| width(it)).fold(columns[column].0.len(), usize::max))
        .collect();
    let mut shown: Vec<usize> =
        (0..columns.len()).filter(|column| cells(*column).any(|it| !it.is_empty())).collect();
    while WIDTH + GAP.len() < shown.iter().map(|column| widths[*column] + GAP.len()).sum() {
        let movable = shown.iter().copied().filter(|column| columns[*column].1 != Kind::Pinned);
        let Some(widest) = movable.max_by_key(|column| widths[*column]) else { break };
        shown.retain(|column| *column != widest);
    }
    let line = |row: &[String]| {
        let padded = shown.iter().map(|&column| {
            let cell = &row[column];
            let padding = " ".repeat(widths[column] - width(cell));
            if columns[column].1 == Kind::Number { padding + cell } else { cell.clone() + &padding }
        });
        format!("{}\n", padded.collect::<Vec<_>>().join(GAP).trim_end())
    };
    let mut text = line(&columns.iter().map(|(title, _)| title.to_uppercase()).collect::<Vec<_>>());
    for row in rows {
        text += &line(row);
        let moved: Vec<String> = (0..columns.len())
            .filter(|column| !shown.contains(column) && !row[*column].is_empty())
            .map(|column| format!("{} {}", columns[column].0, row[column]))
            .collect();
        if !moved.is_empty() {
            text += &wrap(&format!("{INDENT}{}", moved.join(", ")));
        }
    }
    text
}

/// Breaks a line between words, and inside a word only if it is longer than a line.
pub(super) fn wrap(line: &str) -> String {
    let (mut text, mut used) = (String::new(), 0);
    for word in line.split_inclusive(' ') {
        let size = width(word.trim_end_matches(' '));
        let moves_down = WIDTH < used + size && INDENT.len() + size <= WIDTH;
        for (at, letter) in word.char_indices() {
            if letter != ' ' && ((at == 0 && moves_down) || WIDTH < used + letter_width(letter)) {
                text.truncate(text.trim_end_matches(' ').len());
                text.extend(["\n", INDENT]);
                used = INDENT.len();
            }
            text.push(letter);
            used += letter_width(letter);
        }
    }
    format!("{}\n", text.trim_end_matches(' '))
}

/// The most columns that a terminal needs for this text.
pub(super) fn width(text: &str) -> usize {
    text.chars().map(letter_width).sum()
}

/// Wide characters begin at U+1100. Counting all later ones as wide needs no Unicode tables, and at
/// worst shifts a row to the left.
fn letter_width(letter: char) -> usize {
    if letter < '\u{1100}' { 1 } else { 2 }
}
