//! Which texts a spreadsheet would run as formulas.

/// What begins a formula. Spreadsheets for East Asia also take the wide forms.
const SIGNS: [char; 8] = ['=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}'];
/// With fewer digits, `+2-3` is a sum.
const PHONE_DIGITS_MIN: usize = 6;

/// Whether a cell needs an apostrophe to stay text. Numbers, phone numbers and handles can call
/// nothing, and other programs need them as they are.
pub(crate) fn is_formula(cell: &str) -> bool {
    let cell = cell.trim_matches(|letter: char| letter.is_whitespace() || letter.is_control());
    let mut letters = cell.chars();
    let Some(sign) = letters.next().filter(|first| SIGNS.contains(first)) else { return false };
    let rest = letters.as_str();
    match sign {
        // A dash for "none", or a rule.
        _ if rest.chars().all(|letter| letter == sign) => false,
        '-' => !is_number(rest),
        '+' => !is_number(rest) && !is_phone_number(rest),
        '@' => !rest.chars().all(|letter| letter.is_alphanumeric() || "_.-@".contains(letter)),
        _ => true,
    }
}

/// Also with groups of digits, a currency or a percent sign.
fn is_number(text: &str) -> bool {
    let digits =
        text.trim_matches(['$', '€', '£', '¥', '%']).replace([',', '.', ' ', '\u{a0}'], "");
    digits.parse::<f64>().is_ok()
}

fn is_phone_number(text: &str) -> bool {
    let (number, extension) =
        text.split_once("ext").or_else(|| text.split_once('x')).unwrap_or((text, ""));
    PHONE_DIGITS_MIN <= number.bytes().filter(u8::is_ascii_digit).count()
        && number.chars().all(|it| it.is_ascii_digit() || " \u{a0}()-./".contains(it))
        && extension.trim_start_matches(['.', ' ']).bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_told_from_numbers_phone_numbers_and_handles() {
        for cell in
            ["=1+1", "=5", "@SUM(1)", "+2+3", "+2-3", "-2-3", "-A1", "\t=A1", " =A1", "- milk"]
        {
            assert!(is_formula(cell), "{cell}");
        }
        let numbers = ["-5", "+5", "-1.5e-7", "-1.234,50 €", "-3%"];
        let phones = ["+49 (30) 123-456", "+1-555-010-0100 x12"];
        let others = ["@ann_1", "@ann@example.org", "", "-", "---", "a=b", "'=1"];
        for cell in numbers.into_iter().chain(phones).chain(others) {
            assert!(!is_formula(cell), "{cell}");
        }
    }
}
