//! [`Numbered`]: a real idempotent producer, librdkafka's, in the program `kcat`.
//!
//! It never gives up on a record, and picks partitions by another hash than the nodes do, so its
//! batches spread over several logs.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use crate::processes::{HarnessError, io_error};

/// Records that are sent at a time.
const BURST: u64 = 5;
/// The keys that the records take turns among.
const KEYS: u64 = 7;
/// Records that may wait for it to read them.
const LINES_MAX: usize = 1 << 16;
const PREFIX: &str = "numbered ";

/// See the module documentation. It is killed when this is dropped.
pub(super) struct Numbered {
    child: Child,
    /// To the thread that writes its input, which may block. `None` once that has ended.
    lines: Option<mpsc::SyncSender<String>>,
    complaints: File,
    sent: u64,
}

impl Numbered {
    pub(super) fn start(brokers: &[String], topic: &str) -> Result<Self, HarnessError> {
        let complaints = tempfile::tempfile().map_err(io_error("a file for kcat"))?;
        let mut command = Command::new("kcat");
        command.args(["-P", "-E", "-K", ":", "-b", &brokers.join(","), "-t", topic]);
        for setting in ["enable.idempotence=true", "message.timeout.ms=0"] {
            command.args(["-X", setting]);
        }
        let errors = complaints.try_clone().map_err(io_error("a file for kcat"))?;
        let child = command.stdin(Stdio::piped()).stderr(errors).spawn();
        let mut child = child.map_err(io_error("the workload `kafka` needs the program kcat"))?;
        let (mut input, (lines, to_write)) =
            (child.stdin.take(), mpsc::sync_channel::<String>(LINES_MAX));
        std::thread::spawn(move || {
            let input = input.as_mut().expect("it is piped");
            // If it has ended, `poll_end` says why.
            let _ = to_write.iter().try_for_each(|line| input.write_all(line.as_bytes()));
        });
        Ok(Self { child, lines: Some(lines), complaints, sent: 0 })
    }

    /// Hands it a few more records.
    pub(super) fn produce(&mut self) {
        let Some(lines) = &self.lines else { return };
        for _ in 0..BURST {
            let number = self.sent;
            self.sent +=
                u64::from(lines.try_send(format!("k{}:{PREFIX}{number}\n", number % KEYS)).is_ok());
        }
    }

    /// Ends its input. Once it has ended: how many records were acknowledged, which is all of them.
    pub(super) fn poll_end(&mut self) -> Option<Result<u64, String>> {
        self.lines = None;
        let status = match self.child.try_wait() {
            Ok(status) => status?,
            Err(error) => return Some(Err(error.to_string())),
        };
        if status.success() {
            return Some(Ok(self.sent));
        }
        let mut said = String::new();
        // The status is enough to tell.
        let _ = self.complaints.rewind().and_then(|()| self.complaints.read_to_string(&mut said));
        Some(Err(format!("{status}: {}", said.lines().last().unwrap_or_default())))
    }
}

impl Drop for Numbered {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The first of `count` records that is missing, doubled or out of order among the payloads of all
/// logs, one log after the other.
pub(super) fn fault<'a>(payloads: impl Iterator<Item = &'a str>, count: u64) -> Option<String> {
    let mut next: Vec<u64> = (0..KEYS).collect();
    for number in payloads.filter_map(|it| it.strip_prefix(PREFIX)?.parse::<u64>().ok()) {
        let next = &mut next[usize::try_from(number % KEYS).expect("they are few")];
        if number != *next {
            return Some(format!(
                "record {number} of the idempotent producer is where {next} belongs"
            ));
        }
        *next += KEYS;
    }
    let missing = next.into_iter().min().filter(|next| *next < count)?;
    Some(format!("record {missing} of the idempotent producer was acked and is in no log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_missing_doubled_or_out_of_order_is_found() {
        let is_right = |numbers: &[u64]| {
            let payloads: Vec<_> = numbers.iter().map(|it| format!("{PREFIX}{it}")).collect();
            fault(payloads.iter().map(String::as_str).chain(["another"]), 8).is_none()
        };
        assert!(is_right(&[1, 0, 7, 2, 3, 4, 5, 6]));
        assert!(!is_right(&[1, 7, 0, 2, 3, 4, 5, 6]));
        assert!(!is_right(&[1, 0, 7, 2, 3, 4, 5]));
        assert!(!is_right(&[1, 0, 7, 2, 3, 4, 5, 6, 6]));
    }
}
