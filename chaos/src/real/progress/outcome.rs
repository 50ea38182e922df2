//! [`Outcome`]: the longest waits in one cluster, and what broke the guarantee.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use starling_sim::check::{Violation, check};
use starling_sim::history::{History, Wait};

use super::Fault;
use super::kind::Kind;

/// The longest wait of one kind of request.
#[derive(Clone, Copy, Debug, Default)]
struct Longest {
    took_us: u64,
    is_late: bool,
    /// A request never succeeded.
    is_open: bool,
}

impl Longest {
    fn text(self) -> String {
        let more = if self.is_open { ">" } else { "" };
        format!("{more}{}{}", self.took_us / 1000, if self.is_late { "!" } else { " " })
    }
}

/// What a check of progress has found.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What broke the guarantee; nothing if it held.
    pub violations: Vec<Violation>,
    /// The nodes' data and logs, if they were kept.
    pub files: Option<PathBuf>,
    /// One column for each fault so far.
    columns: Vec<(Fault, BTreeMap<Kind, Longest>)>,
}

impl Outcome {
    /// The following waits belong to this fault.
    pub(super) fn begin(&mut self, fault: Fault) {
        self.columns.push((fault, BTreeMap::new()));
    }

    /// Judges waits that were watched until `ended_us`. Of each kind, only the worst is reported.
    pub(super) fn judge(&mut self, mut waits: Vec<(Kind, Wait)>, ended_us: u64, note: &str) {
        let took_us = |wait: &Wait| wait.to_us.unwrap_or(ended_us) - wait.from_us;
        waits.sort_by_key(|(_, wait)| (wait.to_us.is_none(), took_us(wait)));
        let mut worst: BTreeMap<Kind, Wait> = BTreeMap::new();
        // Later entries replace earlier ones.
        worst.extend(waits);
        let (_, column) = self.columns.last_mut().expect("a fault has begun");
        for (kind, mut wait) in worst {
            let longest = column.entry(kind).or_default();
            longest.took_us = longest.took_us.max(took_us(&wait));
            longest.is_open |= wait.to_us.is_none();
            wait.notes.insert(0, note.to_owned());
            let waits = vec![wait];
            let healed_at_us = Some(ended_us);
            let found = check(&History { waits, healed_at_us, ended_us, ..History::default() });
            longest.is_late |= !found.is_empty();
            self.violations.extend(found);
        }
    }

    /// The longest wait in milliseconds, by kind of request and fault. `!` marks one beyond its
    /// bound, and `>` a request that never succeeded.
    pub fn table(&self) -> String {
        let mut table = " ".repeat(24);
        for (fault, _) in &self.columns {
            table.push_str(&format!("{fault:>13} "));
        }
        let kinds: BTreeSet<&Kind> = self.columns.iter().flat_map(|(_, it)| it.keys()).collect();
        for kind in kinds {
            table.push_str(&format!("\n{:24}", kind.name()));
            for (_, column) in &self.columns {
                let text = column.get(kind).map_or_else(String::new, |it| it.text());
                table.push_str(&format!("{text:>14}"));
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;

    use super::*;

    #[test]
    fn the_worst_wait_of_each_kind_is_shown_and_judged() {
        let wait = |kind: Kind, to_us| {
            let what = kind.name();
            let notes = Vec::new();
            (kind, Wait { what, node: NodeId(1), from_us: 0, to_us, bound_us: 5_000, notes })
        };
        let waits = vec![
            wait(Kind::Put, Some(4_000)),
            wait(Kind::Put, Some(1_000)),
            wait(Kind::Get, Some(6_000)),
            wait(Kind::Query, None),
            wait(Kind::Query, Some(1_000)),
        ];
        let mut outcome = Outcome::default();
        outcome.begin(Fault::Killed);
        outcome.judge(waits, 9_000, "a note");
        assert_eq!(outcome.violations.len(), 2);
        let table = outcome.table();
        let words: Vec<&str> = table.split_whitespace().collect();
        assert_eq!(words.join(" "), "killed a put 4 a get 6! a query >9!");
    }
}
