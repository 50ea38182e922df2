//! Refuses the numbers in a schema that the validator would round. It holds integers of 64 bits
//! exactly, and all other numbers as floats.

/// Checks all numbers in a valid JSON text.
pub(crate) fn check(text: &str) -> Result<(), String> {
    let mut rest = text;
    while let Some(start) = rest.find(|it: char| it == '"' || it == '-' || it.is_ascii_digit()) {
        rest = &rest[start..];
        if rest.starts_with('"') {
            rest = after_string(rest);
            continue;
        }
        let end = rest.find(|it: char| !it.is_ascii_digit() && !"+-.eE".contains(it));
        let number;
        (number, rest) = rest.split_at(end.unwrap_or(rest.len()));
        if !is_exact(number) {
            let shown = &number[..number.len().min(60)];
            return Err(format!("the number {shown} has more digits than a float holds: round it"));
        }
    }
    Ok(())
}

/// What follows the string that the text begins with.
fn after_string(text: &str) -> &str {
    // Treating the opening quote as escaped skips it.
    let mut is_escaped = true;
    let end = text.bytes().position(|byte| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    });
    end.map_or("", |end| &text[end + 1..])
}

fn is_exact(number: &str) -> bool {
    let is_integer = number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok();
    // The shortest spelling of a float such as 2^64 has fewer digits than the exact one.
    let survives = |float: f64| {
        digits(&format!("{float:e}")) == digits(number) || format!("{float:.0}") == number
    };
    is_integer || number.parse().is_ok_and(survives)
}

/// The significant digits of a number.
fn digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}
