//! Finds the place of a line of evidence on the timeline.
//!
//! Checkers write evidence for people. Lines about operations begin with `op N:`, those about
//! incidents with `at N s`; others have no place.

use serde::Serialize;

use super::escape;
use crate::history::{Command, History, Operation, Reply};
use starling_storage::Action;

/// The place of a line of evidence on the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Link {
    pub(super) from: u64,
    pub(super) to: u64,
    /// The operation in a few words; empty for an incident.
    pub(super) label: String,
}

pub(super) fn link(history: &History, line: &str) -> Option<Link> {
    if let Some((index, _)) = line.strip_prefix("op ").and_then(|rest| rest.split_once(':')) {
        let operation = history.operations.get(index.parse::<usize>().ok()?)?;
        let (from, to) = (operation.from_us, operation.to_us.unwrap_or(operation.from_us));
        return Some(Link { from, to, label: label(operation) });
    }
    let (seconds, _) = line.strip_prefix("at ")?.split_once(" s")?;
    let (whole, micros) = seconds.split_once('.')?;
    let at_us = whole.parse::<u64>().ok()?.checked_mul(1_000_000)?;
    let at_us = at_us.checked_add(micros.parse::<u64>().ok().filter(|_| micros.len() == 6)?)?;
    Some(Link { from: at_us, to: at_us, label: String::new() })
}

fn label(operation: &Operation) -> String {
    let verb = match &operation.command {
        Command::Write { action: Action::Put, .. } => "put",
        Command::Write { action: Action::Delete, .. } => "delete",
        Command::Append { .. } => "append",
        Command::Get { .. } => "get",
        Command::Versions { .. } => "history",
        Command::Scan { .. } => "scan",
        Command::Create { .. } => "create",
        Command::Drop => "drop",
        Command::Commit { .. } => "commit",
        Command::Offset { .. } => "offset",
    };
    let key = operation.key().map_or(String::new(), |key| format!(" {}", key.escape_ascii()));
    let outcome = match &operation.reply {
        Reply::None => "no answer".to_owned(),
        Reply::Written { stamp, .. } | Reply::Appended { stamp, .. } => format!("wrote {stamp}"),
        Reply::Value(Some(seen)) => format!("saw {}", seen.stamp),
        Reply::Value(None) => "saw nothing".to_owned(),
        Reply::Error { code, .. } => format!("{code:?}"),
        _ => "done".to_owned(),
    };
    let key = escape::shorten(&key, 40);
    format!("{verb}{key} on node {}: {outcome}", operation.coordinator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::check;
    use crate::check::testing::Builder;

    #[test]
    fn evidence_of_checkers_is_found_in_time() {
        let mut builder = Builder::new();
        let first = builder.put("k", 1, 0..10, 100);
        builder.put("k", 2, 40..50, 200);
        builder.get("k", 3, 60..70, Some(first));
        let history = builder.finish();
        let violations = check(&history);
        let links: Vec<Link> =
            violations[0].evidence.iter().filter_map(|line| link(&history, line)).collect();
        let places: Vec<_> = links.iter().map(|link| (link.from, link.to)).collect();
        assert_eq!(places, [(40, 50), (60, 70)], "{violations:?}");
        assert!(links[0].label.starts_with("put k on node 2: wrote "), "{links:?}");
    }

    #[test]
    fn incidents_have_a_place_and_other_lines_none() {
        let history = History::default();
        let place = |line| link(&history, line).map(|link| link.from);
        assert_eq!(place("at 12.000345 s node 1: Started"), Some(12_000_345));
        assert_eq!(place("at 12 s"), None);
        assert_eq!(place("op 7: an operation that is not there"), None);
        assert_eq!(place("at 99999999999999999999.000000 s"), None);
        assert_eq!(place("home replicas are nodes 1 and 2"), None);
    }
}
