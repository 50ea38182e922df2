//! Sends the verdicts of a worker's jobs in batches. A verdict never waits for a batch to fill: all
//! that arrive while the earlier requests are under way share the next one.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use starling_wire::{ErrorKind, JobReceipt, Verdict};
use tokio::sync::{OwnedRwLockReadGuard, mpsc, oneshot};

use super::{BATCH_MAX, Queue};

/// Most requests that are under way. With only one, a slow partition would hold up all others.
const REQUESTS_MAX: usize = 4;
/// How often a request is made. Each time, it has the client's whole `request_timeout`.
const TRIES: u32 = 3;

/// A verdict that waits to be sent.
#[derive(Debug)]
pub(super) struct Unsent {
    pub(super) verdict: (JobReceipt, Verdict),
    /// Is told whether the verdict has counted, or is dropped if no node has confirmed that.
    pub(super) counted: Option<oneshot::Sender<bool>>,
    /// Is released once the verdict has been sent, or given up.
    pub(super) _sending: Option<OwnedRwLockReadGuard<()>>,
}

/// Sends verdicts until all senders are gone. Returns how many of the verdicts were not confirmed.
pub(super) async fn send_all(queue: &Queue, mut unsent: mpsc::Receiver<Unsent>) -> u64 {
    let mut requests = FuturesUnordered::new();
    let mut unconfirmed: u64 = 0;
    let mut is_open = true;
    let mut batch: Vec<Unsent> = Vec::new();
    loop {
        if !batch.is_empty() {
            requests.push(send(queue, std::mem::take(&mut batch)));
        }
        let has_room = is_open && requests.len() < REQUESTS_MAX;
        tokio::select! {
            count = unsent.recv_many(&mut batch, BATCH_MAX), if has_room => is_open = count > 0,
            Some(count) = requests.next() => unconfirmed += count,
            else => return unconfirmed,
        }
    }
}

/// Sends one batch. Returns how many of its verdicts were not confirmed.
async fn send(queue: &Queue, batch: Vec<Unsent>) -> u64 {
    for _ in 0..TRIES {
        let verdicts = batch.iter().map(|it| it.verdict.clone()).collect();
        match queue.settle(verdicts).await {
            Ok(outcomes) => {
                for (unsent, outcome) in batch.into_iter().zip(outcomes) {
                    if let Some(counted) = unsent.counted {
                        // The job may have ended meanwhile.
                        let _ = counted.send(outcome);
                    }
                }
                return 0;
            }
            Err(error) => {
                tracing::warn!(queue = queue.name(), %error, "verdicts on jobs are not confirmed");
                if error.kind() == ErrorKind::ChangeRequest {
                    break;
                }
            }
        }
    }
    batch.len() as u64
}
