//! [`Numbered`]: a real idempotent producer, librdkafka's, in the program `kcat`.
//!
//! It never gives up on a record, and picks partitions by another hash than the nodes do: its records
//! must stay where it sends them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use super::{Log, PARTITIONS};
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
        for setting in ["enable.idempotence=true", "message.timeout.ms=0", "partitioner=consistent"]
        {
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
                u64::from(lines.try_send(format!("{}:{PREFIX}{number}\n", key_of(number))).is_ok());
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

/// The key of the record with this number.
pub(super) fn key_of(number: u64) -> String {
    format!("k{}", number % KEYS)
}

/// The partition that librdkafka picks for a record: by the CRC-32 of its key.
fn partition_of(number: u64) -> i32 {
    let bit = |crc: u32, _| crc >> 1 ^ if crc & 1 == 1 { 0xedb8_8320 } else { 0 };
    let crc =
        key_of(number).bytes().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(byte), bit));
    (!crc % PARTITIONS).cast_signed()
}

/// The first of `count` records that is missing, doubled, out of order or in another partition.
pub(super) fn fault(logs: &BTreeMap<i32, Log>, count: u64) -> Option<String> {
    logs.iter().find_map(|(partition, log)| {
        let mut found = log.values().filter_map(|it| it.strip_prefix(PREFIX)?.parse::<u64>().ok());
        let mut sent = (0..count).filter(|it| partition_of(*it) == *partition);
        loop {
            match (found.next(), sent.next()) {
                (None, None) => return None,
                (found, sent) if found == sent => {}
                (found, sent) => {
                    return Some(format!(
                        "partition {partition} has record {found:?} of the idempotent producer where {sent:?} belongs"
                    ));
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_missing_doubled_or_out_of_place_is_found() {
        let home = partition_of(0);
        let sent: Vec<u64> = (0..20).filter(|it| partition_of(*it) == home).collect();
        let is_right = |partition, numbers: &[u64]| {
            let payloads = numbers.iter().map(|it| format!("{PREFIX}{it}"));
            let log = (0..).zip(payloads.chain(["another".to_owned()])).collect();
            fault(&[(partition, log)].into(), 20).is_none()
        };
        assert!(is_right(home, &sent));
        assert!(!is_right((home + 1) % 4, &sent));
        assert!(!is_right(home, &sent[..sent.len() - 1]));
        assert!(!is_right(home, &[&sent[..], &sent[sent.len() - 1..]].concat()));
        assert!(!is_right(home, &[&[sent[1], sent[0]], &sent[2..]].concat()));
    }
}
