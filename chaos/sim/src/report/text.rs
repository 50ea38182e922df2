//! The text of the page: what happened, for readers with five seconds, and what exactly broke, for
//! those with more.
//!
//! It is complete without JavaScript, which only adds the timeline.

use std::fmt::{self, Write as _};

use super::escape::{html, shorten};
use super::evidence::link;
use super::series::Totals;
use super::{FaultSpan, Run};
use crate::check::Violation;

/// Listed violations; the checkers report fewer.
const VIOLATIONS_MAX: usize = 200;
/// Lines of evidence per violation.
const EVIDENCE_MAX: usize = 50;
/// Characters per line.
const LINE_MAX: usize = 300;
/// Faults named beside a violation.
const FAULTS_NAMED_MAX: usize = 4;

/// The verdict in a few words, for the title.
pub(super) fn verdict(run: &Run<'_>) -> String {
    let Some(first) = run.violations.first() else {
        return "All guarantees held".to_owned();
    };
    let mut broken: Vec<_> = run.violations.iter().map(|it| it.guarantee).collect();
    broken.sort_unstable();
    broken.dedup();
    match broken.len() {
        1 => format!("Broken: {}", first.guarantee),
        2 => format!("Broken: {} and 1 other guarantee", first.guarantee),
        many => format!("Broken: {} and {} other guarantees", first.guarantee, many - 1),
    }
}

/// Writes the verdict, the first violation or the faults survived, and the numbers of the run.
pub(super) fn write_head(page: &mut String, run: &Run<'_>, totals: &Totals) -> fmt::Result {
    let (class, sign) = if run.violations.is_empty() { ("kept", "✓") } else { ("broken", "✕") };
    writeln!(page, "<header class=\"{class}\">")?;
    let verdict = verdict(run);
    writeln!(page, "<h1><span aria-hidden=\"true\">{sign}</span> {}</h1>", html(&verdict))?;
    match run.violations.first() {
        Some(first) => {
            let what = capitalize(&shorten(&first.what, LINE_MAX));
            writeln!(page, "<p class=\"lead\">{}.</p>", html(&what))?;
            let (at, during) = (seconds(first.at_us), during(run.faults, first.at_us));
            writeln!(page, "<p>It shows at {at}, {}.</p>", html(&during))?;
        }
        None => writeln!(page, "<p class=\"lead\">{}</p>", html(&withstood(run, totals)))?,
    }
    writeln!(page, "</header>")?;
    write_numbers(page, run, totals)
}

fn withstood(run: &Run<'_>, totals: &Totals) -> String {
    let nodes = count(run.history.nodes.len() as u64, "node");
    let operations = count(totals.operations(), "operation");
    let faults = count(run.faults.len() as u64, "fault");
    let mut text = format!("{nodes}, {operations}, {faults}.");
    if let Some(took_us) = healing_us(run) {
        let _ = write!(text, " All replicas held the same {} after the last fault.", span(took_us));
    }
    text
}

fn healing_us(run: &Run<'_>) -> Option<u64> {
    Some(run.history.healed_at_us?.saturating_sub(run.history.healing_from_us))
}

/// Lists the faults that were active at a moment or had just ended.
fn during(faults: &[FaultSpan], at_us: u64) -> String {
    let mut active: Vec<&FaultSpan> =
        faults.iter().filter(|it| it.from_us <= at_us && at_us <= it.to_us).collect();
    if active.is_empty() {
        let before = faults.iter().filter(|it| it.to_us < at_us).max_by_key(|it| it.to_us);
        return before.map_or_else(
            || "before any fault".to_owned(),
            |it| {
                let what = shorten(&it.what, 200);
                format!("{} after the end of the last fault: {what}", span(at_us - it.to_us))
            },
        );
    }
    // The latest fault is the likeliest cause.
    active.sort_by_key(|it| std::cmp::Reverse(it.from_us));
    let named = active.iter().take(FAULTS_NAMED_MAX).map(|it| shorten(&it.what, 200));
    let mut text = format!("while {}", named.collect::<Vec<_>>().join("; "));
    if FAULTS_NAMED_MAX < active.len() {
        let _ = write!(text, "; and {} more", active.len() - FAULTS_NAMED_MAX);
    }
    text
}

fn write_numbers(page: &mut String, run: &Run<'_>, totals: &Totals) -> fmt::Result {
    let operations = totals.operations();
    let [p50, p99, worst] = totals.latencies_us.map(latency);
    let mut numbers = vec![
        ("operations", thousands(operations), String::new()),
        ("refused", thousands(totals.refused), "an error said that nothing happened".to_owned()),
        ("unknown", thousands(totals.unknown), "a timeout, or no answer".to_owned()),
        ("p50", p50, "half of the operations that succeeded were faster".to_owned()),
        ("p99", p99, "99 of 100 were faster".to_owned()),
        ("worst", worst, String::new()),
        ("faults", thousands(run.faults.len() as u64), String::new()),
    ];
    if run.history.healing_from_us > 0 {
        let healed = healing_us(run).map_or("never".to_owned(), span);
        numbers.push(("healed in", healed, "until all replicas held the same".to_owned()));
    }
    writeln!(page, "<dl class=\"numbers\">")?;
    for (name, value, hint) in numbers {
        writeln!(page, "<div title=\"{hint}\"><dt>{name}</dt><dd>{value}</dd></div>")?;
    }
    writeln!(page, "</dl>")
}

/// Writes every violation with its evidence. Lines with a place on the timeline link to it.
pub(super) fn write_violations(page: &mut String, run: &Run<'_>) -> fmt::Result {
    if run.violations.is_empty() {
        return Ok(());
    }
    writeln!(page, "<section id=\"violations\">\n<h2>What broke</h2>")?;
    for (index, violation) in run.violations.iter().take(VIOLATIONS_MAX).enumerate() {
        write_violation(page, run, index, violation)?;
    }
    if VIOLATIONS_MAX < run.violations.len() {
        writeln!(page, "<p>{} more.</p>", run.violations.len() - VIOLATIONS_MAX)?;
    }
    writeln!(page, "</section>")
}

fn write_violation(
    page: &mut String,
    run: &Run<'_>,
    index: usize,
    violation: &Violation,
) -> fmt::Result {
    let number = index + 1;
    writeln!(page, "<article id=\"violation-{number}\">")?;
    writeln!(
        page,
        "<h3><b class=\"flag\">{number}</b> {} <a href=\"#timeline\" data-violation=\"{index}\">{}</a></h3>",
        violation.guarantee,
        seconds(violation.at_us)
    )?;
    let what = capitalize(&shorten(&violation.what, LINE_MAX));
    writeln!(page, "<p>{}.</p>\n<ul>", html(&what))?;
    for line in violation.evidence.iter().take(EVIDENCE_MAX) {
        let text = shorten(line, LINE_MAX);
        let text = html(&text);
        match link(run.history, line) {
            Some(link) => writeln!(
                page,
                "<li><a href=\"#timeline\" data-violation=\"{index}\" data-from=\"{}\" data-to=\"{}\">{text}</a></li>",
                link.from, link.to
            )?,
            None => writeln!(page, "<li>{text}</li>")?,
        }
    }
    if EVIDENCE_MAX < violation.evidence.len() {
        writeln!(page, "<li>{} more lines</li>", violation.evidence.len() - EVIDENCE_MAX)?;
    }
    writeln!(page, "</ul>\n</article>")
}

/// Writes how to repeat the run.
pub(super) fn write_foot(page: &mut String, run: &Run<'_>) -> fmt::Result {
    writeln!(page, "<footer>\n<dl>")?;
    writeln!(page, "<dt>Run it again</dt><dd><code>{}</code></dd>", html(run.replay))?;
    if !run.settings.is_empty() {
        writeln!(page, "<dt>Settings</dt><dd>{}</dd>", html(run.settings))?;
    }
    writeln!(page, "</dl>\n</footer>")
}

/// Makes the first letter upper-case: checkers write texts for the middle of a line.
fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}

fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(number), if number == 1 { "" } else { "s" })
}

/// Formats 1234567 as 1,234,567.
fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a moment as the evidence does.
fn seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

/// Formats a duration.
fn span(us: u64) -> String {
    format!("{}.{} s", us / 1_000_000, us / 100_000 % 10)
}

fn latency(us: u64) -> String {
    match us {
        0 => "–".to_owned(),
        1..1_000 => format!("{us} µs"),
        1_000..1_000_000 => format!("{}.{} ms", us / 1_000, us / 100 % 10),
        _ => format!("{}.{:02} s", us / 1_000_000, us / 10_000 % 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(from_us: u64, to_us: u64, what: &str) -> FaultSpan {
        FaultSpan { from_us, to_us, kind: "kill", nodes: Vec::new(), what: what.to_owned() }
    }

    #[test]
    fn the_newest_fault_is_named_first() {
        let faults = [fault(10, 90, "node 1 is slow"), fault(50, 60, "node 2 is down")];
        assert_eq!(during(&faults, 55), "while node 2 is down; node 1 is slow");
        assert_eq!(during(&faults, 5), "before any fault");
        let after = during(&faults, 2_000_090);
        assert_eq!(after, "2.0 s after the end of the last fault: node 1 is slow");
    }

    #[test]
    fn numbers_read_well() {
        let texts = [0, 999, 1_000, 1_234_567].map(thousands);
        assert_eq!(texts, ["0", "999", "1,000", "1,234,567"]);
        let texts = [0, 999, 12_345, 3_210_000].map(latency);
        assert_eq!(texts, ["–", "999 µs", "12.3 ms", "3.21 s"]);
        assert_eq!(seconds(12_034_999), "12.034 s");
    }
}
