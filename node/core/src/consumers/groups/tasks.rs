//! Runs the [`Task`]s of consumer groups, and carries out their calls.
//!
//! A group is *open* while this node holds it in memory.
//!
//! Invariant: a task that belongs to a group is cancelled when this node gives the group up. So the
//! outcome of such a task always finds its group open.

use starling_clock::Stamp;
use starling_wire::{Request, Response, Version, WireError};

use super::Groups;
use super::election::Election;
use crate::base::types::Client;
use crate::runtime::kernel::Kernel;
use crate::runtime::task::{self, PendingCall, Task};

pub(super) type Context = task::Context<Call, Response>;
pub(super) type GroupTask = Task<Call, Response, Outcome>;

/// What a task can ask for. The reply is always a [`Response`].
#[derive(Debug)]
pub(super) enum Call {
    /// Makes a request to the database, as a client would.
    Request(Request),
    /// Deletes this group if it has expired.
    DeleteIfExpired(String),
}

/// What a task returns.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The answer to a request that needs no open group.
    Answer(Client, Response),
    /// The end of the election for the task's group.
    Election(Result<Election, Failure>),
    /// A fenced operation has ended: its number, and on success the stamp of the term's record.
    Fenced(u64, Result<Option<Stamp>, Failure>),
    /// Whether the group's term has outlasted a pause of this node.
    Confirmation(Result<(), Failure>),
    /// The end of a sweep for expired groups.
    Swept,
}

/// Why a task could not do its work.
#[derive(Debug)]
pub(super) enum Failure {
    /// The database has answered with an error, which clients are told.
    Database(WireError),
    /// Another node has raised the group's term.
    Deposed,
    /// The ring assigns the group to another node.
    Misplaced,
}

impl From<Response> for Failure {
    /// Converts a response other than the expected one. If it is no error, a conditional write has
    /// lost against another node.
    fn from(response: Response) -> Self {
        match response {
            Response::Error(error) => Self::Database(error),
            _ => Self::Deposed,
        }
    }
}

/// Identifies a task. The tasks of one group are neighbours in the order of ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId {
    /// The open group that the task belongs to, if any.
    group: Option<String>,
    number: u64,
}

impl Context {
    /// Makes a request to the database, and waits for the response.
    pub(super) async fn request(&mut self, request: Request) -> Response {
        self.call(Call::Request(request)).await
    }
}

/// The version that a get has found.
pub(super) fn version_in(response: Response) -> Result<Option<Version>, Failure> {
    match response {
        Response::Value { version } => Ok(version),
        other => Err(other.into()),
    }
}

impl Groups {
    /// Starts a task. With a `group`, the task is cancelled when that group is given up.
    pub(super) fn spawn(&mut self, kernel: &mut Kernel, group: Option<&str>, task: GroupTask) {
        self.tasks_started += 1;
        let id = TaskId { group: group.map(str::to_owned), number: self.tasks_started };
        self.tasks.insert(id.clone(), task);
        self.run(kernel, &id);
    }

    /// Starts a task whose result is the answer to a client.
    pub(super) fn answer_with<F>(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        start: impl FnOnce(Context) -> F,
    ) where
        F: Future<Output = Response> + Send + 'static,
    {
        let task = Task::new(|cx| {
            let response = start(cx);
            async move { Outcome::Answer(client, response.await) }
        });
        self.spawn(kernel, None, task);
    }

    /// Cancels the tasks of a group. The answers to their requests will be ignored.
    pub(super) fn cancel_tasks(&mut self, group: &str) {
        let id = |number| TaskId { group: Some(group.to_owned()), number };
        self.tasks.extract_if(id(0)..=id(u64::MAX), |_, _| true).for_each(drop);
    }

    /// Makes a request to the database whose response does not matter.
    pub(super) fn send(&mut self, request: Request) {
        self.table.ask(None, request);
    }

    /// Handles the response to a request of [`Self::table`].
    pub(crate) fn handle_answer(&mut self, kernel: &mut Kernel, number: u64, response: Response) {
        if let Some((id, place)) = self.table.answered(number) {
            self.deliver(kernel, &id, place, response);
        }
    }

    fn deliver(&mut self, kernel: &mut Kernel, id: &TaskId, place: usize, reply: Response) {
        if self.tasks.get_mut(id).is_some_and(|task| task.deliver(place, reply)) {
            self.run(kernel, id);
        }
    }

    /// Runs a task until it waits or ends.
    fn run(&mut self, kernel: &mut Kernel, id: &TaskId) {
        let task = self.tasks.get_mut(id).expect("the caller has found it");
        let (calls, outcome) = task.run(kernel);
        for PendingCall { call, place } in calls {
            let request = match call {
                Call::Request(request) => Some(request),
                Call::DeleteIfExpired(group) => self.deletion_if_expired(kernel, &group),
            };
            match (request, place) {
                (Some(request), _) => self.table.ask(place.map(|at| (id.clone(), at)), request),
                (None, Some(place)) => self.deliver(kernel, id, place, super::DONE),
                (None, None) => {}
            }
        }
        let Some(outcome) = outcome else { return };
        self.tasks.remove(id);
        let group = id.group.as_deref().unwrap_or_default();
        match outcome {
            Outcome::Answer(client, response) => kernel.answer(client, response),
            Outcome::Election(result) => self.end_election(kernel, group, result),
            Outcome::Fenced(number, result) => self.end_fenced(kernel, group, number, result),
            Outcome::Confirmation(result) => self.end_confirmation(kernel, group, &result),
            Outcome::Swept => self.end_sweep(kernel),
        }
    }
}
