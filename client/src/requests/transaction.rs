//! [`Transaction`]: steps on several keys, of which all happen or none.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_wire::{
    APPEND_EVENTS_MAX, Action, ErrorCode, Request, RequestId, Response, StepOperation, StepOutcome,
    StepRefusal, TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX, TransactionStep, WireError,
};

use super::{Handle, Options, Rejection, Step, refuse, shared_options};
use crate::error::ClientError;
use crate::event::{EventInfo, Version};
use crate::inner::Inner;

/// Steps on keys of ordered keyspaces, which happen together and exactly once, or not at all
/// (G29 in `GUARANTEES.md`). Await the transaction to send it.
///
/// A transaction has 1 to 100 steps and at most 1 MiB, and names each key once. Transactions on the same
/// keys wait for each other. One that only reads returns a consistent snapshot.
///
/// ```no_run
/// # async fn example(client: starling_client::Client) -> Result<(), starling_client::ClientError> {
/// let accounts = client.keyspace("accounts");
/// client
///     .transaction()
///     .step(accounts.update("ada").add("balance", -30).min("balance", 0))
///     .step(accounts.update("bob").add("balance", 30))
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing happens until it is awaited"]
pub struct Transaction {
    client: Arc<Inner>,
    steps: Vec<Step>,
    name: Option<RequestId>,
    /// An earlier request used this id.
    repeated: bool,
    label: Option<RequestId>,
    options: Options,
}

/// The result of a successful [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transacted {
    /// The result of each step, in their order.
    pub steps: Vec<StepResult>,
    /// The id of the request. Its events have it in the header `starling.transaction`.
    pub request: RequestId,
    /// How many times the client sent the request.
    pub attempts: u32,
}

/// What a [`Step`] has done.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepResult {
    /// The check held.
    Checked,
    /// The value that the read has found, if the key had one.
    Read(Option<(Version, EventInfo)>),
    /// The step has written.
    #[non_exhaustive]
    Written {
        /// The stamp of its last event.
        stamp: Stamp,
        /// The revision of that event. The answer to a retry lacks it once the history has dropped
        /// the event.
        revision: Option<u64>,
        /// The new value of an update. The answer to a retry lacks it likewise.
        payload: Option<Bytes>,
    },
    /// The step has happened, but retention or an erasure has since removed its result.
    NotKept,
}

impl StepResult {
    /// The value that a read has found, or that an update has made.
    pub fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Read(found) => found.as_ref().map(|(version, _)| &version.payload),
            Self::Written { payload, .. } => payload.as_ref(),
            Self::Checked | Self::NotKept => None,
        }
    }

    fn new(outcome: StepOutcome, now_ms: u64) -> Self {
        match outcome {
            StepOutcome::Checked { .. } => Self::Checked,
            StepOutcome::Read(version) => {
                Self::Read(version.filter(|it| it.action == Action::Put).map(|version| {
                    let info = EventInfo::of_read(&version, now_ms);
                    (version.into(), info)
                }))
            }
            StepOutcome::Written { stamp, revision, value } => {
                Self::Written { stamp: stamp.0, revision, payload: value.map(|it| it.0) }
            }
            StepOutcome::NotKept => Self::NotKept,
        }
    }
}

/// Why a [`Transaction`] failed. The `?` operator converts it into a [`ClientError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A step does not hold. No step has happened, and none will.
    #[error(transparent)]
    Refused(Box<RefusedStep>),
    /// The request failed for a reason that can affect any write.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// The step that has refused its transaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("step {} (key \"{}\" of {keyspace}): {reason}", label_of(*step, name.as_deref()), key.escape_ascii())]
#[non_exhaustive]
pub struct RefusedStep {
    /// Its place in the transaction, from 0.
    pub step: usize,
    /// The name of its keyspace.
    pub keyspace: String,
    /// Its key.
    pub key: Bytes,
    /// Why it does not hold.
    pub reason: RefusalReason,
    /// Its [name](Step::name), if it has one.
    pub name: Option<String>,
    /// The value that it has found. `None` if the key has no value, if the value has more than 1 MiB,
    /// if the user may not read the key, or before data format 6.
    pub found: Option<Version>,
}

/// How a message refers to a step.
fn label_of(place: usize, name: Option<&str>) -> String {
    name.map_or_else(|| place.to_string(), |name| format!("{name:?}"))
}

/// Why a step does not hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RefusalReason {
    /// Its condition does not hold.
    #[error("{}; nothing was changed", ClientError::Conflict { newest: *newest })]
    Conflict {
        /// The stamp of the key's newest version, which may be a delete; `None` if there is none.
        newest: Option<Stamp>,
    },
    /// Its update cannot be applied, or the values that the steps return exceed 1 MiB.
    #[error(transparent)]
    Rejected(Rejection),
}

impl RefusedStep {
    fn new(
        step: usize,
        asked: &TransactionStep,
        name: Option<String>,
        reason: &StepRefusal,
        found: Option<Version>,
    ) -> Option<Self> {
        let update = match &asked.operation {
            StepOperation::Update(update) => &update.steps[..],
            StepOperation::Check | StepOperation::Read | StepOperation::Write(_) => &[],
        };
        let reason = match *reason {
            StepRefusal::Conflict { newest } => {
                RefusalReason::Conflict { newest: newest.map(|it| it.0) }
            }
            StepRefusal::Rejected(rejected) => {
                RefusalReason::Rejected(Rejection::in_transaction(rejected, update))
            }
            // Nodes tell only each other. A client gets an error.
            StepRefusal::Unfit(_) => return None,
        };
        Some(Self {
            step,
            keyspace: asked.keyspace.0.clone(),
            key: asked.key.0.clone(),
            reason,
            name,
            found,
        })
    }
}

impl From<TransactionError> for ClientError {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Refused(step) => match step.reason {
                RefusalReason::Conflict { newest } => Self::Conflict { newest },
                RefusalReason::Rejected(_) => {
                    Self::refused(ErrorCode::OutOfBounds, step.to_string())
                }
            },
            TransactionError::Client(error) => error,
        }
    }
}

impl Transaction {
    pub(crate) fn new(client: Arc<Inner>) -> Self {
        Self {
            client,
            steps: Vec::new(),
            name: None,
            repeated: false,
            label: None,
            options: Options::default(),
        }
    }

    /// Adds a [`Step`].
    pub fn step(mut self, step: impl Into<Step>) -> Self {
        self.steps.push(step.into());
        self
    }

    /// Adds several steps.
    pub fn steps(self, steps: impl IntoIterator<Item = impl Into<Step>>) -> Self {
        steps.into_iter().fold(self, Self::step)
    }

    /// Repeats a transaction that failed with [`ClientError::Unknown`]. The steps must be the same, in any
    /// order. If an earlier attempt took effect, the repeat returns its result. If it was refused, the
    /// steps are evaluated anew.
    pub fn repeating(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = true;
        self
    }

    /// Sets the request id: see [`Write::named`](crate::Write::named).
    pub fn named(mut self, request: RequestId) -> Self {
        self.name = Some(request);
        self.repeated = false;
        self
    }

    /// Lets the events show this id instead of the request's. Needs protocol 5.
    #[doc(hidden)] // for the HTTP listener, where one name may stand for transactions on different keys
    pub fn labeled(mut self, label: RequestId) -> Self {
        self.label = Some(label);
        self
    }

    shared_options!(without_level);

    /// Sends the transaction.
    ///
    /// # Errors
    /// [`TransactionError::Refused`] if a step does not hold; [`TransactionError::Client`] if the request
    /// fails.
    pub async fn send(self) -> Result<Transacted, TransactionError> {
        let (steps, mut names) = checked(self.steps)?;
        let keyspace = Handle::new(self.client, steps[0].keyspace.0.clone());
        let key = steps[0].key.clone();
        let writes = steps.iter().any(|step| step.events() > 0);
        let request = match self.label {
            Some(label) => Request::LabeledTransaction { steps: steps.clone().into(), label },
            None => Request::Transaction { steps: steps.clone().into() },
        };
        let mut call =
            keyspace.call(&request, Some(&key), self.options).named(self.name, self.repeated);
        if writes {
            call = call.changes_something();
        }
        let (step, reason, found) = match call.run().await? {
            Response::Transacted { steps: outcomes } if outcomes.len() == steps.len() => {
                let now_ms = keyspace.client.time_ms();
                let steps = outcomes.0.into_iter().map(|it| StepResult::new(it, now_ms)).collect();
                let request = self.label.unwrap_or(call.id());
                return Ok(Transacted { steps, request, attempts: call.attempts() });
            }
            Response::TransactionRefused { step, reason } if usize::from(step) < steps.len() => {
                (usize::from(step), reason, None)
            }
            Response::TransactionRefusedFor { step, reason, found }
                if usize::from(step) < steps.len() =>
            {
                (usize::from(step), reason, Some(Version::from(*found)))
            }
            other => return Err(call.unexpected_response(&other).into()),
        };
        let refused = RefusedStep::new(step, &steps[step], names[step].take(), &reason, found);
        Err(TransactionError::Refused(Box::new(refused.ok_or_else(ClientError::unexpected)?)))
    }
}

/// The steps as they are sent, and their names. Fails if every node would refuse them.
fn checked(steps: Vec<Step>) -> Result<(Vec<TransactionStep>, Vec<Option<String>>), ClientError> {
    let in_step = |(place, Step { wire, name })| match wire {
        Err(ClientError::Refused(WireError { code, message })) => {
            refuse(code, format!("step {}: {}", label_of(place, name.as_deref()), message.as_str()))
        }
        other => Ok((other?, name)),
    };
    let (steps, names): (Vec<_>, Vec<_>) =
        steps.into_iter().enumerate().map(in_step).collect::<Result<_, _>>()?;
    let events: usize = steps.iter().map(TransactionStep::events).sum();
    if !(1..=TRANSACTION_STEPS_MAX).contains(&steps.len()) || APPEND_EVENTS_MAX < events {
        let problem = "a transaction has 1 to 100 steps, and writes at most 1,024 events";
        return refuse(ErrorCode::OutOfBounds, problem);
    }
    if TRANSACTION_BYTES_MAX < steps.iter().map(TransactionStep::size).sum() {
        let problem = "a transaction has at most 1 MiB, with its keys and headers: split it";
        return refuse(ErrorCode::PayloadTooLarge, problem);
    }
    Ok((steps, names))
}

impl IntoFuture for Transaction {
    type Output = Result<Transacted, TransactionError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
