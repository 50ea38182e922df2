//! Keyspaces created concurrently, and too many of them.

use starling_client::{Client, ClientError, ErrorCode, KeyspaceSettings};
use tokio::task::JoinSet;

use super::{Played, Stage, wrong};

const RACES: usize = 20;
/// More keyspaces than a cluster may have.
const MANY: usize = starling_core::limits::KEYSPACES_MAX + 76;
/// Clients that create them concurrently.
const MAKERS: usize = 64;

fn settings(name: String, replication: u8) -> KeyspaceSettings {
    KeyspaceSettings { name: name.into(), replication, ..KeyspaceSettings::default() }
}

pub(super) async fn race(stage: &mut Stage) -> Played {
    let other = Client::connect(stage.config.clone()).await?;
    for number in 0..RACES {
        let make = |client: &Client, replication| {
            let (client, settings) =
                (client.clone(), settings(format!("race{number}"), replication));
            async move { client.create_keyspace(settings).await }
        };
        let (one, two) = tokio::join!(make(&stage.client, 1), make(&other, 3));
        if one.is_ok() && two.is_ok() {
            return wrong(format!("race {number}: both clients were told that they created it"));
        }
        if one.is_err() && two.is_err() {
            return wrong(format!("race {number}: neither client created it: {one:?}, {two:?}"));
        }
    }
    Ok(format!("in each of {RACES} races, one client got an error"))
}

pub(super) async fn many(stage: &mut Stage) -> Played {
    let mut makers = JoinSet::new();
    for maker in 0..MAKERS {
        let client = stage.client.clone();
        makers.spawn(async move {
            let mut refused = None;
            for number in (maker..MANY).step_by(MAKERS) {
                match client.create_keyspace(settings(format!("tenant-{number}"), 1)).await {
                    Ok(_) => {}
                    Err(ClientError::Refused(error)) => refused = Some(error),
                    Err(error) => return Err(error),
                }
            }
            Ok(refused)
        });
    }
    let mut refused = None;
    while let Some(made) = makers.join_next().await {
        refused = made.expect("makers do not panic")?.or(refused);
    }
    let Some(refused) = refused else { return wrong("no limit was reached") };
    let made = stage.client.keyspaces().await?.len();
    stage.restart(0).await?;
    let kept = stage.client.keyspaces().await?.len();
    if kept != made {
        return wrong(format!("{kept} of {made} keyspaces were left after a restart"));
    }
    stage.client.drop_keyspace("tenant-0").await?;
    let again = stage.client.create_keyspace(settings("another".to_owned(), 1)).await;
    if let Err(ClientError::Refused(error)) = again {
        let is_unknown = error.code == ErrorCode::KeyspaceUnknown;
        return wrong(format!("none can be created after dropping one: {error} ({is_unknown})"));
    }
    Ok(format!("error after {made} keyspaces: {refused}; dropping one makes room"))
}
