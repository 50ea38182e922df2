//! An idle consumer and an idle worker of another keyspace, as nearly every real cluster has.

use std::convert::Infallible;

use starling_client::{Client, ClientError, ErrorCode, Job, KeyspaceSettings};
use tokio::task::JoinSet;

/// Nothing is ever written to this keyspace.
const KEYSPACE: &str = "bench-idle";
const QUEUE: &str = "idle";

/// Starts both in `tasks`. They end only if they fail.
pub(super) async fn spawn(
    client: &Client,
    tasks: &mut JoinSet<Result<(), ClientError>>,
) -> Result<(), ClientError> {
    let replication = u8::try_from(client.nodes().len().min(3)).unwrap_or(3);
    let settings =
        KeyspaceSettings { name: KEYSPACE.into(), replication, ..KeyspaceSettings::default() };
    match client.create_keyspace(settings).await {
        Err(ClientError::Refused(error)) if error.code == ErrorCode::KeyspaceExists => {}
        created => _ = created?,
    }
    let keyspace = client.keyspace(KEYSPACE);
    let mut changes = keyspace.changes().await?;
    tasks.spawn(async move {
        while changes.next().await?.is_some() {}
        Ok(())
    });
    let queue = keyspace.queue(QUEUE);
    queue.create(&[]).await?;
    tasks.spawn(async move {
        let handler = |_: Job| std::future::ready(Ok::<(), Infallible>(()));
        queue.worker().run(handler).await.map(drop)
    });
    Ok(())
}
