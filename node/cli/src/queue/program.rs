//! [`Program`]: the process that `starling queue work` runs for one job.
//!
//! Invariants:
//!
//! - What a job contains reaches the process only as data: on standard input and in variables.
//! - The process has a process group of its own, so Ctrl-C in a terminal does not reach it.
//! - If its job is cancelled, the whole group is killed before the job can come again.
//! - So it is if the worker dies, by whatever signal.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::join;
use rustix::process::{Pid, Signal, kill_process_group};
use starling_client::Job;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::watchdog::Watchdog;
use crate::data::action_name;

/// How many bytes from the end of standard error become the error of an attempt. A dead letter keeps
/// 1,024 bytes, which include the exit status.
const TAIL_SIZE: usize = 960;
/// How long standard error is read after the exit. A process in the background may keep it open.
const DRAIN_TIME: Duration = Duration::from_millis(100);

/// A running process, with the pipes of its standard input and standard error.
pub(super) struct Program {
    process: Process,
    input: pipe::Sender,
    errors: pipe::Receiver,
}

/// Why a program has failed.
pub(super) struct Failed {
    /// Usually its exit status.
    pub(super) reason: String,
    /// The end of its standard error.
    tail: Vec<u8>,
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A replacement character is longer than the byte that it replaces.
        let tail = String::from_utf8_lossy(&self.tail);
        let start = tail.ceil_char_boundary(tail.len().saturating_sub(TAIL_SIZE));
        match tail[start..].trim() {
            "" => f.write_str(&self.reason),
            tail => write!(f, "{}: {tail}", self.reason),
        }
    }
}

impl Program {
    pub(super) fn start(program: &OsStr, arguments: &[OsString], job: &Job) -> io::Result<Self> {
        let change = job.change();
        let mut command = Command::new(program);
        command.args(arguments).process_group(0);
        // A variable cannot hold a zero byte.
        if change.key.contains(&0) {
            command.env_remove("STARLING_JOB_KEY");
        } else {
            command.env("STARLING_JOB_KEY", OsStr::from_bytes(&change.key));
        }
        command.env("STARLING_JOB_KEY_BASE64", BASE64_STANDARD.encode(&change.key));
        command.env("STARLING_JOB_ACTION", action_name(&change.version, job.info()));
        command.env("STARLING_JOB_HIDDEN", change.hidden.to_string());
        command.env("STARLING_JOB_AGAIN", change.again.to_string());
        let is_republished = change.version.header(starling_wire::SNAPSHOT_HEADER).is_some();
        command.env("STARLING_JOB_SNAPSHOT", is_republished.to_string());
        let was_due = change.version.was_due_at().map(starling_node::json::time);
        command.env("STARLING_JOB_WAS_DUE", was_due.unwrap_or_default());
        command.env("STARLING_JOB_ATTEMPT", job.attempt().to_string());
        command.env("STARLING_JOB_ID", format!("{:032x}", job.id()));
        command.env("STARLING_JOB_RECEIPT", job.receipt().to_string());
        let child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut process = Process { _watchdog: Watchdog::start(&child), child };
        let input = process.child.stdin.take().expect("standard input is piped");
        let errors = process.child.stderr.take().expect("standard error is piped");
        let input = pipe::Sender::from_owned_fd(input.into())?;
        let errors = pipe::Receiver::from_owned_fd(errors.into())?;
        Ok(Self { process, input, errors })
    }

    /// Gives the program its value, and waits until it exits.
    pub(super) async fn finish(self, value: &[u8]) -> Result<(), Failed> {
        let Self { mut process, input, errors } = self;
        let mut tail = Vec::new();
        let status = {
            let mut pipes = pin!(join(feed(input, value), pass_on(errors, &mut tail)));
            tokio::select! {
                status = process.exit() => {
                    // What has not arrived by then is not the program's own.
                    let _ = tokio::time::timeout(DRAIN_TIME, &mut pipes).await;
                    status
                }
                ((), ()) = &mut pipes => process.exit().await,
            }
        };
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failed { reason: status.to_string(), tail }),
            Err(error) => Err(Failed { reason: format!("cannot wait for it: {error}"), tail }),
        }
    }
}

/// Writes the value, and closes the pipe.
async fn feed(mut input: pipe::Sender, value: &[u8]) {
    // A program need not read its input.
    let _ = input.write_all(value).await;
}

/// Copies a program's standard error to that of this process, and keeps its end in `tail`.
async fn pass_on(mut errors: pipe::Receiver, tail: &mut Vec<u8>) {
    let mut buffer = vec![0_u8; 8192];
    while let Ok(size @ 1..) = errors.read(&mut buffer).await {
        // The job does not depend on anybody reading this.
        let _ = io::stderr().write_all(&buffer[..size]);
        tail.extend_from_slice(&buffer[..size]);
        let excess = tail.len().saturating_sub(TAIL_SIZE);
        tail.drain(..excess);
    }
}

/// A child that leads a process group. Dropping it kills the group, unless the child has exited.
struct Process {
    child: Child,
    _watchdog: Option<Watchdog>,
}

impl Process {
    /// Cancel-safe.
    async fn exit(&mut self) -> io::Result<ExitStatus> {
        let mut exits = signal(SignalKind::child())?;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            exits.recv().await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Once the child is reaped, its id may belong to another process.
        if matches!(self.child.try_wait(), Ok(None)) {
            // These fail only if there is nothing left to kill. The child may have left its group.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            if self.child.kill().is_ok() {
                let _ = self.child.wait();
            }
        }
    }
}
