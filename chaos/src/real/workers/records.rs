//! [`Records`]: what sessions have seen besides the operations of the history, and how much they
//! have achieved.

use std::collections::BTreeMap;

use starling_sim::check::{Guarantee, Violation, serializable};
use starling_sim::history::Lists;

use super::check::{commits, jobs, values};
use super::operations::Deletes;
use super::strike::Fault;
use super::{WorkerSettings, Workload};

/// Violations reported per workload: the rest only repeat them.
const REPORTED_MAX: usize = 5;
/// Each kind of call has to succeed once, and once more for every so many seconds of the run. That
/// is a tenth of what an idle machine achieves.
const SECONDS_PER_CALL: u64 = 30;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Records {
    /// The calls on each key or keyspace.
    pub(super) values: BTreeMap<(Workload, String), Vec<values::Step>>,
    /// What happened in each group.
    pub(super) commits: BTreeMap<String, Vec<commits::Step>>,
    /// What happened in each queue.
    pub(super) jobs: BTreeMap<String, Vec<jobs::Step>>,
    /// The transactions of all sessions.
    pub(super) lists: Lists,
    pub(super) deletes: Deletes,
    /// By language, workload, and kind of call or fault.
    achieved: BTreeMap<(&'static str, Workload), BTreeMap<&'static str, u64>>,
    failures: Vec<Violation>,
}

impl Records {
    pub(super) fn achieve(
        &mut self,
        language: &'static str,
        workload: Workload,
        what: &'static str,
    ) {
        *self.achieved.entry((language, workload)).or_default().entry(what).or_default() += 1;
    }

    pub(super) fn fail(&mut self, at_us: u64, what: String, evidence: String) {
        let evidence = vec![evidence];
        self.failures.push(Violation { guarantee: Guarantee::Error, at_us, what, evidence });
    }

    /// What each session has achieved, one line each.
    pub(super) fn achievements(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((language, workload), counts) in &self.achieved {
            let counts: Vec<String> =
                counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
            lines.push(format!("{language}, {}: {}", workload.name(), counts.join(", ")));
        }
        lines
    }

    /// Runs the checkers of values, commits, jobs and transactions.
    pub(super) fn violations(&self) -> Vec<Violation> {
        let mut by_workload: BTreeMap<Workload, Vec<Violation>> = BTreeMap::new();
        for ((workload, subject), steps) in &self.values {
            by_workload.entry(*workload).or_default().extend(values::check(subject, steps));
        }
        let mut violations = self.failures.clone();
        for mut found in by_workload.into_values() {
            found.sort_by_key(|violation| violation.at_us);
            violations.extend(found.into_iter().take(REPORTED_MAX));
        }
        for (group, steps) in &self.commits {
            violations.extend(commits::check(group, steps));
        }
        for (queue, steps) in &self.jobs {
            violations.extend(jobs::check(queue, steps));
        }
        violations.extend(serializable::find(&self.lists).map(|anomaly| Violation {
            guarantee: Guarantee::Transactions,
            at_us: self.lists.transactions.last().map_or(0, |it| it.from_us),
            what: anomaly.what,
            evidence: anomaly.evidence,
        }));
        violations
    }

    /// The first kind of call that has succeeded too rarely, or a client of which no request was
    /// held.
    pub(super) fn shortfall(&self, settings: &WorkerSettings) -> Option<String> {
        let least = 1 + settings.duration.as_secs() / SECONDS_PER_CALL;
        for library in &settings.libraries {
            let language = library.language();
            let mut held = 0;
            for &workload in &settings.workloads {
                let counts = self.achieved.get(&(language, workload));
                let count = |what: &str| counts.and_then(|it| it.get(what)).copied().unwrap_or(0);
                if let Some(call) = workload.needs().iter().copied().find(|it| count(it) < least) {
                    return Some(format!(
                        "{language}, {}: {call} has succeeded {} times, and a verdict needs {least}",
                        workload.name(),
                        count(call)
                    ));
                }
                held += count(Fault::HeldRequest.name());
            }
            if held == 0 {
                return Some(format!("{language}: no request was held up"));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Library;
    use super::*;

    #[test]
    fn a_verdict_needs_every_kind_of_call_and_a_held_request() {
        let mut settings = WorkerSettings {
            seed: 1,
            duration: Duration::from_secs(20),
            libraries: vec![Library::TypeScript { package: "package".into() }],
            workloads: vec![Workload::Updates],
            program: None,
            keep: false,
            narrate: |_| (),
        };
        let mut records = Records::default();
        records.achieve("typescript", Workload::Updates, "update");
        records.achieve("python", Workload::Updates, "get");
        assert!(records.shortfall(&settings).unwrap().contains("get has succeeded 0 times"));
        records.achieve("typescript", Workload::Updates, "get");
        assert_eq!(records.shortfall(&settings).unwrap(), "typescript: no request was held up");
        records.achieve("typescript", Workload::Updates, Fault::HeldRequest.name());
        assert_eq!(records.shortfall(&settings), None);
        settings.duration = Duration::from_mins(1);
        assert!(records.shortfall(&settings).unwrap().ends_with("a verdict needs 3"));
    }
}
