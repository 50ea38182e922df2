//! The thread on which this node keeps secondary indexes up to date, and answers requests about them.
//! The crate `starling-index` makes all decisions; `host.rs` connects it to the node.

mod changes;
mod host;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_client::transport::Caller;
use starling_core::Refusal;
use starling_index::{Error, Host};
use starling_wire::{ErrorCode, Request, Response, WireError};
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use crate::handle::{Handle, Submission};
use crate::io::runtime_thread::RuntimeThread;
use crate::listeners::Context;
use crate::listeners::attempt::Attempt;
use host::NodeHost;

/// How many requests may wait for their turn.
pub(crate) const WAITING_MAX: usize = 1024;
/// How many requests may be in progress. Each may need a stream to every node, and QUIC allows 100
/// streams.
const REQUESTS_MAX: usize = 32;
const TIMEOUT_MS_MAX: u32 = 30_000;

pub(crate) fn start(
    context: Context,
    mut requests: mpsc::Receiver<Submission>,
) -> io::Result<RuntimeThread> {
    RuntimeThread::start("indexes", async move || {
        let handle = context.handle.clone();
        let host: Rc<dyn Host> = Rc::new(NodeHost::new(context));
        let tasks = LocalSet::new();
        tasks.spawn_local(starling_index::supervise(Rc::clone(&host)));
        let requests = stream::poll_fn(|context| requests.poll_recv(context));
        let answer = |submission| answer(&handle, &host, submission);
        tasks.run_until(requests.for_each_concurrent(REQUESTS_MAX, answer)).await;
    })
}

/// Answers a request. Gives it up at its timeout, or as soon as this node cannot serve.
async fn answer(handle: &Handle, host: &Rc<dyn Host>, submission: Submission) {
    let Submission { header, request: Request::Index { keyspace, request }, reply } = submission
    else {
        unreachable!("the handle sends only requests about indexes here")
    };
    let timeout_code =
        if request.is_change() { ErrorCode::Timeout } else { ErrorCode::ReadTimeout };
    let timeout_ms = header.timeout_ms.min(TIMEOUT_MS_MAX);
    let caller = Caller { until: header.until, is_first: false };
    let observed = if header.attempt == 0 { 0 } else { header.observed };
    let (attempt, _waiting) = Attempt::new(handle.clone(), caller, observed);
    let work = async {
        let stalled = handle.until(|snapshot| snapshot.has_given_up_duties);
        tokio::select! {
            biased;
            answer = starling_index::answer(host, &keyspace, request, timeout_ms) => answer,
            Some(()) = stalled => Err(Error::stalled(timeout_code)),
            () = handle.until_cut_off() => Err(Error::Failed(Refusal::CutOff.to_string())),
        }
    };
    let answer = attempt.carry_out(Box::pin(work));
    reply(match tokio::time::timeout(Duration::from_millis(timeout_ms.into()), answer).await {
        Ok(Ok(response)) => Response::Index(response),
        Ok(Err(Error::Refused(error))) => Response::Error(error),
        Ok(Err(error)) => Response::Error(WireError::new(timeout_code, error.to_string())),
        Err(_) => Response::Error(WireError::new(
            timeout_code,
            "too few replicas of the index or its keyspace answered in time",
        )),
    });
}

/// Converts an error of the client library.
fn error_of(error: starling_client::ClientError) -> Error {
    match error {
        starling_client::ClientError::Refused(error) => Error::Refused(error),
        other => Error::Failed(other.to_string()),
    }
}
