//! [`Kcat`]: a real producer, librdkafka's, in the program `kcat`.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;

use crate::child::Process;
use crate::processes::{HarnessError, io_error};

/// Records that are sent at a time.
const BURST: u64 = 5;
/// The keys that the records take turns among.
const KEYS: u64 = 7;
/// Records that may wait for it to read them.
const LINES_MAX: usize = 1 << 16;

/// How a producer has ended.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) status: ExitStatus,
    /// How many records it was given.
    pub(super) sent: u64,
    /// Its standard error.
    pub(super) said: String,
}

/// See the module documentation. It is killed when this is dropped.
pub(super) struct Kcat {
    child: Process,
    /// To the thread that writes its input, which may block. `None` once that has ended.
    lines: Option<mpsc::SyncSender<String>>,
    complaints: File,
    /// What its values have before their numbers.
    prefix: &'static str,
    sent: u64,
}

impl Kcat {
    pub(super) fn start(
        brokers: &[String],
        topic: &str,
        prefix: &'static str,
        settings: &[&str],
    ) -> Result<Self, HarnessError> {
        let complaints = tempfile::tempfile().map_err(io_error("a file for kcat"))?;
        let mut command = Command::new("kcat");
        command.args(["-P", "-E", "-K", ":", "-b", &brokers.join(","), "-t", topic]);
        for setting in settings {
            command.args(["-X", setting]);
        }
        let errors = complaints.try_clone().map_err(io_error("a file for kcat"))?;
        let child = Process::spawn(command.stdin(Stdio::piped()).stderr(errors));
        let mut child = child.map_err(io_error("the workload `kafka` needs the program kcat"))?;
        let (mut input, (lines, to_write)) =
            (child.stdin.take(), mpsc::sync_channel::<String>(LINES_MAX));
        std::thread::spawn(move || {
            let input = input.as_mut().expect("it is piped");
            // If it has ended, `poll_end` says why.
            let _ = to_write.iter().try_for_each(|line| input.write_all(line.as_bytes()));
        });
        Ok(Self { child, lines: Some(lines), complaints, prefix, sent: 0 })
    }

    /// Hands it a few more records.
    pub(super) fn produce(&mut self) {
        let Some(lines) = &self.lines else { return };
        for _ in 0..BURST {
            let (prefix, number) = (self.prefix, self.sent);
            self.sent +=
                u64::from(lines.try_send(format!("{}:{prefix}{number}\n", key_of(number))).is_ok());
        }
    }

    /// Ends its input; `None` until it has delivered that.
    pub(super) fn poll_end(&mut self) -> std::io::Result<Option<Report>> {
        self.lines = None;
        let Some(status) = self.child.try_wait()? else { return Ok(None) };
        let mut said = String::new();
        self.complaints.rewind()?;
        self.complaints.read_to_string(&mut said)?;
        Ok(Some(Report { status, sent: self.sent, said }))
    }
}

/// The key of the record with this number.
pub(super) fn key_of(number: u64) -> String {
    format!("k{}", number % KEYS)
}
