//! What must hold for librdkafka's producer with its default settings, which numbers nothing.
//!
//! `kcat` says how many records failed and why, but not which. So they are counted.

use std::collections::{BTreeMap, BTreeSet};

use super::Log;
use super::kcat::Report;

pub(super) const PREFIX: &str = "default ";

/// Refused records that are in a log, acknowledged ones that are not, or a refusal of valid records at all.
pub(super) fn fault(logs: &BTreeMap<i32, Log>, report: &Report) -> Option<String> {
    let failures = report.said.lines().filter(|line| line.contains("Delivery failed"));
    let (unknown, refused): (Vec<_>, Vec<_>) =
        failures.partition(|line| line.to_lowercase().contains("timed out"));
    let found: BTreeSet<_> =
        logs.values().flat_map(Log::values).filter(|it| it.starts_with(PREFIX)).collect();
    let absent = (0..report.sent).filter(|it| !found.contains(&format!("{PREFIX}{it}"))).count();
    let what = if absent < refused.len() {
        "refused records are in the log"
    } else if refused.len() + unknown.len() < absent {
        "acknowledged records are missing"
    } else if !refused.is_empty() {
        "a transient state got a final error"
    } else {
        return None;
    };
    let said = refused.first().copied().or(report.said.lines().last()).unwrap_or_default();
    Some(format!(
        "the producer with default settings: {what}: {} were refused, and {absent} are absent ({said})",
        refused.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_record_that_timed_out_may_be_there_or_not() {
        let logs = [(0, (0..).zip([0, 1, 1].map(|it| format!("{PREFIX}{it}"))).collect())].into();
        let fault = |sent, said: &str| {
            let status = std::process::ExitStatus::default();
            fault(&logs, &Report { status, sent, said: said.to_owned() })
        };
        let late = "% Delivery failed for message: Local: Message timed out";
        let refused = "% Delivery failed for message: Broker: Broker received an out of order sequence number";
        assert_eq!([fault(2, ""), fault(2, late), fault(3, late)], [None, None, None]);
        assert!(fault(2, refused).unwrap().contains("are in the log"));
        assert!(fault(3, "").unwrap().contains("are missing"));
        assert!(fault(3, refused).unwrap().contains("final error"));
    }
}
