//! The options of the Rust library's group members, and members that are slow or stuck.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_client::{
    Change, ChangesEvent, Client, ClientConfig, Credentials, GroupStream, Keyspace,
    KeyspaceSettings, TlsFiles,
};
use tokio::task::JoinSet;

use crate::harness::founders::Founders;
use crate::harness::{free_ports, in_time, until};
use crate::http_semantics::{client, start};

async fn create_jobs(client: &Client) -> Keyspace {
    let settings = KeyspaceSettings { name: "jobs".into(), partitions: 1, ..Default::default() };
    client.create_keyspace(settings).await.unwrap();
    client.keyspace("jobs")
}

async fn next(member: &mut GroupStream) -> Change {
    match in_time(member.next()).await.unwrap() {
        ChangesEvent::Change(change) => change,
        other => panic!("{other:?}"),
    }
}

async fn committed(client: &Client) -> u64 {
    client.group("workers").offsets().await.unwrap().first().map_or(0, |it| it.offset)
}

#[tokio::test]
async fn a_stuck_member_gives_up_its_partitions_and_joins_again() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let jobs = create_jobs(&client(&node).await).await;
    jobs.put("first", "").await.unwrap();
    let group = jobs.group("workers").rebalance(Duration::from_mins(30));
    let mut stuck = group.clone().event_timeout(Duration::from_millis(500)).join().await.unwrap();
    assert_eq!(next(&mut stuck).await.key, "first");
    let mut other = group.join().await.unwrap();
    assert_eq!(next(&mut other).await.key, "first");
    other.close().await.unwrap();
    jobs.put("second", "").await.unwrap();
    assert_eq!(next(&mut stuck).await.key, "second");
}

#[tokio::test]
async fn a_job_that_outlasts_the_rebalance_time_is_committed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let jobs = create_jobs(&client).await;
    jobs.put("slow", "").await.unwrap();
    let group =
        jobs.group("workers").session(Duration::from_secs(3)).rebalance(Duration::from_secs(1));
    let work = async |mut member: GroupStream| {
        loop {
            tokio::time::sleep(Duration::from_secs(3)).await;
            while member.next().await.is_err() {}
        }
    };
    let mut first = group.clone().join().await.unwrap();
    next(&mut first).await;
    let mut workers = JoinSet::new();
    workers.spawn(work(first));
    workers.spawn(work(group.join().await.unwrap()));
    until(async || committed(&client).await == 1).await;
}

#[tokio::test]
async fn a_member_with_manual_commits_commits_only_when_it_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let client = client(&node).await;
    let jobs = create_jobs(&client).await;
    jobs.append("batch").events(["1", "2"]).await.unwrap();
    let mut member = jobs.group("workers").manual_commits().join().await.unwrap();
    next(&mut member).await;
    if member.ready().is_none() {
        next(&mut member).await;
    }
    assert!(tokio::time::timeout(Duration::from_millis(1500), member.next()).await.is_err());
    assert_eq!(committed(&client).await, 0);
    member.commit().await.unwrap();
    assert_eq!(committed(&client).await, 2);
}

#[tokio::test]
async fn contended_puts_come_once_and_keep_their_ids() {
    const PUTS: usize = 90;
    let dir = tempfile::tempdir().unwrap();
    let nodes = Founders::prepare(dir.path(), &free_ports::<3>()).start_all();
    let files = TlsFiles::of_client(&dir.path().join("tls-1"));
    let config =
        ClientConfig::new([nodes[0].address.to_string()], Credentials::from_files(&files).unwrap());
    let client = in_time(Client::connect(config)).await.unwrap();
    until(async || client.nodes().len() == 3).await;
    let jobs = create_jobs(&client).await;
    let coordinators = client.nodes();
    for round in 0..PUTS / 3 {
        let put =
            |node: &_| jobs.put("lamp", format!("{round} at {node}")).coordinator(*node).send();
        for written in coordinators.iter().map(put).collect::<JoinSet<_>>().join_all().await {
            written.unwrap();
        }
    }
    let mut member = jobs.group("workers").once().join().await.unwrap();
    let mut writes = BTreeSet::new();
    for _ in 0..PUTS {
        let change = next(&mut member).await;
        assert!(writes.insert((change.id(), change.version.payload)));
    }
    assert_eq!(writes.iter().map(|(id, _)| id).collect::<BTreeSet<_>>().len(), PUTS);
    let mut all = jobs
        .changes()
        .from(starling_client::Start::Earliest)
        .with_hidden()
        .follow(false)
        .await
        .unwrap();
    while let Some(ChangesEvent::Change(change)) = all.next().await.unwrap() {
        assert!(writes.contains(&(change.id(), change.version.payload)));
    }
}
