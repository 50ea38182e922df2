//! The words that spreadsheets, R and databases write for booleans and for missing values.

/// Whether a cell of a number or a boolean has no value. R writes `NA`, and dumps of databases `\N`.
pub(super) fn is_missing(text: &str) -> bool {
    matches!(text, "" | "NA" | "\\N") || text.eq_ignore_ascii_case("null")
}

/// `true` or `false`, in any case.
pub(super) fn boolean_word(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

/// `t` or `f`, as psql writes booleans.
pub(super) fn boolean_letter(text: &str) -> Option<bool> {
    match text {
        "t" | "T" => Some(true),
        "f" | "F" => Some(false),
        _ => None,
    }
}

/// The value of a cell in a column that is known to have booleans.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" => Some(true),
        "0" => Some(false),
        _ => boolean_word(text).or_else(|| boolean_letter(text)),
    }
}
