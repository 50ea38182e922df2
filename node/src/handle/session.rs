//! [`Session`]: the [`Handle`] as one connection of a client uses it.

use starling_core::Refusal;
use starling_core::producers::{Batch, Produced};
use starling_core::types::ConnectionId;
use starling_wire::{ErrorCode, Header, Request, Response, WireError};
use tokio::sync::oneshot;

use super::outside_commits::OutsideCommits;
use super::{Command, Handle, Reply, Submission, Subscription, Wanted, audited, header};
use crate::access::{Need, Principal, Right};
use crate::audit::{Act, Origin, Pending};

/// A client that is known. Dropping this tells the core that it has left.
pub(crate) struct Session {
    handle: Handle,
    who: Principal,
    origin: Origin,
    connection: ConnectionId,
    outside_commits: OutsideCommits,
}

impl Session {
    pub(super) fn new(handle: Handle, who: Principal) -> Self {
        let connection = ConnectionId(handle.next_id());
        let outside_commits = OutsideCommits::default();
        Self { handle, who, origin: Origin::current(), connection, outside_commits }
    }

    pub(crate) fn who(&self) -> &Principal {
        &self.who
    }

    /// Submits requests that came together.
    pub(crate) fn submit(&self, submissions: impl IntoIterator<Item = Submission>) {
        let admit = |mut submission| {
            if !(self.origin.is_kafka() && self.outside_commits.is_routine(&mut submission)) {
                submission = audited::submission(&self.handle, &self.who, self.origin, submission)?;
            }
            self.handle.admit(&self.who, self.connection, submission)
        };
        let submissions = submissions.into_iter();
        let mut commands = Vec::with_capacity(submissions.size_hint().1.unwrap_or_default());
        commands.extend(submissions.filter_map(admit));
        self.handle.inbox().push(commands);
    }

    /// Answers and counts a request that the listener could not read.
    pub(crate) fn refuse(&self, reply: Reply, error: WireError) {
        self.handle.inbox().push([Command::refuse(reply, error)]);
    }

    /// As [`Self::submit`]. A receiver fails if the node stops first.
    pub(crate) fn send(
        &self,
        requests: impl IntoIterator<Item = (Header, Request)>,
    ) -> Vec<oneshot::Receiver<Response>> {
        let awaited = |(header, request)| Submission::awaited(header, request);
        let (submissions, answers): (Vec<_>, _) = requests.into_iter().map(awaited).unzip();
        self.submit(submissions);
        answers
    }

    /// Sends a request that changes nothing if it is repeated. `None` if the node stops first.
    pub(crate) async fn ask(&self, timeout_ms: u32, request: Request) -> Option<Response> {
        let answer = self.send([(header(timeout_ms), request)]).pop()?;
        answer.await.ok()
    }

    /// Has the core append a producer's batch.
    ///
    /// # Errors
    /// The client may not write there, or the node has stopped.
    pub(crate) async fn produce(&self, batch: Batch) -> Result<Produced, WireError> {
        let snapshot = self.handle.snapshot();
        let Some(keyspace) = snapshot.keyspaces.get_id(batch.keyspace) else {
            return Err(
                Refusal::KeyspaceUnknown { name: format!("{:016x}", batch.keyspace.0) }.into()
            );
        };
        self.handle.check(&self.who, Need::In(Right::Write, &keyspace.settings.name))?;
        let acts = Act::all_of_records(&keyspace.settings.name, &batch.records);
        let pending = Pending::new(&self.who, self.origin, acts);
        drop(snapshot);
        let (answer, produced) = oneshot::channel();
        self.handle.inbox().push([Command::Produce { batch: Box::new(batch), answer }]);
        let produced = produced
            .await
            .map_err(|_| WireError::new(ErrorCode::Failed, "the node has stopped"))?;
        if let Some(pending) = pending {
            pending.end(audited::outcome_of_batch(&produced));
        }
        Ok(produced)
    }

    /// See [`Handle::subscribe`].
    pub(crate) fn subscribe(&self, wanted: Wanted) -> Subscription {
        self.handle.subscribe(&self.who, wanted)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.handle.inbox().push([Command::Closed(self.connection)]);
    }
}
