//! Samples every node once a second: its own status, its process, and its log.
//!
//! `judge.rs` decides what is too much.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use starling_client::NodeStatus;
use starling_clock::NodeId;
use starling_sim::report::{NodeSample, NodeState};
use starling_wire::{DiskStage, Liveness};

/// Clock ticks per second in `/proc`, the same on every Linux.
const TICKS_PER_SECOND: u64 = 100;
/// Bytes per page in `/proc`.
const PAGE_SIZE: u64 = 4096;
/// Errors and panics that are kept per log.
const TROUBLE_MAX: usize = 200;
/// Bytes of a log that are read at a time.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// How the last message of a process that gives up begins.
const LAST_MESSAGE: &str = "starling: ";
/// The warning of a node that has given up records for space (G22).
const GIVES_WAY: &str = "the disk is nearly full: the oldest records";

/// An error or a panic in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trouble {
    pub(super) at_us: u64,
    pub(super) line: String,
    pub(super) is_panic: bool,
}

/// What the checkers need from a node's log.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) trouble: Vec<Trouble>,
    /// When it was seen to warn that keyspaces gave way.
    pub(super) given_way_us: Vec<u64>,
}

/// Measures one node's process and log.
#[derive(Debug)]
pub(super) struct Gauge {
    pub(super) node: NodeId,
    log: PathBuf,
    read: u64,
    lines: u64,
    /// Process id, time and processor time at the last sample.
    ticks: Option<(u32, u64, u64)>,
    pub(super) found: Findings,
}

impl Gauge {
    pub(super) fn new(node: NodeId, log: PathBuf) -> Self {
        Self { node, log, read: 0, lines: 0, ticks: None, found: Findings::default() }
    }

    /// Takes a sample.
    pub(super) fn sample(&mut self, at_us: u64, pid: Option<u32>, state: NodeState) -> NodeSample {
        self.read_log(at_us);
        let (memory_bytes, cpu_percent, open_files) =
            pid.and_then(|pid| self.process(at_us, pid)).unwrap_or_default();
        let (node, log_lines) = (self.node, self.lines);
        NodeSample { at_us, node, state, memory_bytes, cpu_percent, open_files, log_lines }
    }

    fn process(&mut self, at_us: u64, pid: u32) -> Option<(u64, u32, u32)> {
        let memory = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
        let pages: u64 = memory.split(' ').nth(1)?.parse().ok()?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name before the last bracket may contain spaces; user and system time are fields 14
        // and 15.
        let mut fields = stat.rsplit(')').next()?.split_whitespace().skip(11);
        let ticks = fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?;
        let before = self.ticks.replace((pid, at_us, ticks));
        let percent = before.filter(|before| before.0 == pid && before.1 < at_us).map(|before| {
            let used_us = (ticks - before.2.min(ticks)) * 1_000_000 / TICKS_PER_SECOND;
            used_us * 100 / (at_us - before.1)
        });
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
        let percent = u32::try_from(percent.unwrap_or(0)).unwrap_or(u32::MAX);
        Some((pages * PAGE_SIZE, percent, u32::try_from(files).unwrap_or(u32::MAX)))
    }

    /// The process has ended for a good reason: the message with which it did is no trouble.
    pub(super) fn excuse_exit(&mut self) {
        let trouble = &mut self.found.trouble;
        if let Some(last) = trouble.pop_if(|it| it.line.starts_with(LAST_MESSAGE)) {
            // A fault may have restarted it before its first exit was noticed.
            while trouble.pop_if(|it| it.line == last.line).is_some() {}
        }
    }

    /// Counts new lines in the log, and keeps errors and panics.
    pub(super) fn read_log(&mut self, at_us: u64) {
        let Ok(mut log) = File::open(&self.log) else { return };
        let mut news = Vec::new();
        let read = log.seek(SeekFrom::Start(self.read));
        let read = read.and_then(|_| log.take(LOG_BYTES_MAX).read_to_end(&mut news));
        // An incomplete line is read the next time.
        let (Ok(_), Some(end)) = (read, news.iter().rposition(|&byte| byte == b'\n')) else {
            return;
        };
        self.read += end as u64 + 1;
        for line in String::from_utf8_lossy(&news[..end]).lines() {
            self.lines += 1;
            self.found.given_way_us.extend(line.contains(GIVES_WAY).then_some(at_us));
            let is_panic = line.contains("panicked");
            if (is_panic || is_error(line)) && self.found.trouble.len() < TROUBLE_MAX {
                self.found.trouble.push(Trouble { at_us, line: line.to_owned(), is_panic });
            }
        }
    }
}

/// Whether the line is an error (`2026-01-01T00:00:00.000Z ERROR ..`) or the last message of a
/// process that gives up.
fn is_error(line: &str) -> bool {
    line.split_whitespace().nth(1) == Some("ERROR") || line.starts_with(LAST_MESSAGE)
}

/// The state that a node's status shows.
pub(super) fn state_of(status: &NodeStatus) -> NodeState {
    match status.disk.stage {
        _ if status.storage.full || status.storage.poisoned => NodeState::Refusing,
        DiskStage::Complete => NodeState::Ready,
        _ => NodeState::CatchingUp,
    }
}

/// Whether the node takes reads and writes, sees all members up, and holds no hint.
pub(super) fn is_well(status: &NodeStatus) -> bool {
    state_of(status) == NodeState::Ready
        && status.hints.iter().all(|hints| hints.pending == 0)
        && status.members.iter().all(|member| member.liveness == Liveness::Alive)
}

/// Timeout of status requests.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_millis(900);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_lines_are_counted_and_trouble_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut gauge = Gauge::new(NodeId(1), path.clone());
        gauge.read_log(1);
        fs::write(&path, "2026-01-01T00:00:00Z  INFO a: ERROR is a word\n2026-01-01T00:0").unwrap();
        gauge.read_log(2);
        assert_eq!((gauge.lines, gauge.found.trouble.len()), (1, 0));
        let rest = "2026-01-01T00:00:00Z  INFO a: ERROR is a word\n2026-01-01T00:00:01Z ERROR b: no\n\
                    thread 'main' panicked at x.rs:1:1:\n";
        fs::write(&path, rest).unwrap();
        gauge.read_log(3);
        assert_eq!(gauge.lines, 3);
        assert_eq!(
            gauge.found.trouble.iter().map(|it| it.is_panic).collect::<Vec<_>>(),
            [false, true]
        );
    }

    fn having_read(lines: &[&str]) -> Gauge {
        let log = tempfile::NamedTempFile::new().unwrap();
        fs::write(&log, lines.join("\n") + "\n").unwrap();
        let mut gauge = Gauge::new(NodeId(1), log.path().to_owned());
        gauge.read_log(7);
        gauge
    }

    #[test]
    fn an_exit_excuses_its_repetitions_and_nothing_else() {
        let mut gauge =
            having_read(&["starling: broken", "starling: removed", "starling: removed"]);
        gauge.excuse_exit();
        let left: Vec<_> = gauge.found.trouble.iter().map(|it| &it.line).collect();
        assert_eq!(left, ["starling: broken"]);
    }

    #[test]
    fn the_warning_about_records_given_up_is_noted() {
        let gauge = having_read(&[
            "2026-01-01T00:00:00Z  WARN a: its disk is nearly full: copying pauses",
            "2026-01-01T00:00:00Z  WARN b: the disk is nearly full: the oldest records of keyspaces",
        ]);
        assert_eq!(gauge.found.given_way_us, [7]);
    }

    #[test]
    fn the_own_process_has_memory_and_files() {
        let mut gauge = Gauge::new(NodeId(1), PathBuf::from("/nowhere"));
        let sample = gauge.sample(1, Some(std::process::id()), NodeState::Ready);
        assert!(1 << 20 < sample.memory_bytes && 2 < sample.open_files);
        assert_eq!(gauge.sample(2, None, NodeState::Down).memory_bytes, 0);
    }
}
