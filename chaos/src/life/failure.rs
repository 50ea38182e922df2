//! [`Failure`]: why a life ended early.

use starling_client::ClientError;

use crate::processes::HarnessError;

pub(super) type Outcome<T = ()> = Result<T, Problem>;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The cluster broke a promise.
    #[error("{0}")]
    Broken(String),
    /// The run could not be carried out; there is no verdict.
    #[error("could not run: {0}")]
    Harness(#[from] HarnessError),
}

impl Problem {
    /// Says where a promise was broken.
    pub(super) fn at(self, place: &str) -> Self {
        match self {
            Self::Broken(what) => Self::Broken(format!("{place}: {what}")),
            Self::Harness(_) => self,
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<rskafka::client::error::Error> for Problem {
    fn from(error: rskafka::client::error::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

/// A problem, and how to meet it again.
#[derive(Debug, thiserror::Error)]
#[error("FAILED {moment}: {problem}\nto repeat this run: {replay}")]
pub struct Failure {
    /// The seed and the step.
    pub moment: String,
    /// What went wrong.
    pub problem: Box<Problem>,
    /// The command that repeats the run up to that step.
    pub replay: String,
}

/// Fails with this text unless a promise holds.
pub(super) fn ensure(holds: bool, what: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(Problem::Broken(what())) }
}
