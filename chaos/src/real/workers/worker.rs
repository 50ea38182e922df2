//! [`Worker`]: a process that makes calls with one of the clients.
//!
//! Both directions have one JSON object on each line. A request has `id`, `session`, `call` and
//! `arguments`. Its answer has the same `id`, an `outcome` and perhaps a `result`. The outcome is
//! `done`, `conflict`, `rejected`, the `kind` of any other error of the client, or `crash`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use starling_clock::Stamp;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::Library;
use crate::child::Process;
use crate::processes::{HarnessError, io_error};

const PYTHON: &str = include_str!("../../../workers/python_worker.py");
const TYPESCRIPT: &str = include_str!("../../../workers/typescript_worker.mjs");
/// Longer than the longest timeout of a client, which is that of joining a group.
const CALL_MAX: Duration = Duration::from_mins(2);

/// What a client has told its program.
#[derive(Debug)]
pub(super) enum Answer {
    /// The call has succeeded, with this result.
    Done(Value),
    /// A condition does not hold; the key's newest stamp.
    Conflict(Option<Stamp>),
    Rejected,
    NothingHappened,
    Unknown,
}

/// The calls in progress, by id.
type Waiting = Rc<RefCell<BTreeMap<u64, oneshot::Sender<Value>>>>;

/// See the module documentation. The process is killed when this is dropped.
pub(super) struct Worker {
    pub(super) language: &'static str,
    process: RefCell<Process>,
    waiting: Waiting,
    next_id: Cell<u64>,
}

impl Worker {
    /// Starts a worker whose files are in `dir`.
    pub(super) fn start(library: &Library, dir: &Path) -> Result<Self, HarnessError> {
        let language = library.language();
        let what = format!("the worker for {language}");
        let mut command = command(library, dir).map_err(io_error(&what))?;
        // A proxy of this machine must not come between a client and its relay.
        command.env("no_proxy", "*").env("NO_PROXY", "*");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command).map_err(io_error(&what))?;
        let output = OwnedFd::from(process.stdout.take().expect("it is piped"));
        let output = Receiver::from_owned_fd(output).map_err(io_error(&what))?;
        let waiting = Waiting::default();
        spawn_local(read_answers(output, waiting.clone()));
        Ok(Self { language, process: RefCell::new(process), waiting, next_id: Cell::new(0) })
    }

    /// Makes a call. An error says what went wrong that no fault excuses.
    pub(super) async fn call(
        &self,
        session: u64,
        call: &str,
        arguments: Value,
    ) -> Result<Answer, String> {
        let id = self.next_id.replace(self.next_id.get() + 1);
        let mut request = json!({ "id": id, "session": session, "call": call });
        request["arguments"] = arguments;
        self.send(&request).map_err(|error| format!("the worker takes no calls: {error}"))?;
        let (sender, receiver) = oneshot::channel();
        self.waiting.borrow_mut().insert(id, sender);
        let answer = tokio::time::timeout(CALL_MAX, receiver).await;
        let answer = answer.map_err(|_| format!("the call has not ended within {CALL_MAX:?}"))?;
        let mut answer = answer.map_err(|_| "the worker has ended".to_owned())?;
        let result = answer["result"].take();
        match answer["outcome"].as_str().unwrap_or_default() {
            "done" => Ok(Answer::Done(result)),
            "conflict" => Ok(Answer::Conflict(stamp_of(&result))),
            "rejected" => Ok(Answer::Rejected),
            "nothing_happened" | "change_request" | "try_elsewhere" => Ok(Answer::NothingHappened),
            "unknown" => Ok(Answer::Unknown),
            other => Err(format!("{other}: {}", result.as_str().unwrap_or_default())),
        }
    }

    /// Does not block: the pipe has room for a request of every session.
    fn send(&self, request: &Value) -> io::Result<()> {
        let mut process = self.process.borrow_mut();
        let input = process.stdin.as_mut().expect("it is piped");
        input.write_all(format!("{request}\n").as_bytes())
    }
}

/// The stamp in a field of a result.
pub(super) fn stamp_of(field: &Value) -> Option<Stamp> {
    field.as_str()?.parse().ok()
}

/// Writes the worker's program into `dir`, and returns the command that runs it with this library.
fn command(library: &Library, dir: &Path) -> io::Result<Command> {
    match library {
        Library::Python { sources, interpreter } => {
            let program = dir.join("worker.py");
            fs::write(&program, PYTHON)?;
            let mut command = Command::new(interpreter);
            command.arg("-B").arg(program).env("PYTHONPATH", fs::canonicalize(sources)?);
            Ok(command)
        }
        Library::TypeScript { package } => {
            let program = dir.join("worker.mjs");
            fs::write(&program, TYPESCRIPT)?;
            let modules = dir.join("node_modules");
            fs::create_dir(&modules)?;
            symlink(fs::canonicalize(package)?, modules.join("starling-client"))?;
            let mut command = Command::new("node");
            command.arg(program);
            Ok(command)
        }
    }
}

/// Hands each answer to its call, until the worker ends.
async fn read_answers(output: Receiver, waiting: Waiting) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let answer: Value = serde_json::from_str(&line).unwrap_or_default();
        let sender = answer["id"].as_u64().and_then(|id| waiting.borrow_mut().remove(&id));
        if let Some(sender) = sender {
            // The call may have been given up.
            let _ = sender.send(answer);
        }
    }
    waiting.borrow_mut().clear();
}
