//! [`PreviousValue`]: what a key had before an event, as a home replica of its partition finds it in
//! the key's history.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use starling_clock::NodeId;
use starling_wire::{
    ErrorCode, ErrorKind, PREVIOUS_OFFSETS_MAX, PreviousRequest, Replaced, Request, Response,
};
use tokio::time::sleep;

use crate::call::Target;
use crate::error::ClientError;
use crate::event::Version;
use crate::requests::Handle;
use crate::time::Deadline;

/// No further partition is asked once the answers have this many bytes.
const BYTES_MAX: usize = 4 << 20;
const PARTITIONS_AT_ONCE: usize = 8;
/// The pause after every replica of a partition has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// What a key had before an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreviousValue {
    /// The key had no value.
    Nothing,
    /// The key had this value.
    Value(Version),
    /// Unknown, because retention or an erasure has removed that part of the key's history.
    NotKept,
}

impl PreviousValue {
    /// The value, if the key had one and the history has kept it.
    pub fn version(&self) -> Option<&Version> {
        if let Self::Value(version) = self { Some(version) } else { None }
    }

    fn of(replaced: Replaced) -> Self {
        match replaced {
            Replaced::Nothing => Self::Nothing,
            Replaced::Value(version) => Self::Value(version.into()),
            Replaced::NotKept => Self::NotKept,
        }
    }
}

/// Who wants to know a previous value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A consumer of changes, which sees every put.
    Consumer,
    /// A worker of a queue, which never sees the puts that are due later.
    Worker,
}

/// The previous values for a prefix of these partitions and offsets: at least one, and as many as fit
/// into a few MiB.
pub(crate) async fn find(
    keyspace: &Handle,
    places: &[(u32, u64)],
    reader: Reader,
) -> Result<Vec<PreviousValue>, ClientError> {
    let places = &places[..places.len().min(PREVIOUS_OFFSETS_MAX)];
    // The partitions are in the order of their first events, so that the first event gets an answer.
    let mut by_partition: Vec<(u32, Vec<u64>)> = Vec::new();
    for &(partition, offset) in places {
        match by_partition.iter_mut().find(|(known, _)| *known == partition) {
            Some((_, offsets)) => offsets.push(offset),
            None => by_partition.push((partition, vec![offset])),
        }
    }
    let asked = by_partition.into_iter().map(|(partition, offsets)| async move {
        (partition, ask_in_partition(keyspace, partition, offsets, reader).await)
    });
    let mut answers = stream::iter(asked.collect::<Vec<_>>()).buffered(PARTITIONS_AT_ONCE);
    let (mut found, mut bytes) = (BTreeMap::new(), 0);
    while bytes < BYTES_MAX
        && let Some((partition, answer)) = answers.next().await
    {
        let values = answer?;
        bytes += values.iter().map(Replaced::size).sum::<usize>();
        found.insert(partition, values.into_iter());
    }
    let next_of = |(partition, _): &(u32, u64)| found.get_mut(partition)?.next();
    Ok(places.iter().map_while(next_of).map(PreviousValue::of).collect())
}

async fn ask_in_partition(
    keyspace: &Handle,
    partition: u32,
    offsets: Vec<u64>,
    reader: Reader,
) -> Result<Vec<Replaced>, ClientError> {
    let Handle { client, name } = keyspace;
    if client.routing().logs(name).is_some() {
        match ask_replicas(keyspace, partition, offsets.clone(), reader).await {
            // The keyspace may have been dropped and created again since the last refresh.
            Err(error) if error.kind() == ErrorKind::ChangeRequest => {}
            answer => return answer,
        }
    }
    client.find_keyspace(name).await?;
    ask_replicas(keyspace, partition, offsets, reader).await
}

/// Asks the home replicas of a partition in turn, until one answers or the client's timeout is over.
async fn ask_replicas(
    Handle { client, name }: &Handle,
    partition: u32,
    offsets: Vec<u64>,
    reader: Reader,
) -> Result<Vec<Replaced>, ClientError> {
    let id = client.routing().logs(name).map_or(0, |(id, _)| id);
    let for_jobs = reader == Reader::Worker;
    let request = PreviousRequest { keyspace: id, partition, offsets: offsets.into(), for_jobs };
    let request = Request::Previous { keyspace: name.clone(), request };
    let deadline = Deadline::after(client.config.request_timeout);
    let mut failed: Vec<NodeId> = Vec::new();
    loop {
        let Some(node) = client.best_home(name, partition, &failed) else {
            if failed.is_empty() {
                let problem = format!("keyspace {:?} has no partition {partition}", name.as_str());
                return Err(ClientError::refused(ErrorCode::KeyspaceUnknown, problem));
            }
            failed.clear();
            client.request_refresh();
            sleep(FAILURE_PAUSE).await;
            continue;
        };
        let timeout = deadline.remaining().min(client.config.silence_timeout);
        let mut call = client.call(&request, Target::Node(node)).timeout(Some(timeout)).only_once();
        let error = match call.run().await {
            Ok(Response::Previous(values)) if !values.is_empty() => return Ok(values.0),
            Ok(other) => return Err(call.unexpected_response(&other)),
            Err(error) => error,
        };
        let has_left = matches!(error, ClientError::UnknownNode(_));
        if (error.kind() == ErrorKind::ChangeRequest && !has_left) || deadline.remaining().is_zero()
        {
            return Err(error);
        }
        // Do not avoid a replica that has answered, but is slightly behind.
        if !matches!(error, ClientError::NothingHappened { last: Some(_), .. }) {
            client.nodes.cool(node);
        }
        failed.push(node);
    }
}
