//! Keyspaces grow to more partitions, and their readers go on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use starling_client::{
    Change, ChangesEvent, GroupOffset, GroupStream, QueueSetting, RequestId, Start,
};
use starling_wire::StandbyPhase;

use super::{cluster_of, json, log, put};
use crate::harness::cluster::{Cluster, fails};
use crate::harness::{in_time, until};
use crate::http_data::ask;
use crate::queues::{errors, key_of, next, take};
use crate::writers::Writers;

/// The offsets of each key's events, with their versions.
fn by_key(events: &BTreeMap<(u32, u64), Change>) -> BTreeMap<(&[u8], u64), impl PartialEq> {
    events.values().map(|it| ((&it.key[..], it.offset), &it.version)).collect()
}

#[tokio::test]
async fn a_busy_keyspace_grows_twice_and_every_event_keeps_its_offset() {
    let cluster = cluster_of(3);
    cluster.succeeds("keyspace create orders -p 2");
    let client = cluster.client().await;
    let orders = client.keyspace("orders");
    put(&client, 0..200, 100).await;
    orders.put("indexed", r#"{"n":1}"#).await.unwrap();
    orders.index("by-n").create("n").await.unwrap();
    let request = RequestId { client: 171, sequence: 1 };
    let append = async || orders.append("stream").events(["1", "2"]).repeating(request).await;
    let appended = append().await.unwrap();
    cluster.succeeds("groups reset billing -k orders --to latest");
    let (before, cursor) = log(&client, "orders", Start::Earliest).await;
    let mut stream = orders.changes().from(cursor.clone()).await.unwrap();

    let writers = Writers::start(&cluster, "orders").await;
    for partitions in [8, 16] {
        let grown = json(&cluster, &format!("keyspace grow orders --partitions {partitions}"));
        assert_eq!(grown["partitions"], partitions);
        writers.make_progress().await;
    }
    let acknowledged = writers.stop().await;
    assert!(!cluster.dir.path().join("starling-grow-orders").exists());
    assert_eq!(cluster.succeeds("keyspace list --dropped").matches("orders").count(), 0);

    let (after, ends) = log(&client, "orders", Start::Earliest).await;
    let (old, all) = (by_key(&before), by_key(&after));
    assert!(ends.offsets.len() == 16 && old.iter().all(|(at, it)| all.get(at) == Some(it)));
    assert_eq!(after.len(), before.len() + acknowledged.count());
    acknowledged.assert_are(after.values());
    let since = log(&client, "orders", cursor.into()).await.0;
    assert_eq!(since.len(), acknowledged.count());

    let mut member = orders.group("billing").join().await.unwrap();
    let (mut streamed, mut grouped) = (Vec::new(), Vec::new());
    for _ in 0..acknowledged.count() {
        match (in_time(stream.next()).await.unwrap(), in_time(member.next()).await.unwrap()) {
            (Some(ChangesEvent::Change(first)), ChangesEvent::Change(second)) => {
                streamed.push(first);
                grouped.push(second);
            }
            other => panic!("{other:?}"),
        }
    }
    acknowledged.assert_are(&streamed);
    acknowledged.assert_are(&grouped);
    assert_eq!(in_time(orders.index("by-n").query().collect()).await.unwrap().len(), 1);
    assert_eq!(append().await.unwrap().stamps, appended.stamps);
    assert_eq!(cluster.succeeds("history -k orders stream").lines().count(), 2);
}

#[tokio::test]
async fn a_queue_keeps_its_finished_failed_postponed_due_and_dead_jobs() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders -p 1");
    let client = cluster.client().await;
    let orders = client.keyspace("orders");
    let queue = orders.queue("mail");
    queue.create(&[QueueSetting::Attempts(3)]).await.unwrap();
    put(&client, 0..40, 10).await;
    orders.put("due", "").due_in(Duration::from_hours(1)).await.unwrap();
    let jobs = take(&queue, 20).await;
    let dry = cluster.succeeds("keyspace grow orders -p 4 --dry-run");
    assert!(dry.contains("queue mail for the last step; they run 20 jobs"), "{dry}");
    fails(&cluster.run("keyspace grow orders -p 4"), 11, "the workers of queue mail");
    orders.put("meanwhile", "").await.unwrap();
    jobs[1].give_up("no address").await.unwrap();
    jobs[3].retry("busy", Some(Duration::from_hours(1))).await.unwrap();
    jobs[5].postpone(Duration::from_hours(1)).await.unwrap();
    for job in jobs.iter().enumerate().filter(|(at, _)| ![1, 3, 5].contains(at)) {
        job.1.acknowledge().await.unwrap();
    }
    until(async || errors(&queue).await == ["no address"]).await;
    let backlog = queue.describe().await.unwrap().backlog();

    cluster.succeeds("keyspace grow orders -p 4");
    let info = queue.describe().await.unwrap();
    assert_eq!((info.partitions.len(), info.backlog()), (4, backlog), "{info:?}");
    assert_eq!(errors(&queue).await, ["no address"]);
    let rest = take(&queue, 21).await;
    queue.acknowledge(&rest).await.unwrap();
    let keys: BTreeSet<_> = jobs.iter().chain(&rest).map(key_of).collect();
    assert!(keys.len() == 41 && queue.receive().await.unwrap().is_empty());
    assert!(queue.describe().await.unwrap().partitions.iter().all(|it| it.lost == 0));

    let listed =
        |stage| cluster.succeeds(&format!("--json queue jobs list -k orders mail --stage {stage}"));
    let waiting: Vec<serde_json::Value> =
        listed("waiting").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((waiting.len(), listed("due").lines().count()), (2, 1), "{waiting:?}");
    let place = |job: &serde_json::Value| {
        (job["partition"].as_u64().unwrap().try_into().unwrap(), job["offset"].as_u64().unwrap())
    };
    queue.run_now(&waiting.iter().map(place).collect::<Vec<_>>()).await.unwrap();
    let again: BTreeSet<_> =
        take(&queue, 2).await.iter().map(|it| (key_of(it), it.attempt())).collect();
    assert_eq!(again, [(key_of(&jobs[3]), 2), (key_of(&jobs[5]), 1)].into());
    cluster.succeeds("queue dead retry -k orders mail --all");
    assert_eq!(key_of(&next(&queue).await), key_of(&jobs[1]));
}

#[tokio::test]
async fn transactions_stay_whole_while_their_keyspace_grows() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders --ordered --compact --key-separator / -p 2");
    cluster.succeeds("keyspace create stock --ordered -p 1");
    let client = cluster.client().await;
    let (orders, stock) = (client.keyspace("orders"), client.keyspace("stock"));
    let sale = |number: u64| {
        let puts = ["left", "right"].map(|side| orders.put(format!("{side}{number}/a"), ""));
        client.transaction().steps(puts).step(stock.update("sold").add("n", 1))
    };
    let mut command = cluster.command("keyspace grow orders -p 8");
    let growth = tokio::task::spawn_blocking(move || command.output().unwrap());
    let mut sales = 0;
    while !growth.is_finished() {
        for done in
            futures_util::future::join_all((sales..sales + 4).map(|it| sale(it).into_future()))
                .await
        {
            done.unwrap();
        }
        sales += 4;
    }
    let output = growth.await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(stock.get("sold").await.unwrap().unwrap().payload, format!(r#"{{"n":{sales}}}"#));
    assert_eq!(log(&client, "orders", Start::Earliest).await.0.len() as u64, 2 * sales);
    assert_eq!(cluster.succeeds("scan -k orders left0/").lines().count(), 1);
}

#[tokio::test]
async fn an_impossible_growth_changes_nothing() {
    let cluster = cluster_of(1);
    for command in ["keyspace create orders -p 4", "keyspace create clicks --topic -p 2"] {
        cluster.succeeds(command);
    }
    cluster.succeeds("put -k orders key value");
    cluster.succeeds("backup create backups");
    for (arguments, code, cause) in [
        ("orders -p 12", 2, "can grow to 8, 16"),
        ("orders -p 2", 2, "can grow to 8, 16"),
        ("orders -p 128", 2, "only 64 partitions"),
        ("orders -p 8 --via backups", 2, "other backups"),
        ("clicks -p 4", 2, "topic"),
        ("missing -p 4", 10, "no such keyspace"),
    ] {
        fails(&cluster.run(&format!("keyspace grow {arguments}")), code, cause);
    }
    assert_eq!(cluster.succeeds("keyspace list --dropped").matches("orders").count(), 0);
    cluster.succeeds("backup restore backups -k orders --as wide --partitions 32");
    assert_eq!(cluster.succeeds("get -k wide key").trim(), "value");
}

#[tokio::test]
async fn a_growth_is_refused_if_its_indexes_would_have_too_many_partitions() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders -p 1");
    for name in ["a", "b", "c", "d", "e"] {
        cluster.succeeds(&format!("index create -k orders {name} --field {name}"));
    }
    for command in ["keyspace grow orders -p 64 --dry-run", "keyspace grow orders -p 64"] {
        fails(&cluster.run(command), 2, "all indexes together would have 320 partitions");
    }
    assert_eq!(cluster.succeeds("keyspace list --dropped").matches("orders").count(), 0);
}

/// The size of a [`SmallDisk`] when it is mounted.
const DISK_BYTES: u64 = 1 << 30;

/// A file system in memory, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// `None` without the privilege to mount.
    fn mount(at: PathBuf) -> Option<Self> {
        fs::create_dir(&at).unwrap();
        let (mut mount, size) = (Command::new("mount"), format!("size={DISK_BYTES}"));
        let output = mount.args(["-t", "tmpfs", "-o", &size, "starling"]).arg(&at).output();
        output.ok()?.status.success().then(|| Self(at))
    }

    fn resize(&self, bytes: u64) {
        let options = format!("remount,size={bytes}");
        let status = Command::new("mount").args(["-o", &options]).arg(&self.0).status();
        assert!(status.unwrap().success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A panic here would hide the test's own failure.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn a_growth_is_refused_until_every_disk_has_room_for_the_copy() {
    let mut cluster = Cluster::start(&[]);
    let Some(disk) = SmallDisk::mount(cluster.data_dir(2)) else {
        return eprintln!("skipped: mounting a small disk needs root");
    };
    cluster.join(2);
    cluster.succeeds("ring add 2 --wait");
    cluster.succeeds("keyspace create orders -p 2 --replication 2");
    put(&cluster.client().await, 0..100, 100_000).await;
    let preview = json(&cluster, "keyspace grow orders -p 4 --dry-run");
    let [needed, free] =
        ["needs_bytes", "free_bytes"].map(|name| preview["nodes"][1][name].as_u64().unwrap());
    assert!(needed >= 10_000_000, "{preview}");

    let used = DISK_BYTES - free;
    disk.resize(used + needed / 4);
    let refused = cluster.run("keyspace grow orders -p 4");
    fails(&refused, 2, "node 2 needs about");
    assert_eq!(cluster.succeeds("keyspace list --dropped").matches("orders").count(), 0);
    assert!(!cluster.dir.path().join("starling-grow-orders").exists());

    disk.resize(DISK_BYTES);
    assert_eq!(json(&cluster, "keyspace grow orders -p 4")["partitions"], 4);
}

#[tokio::test]
async fn the_default_keyspace_grows_and_a_killed_growth_is_repeated() {
    let cluster = cluster_of(1);
    let client = cluster.client().await;
    let default = client.keyspace("default");
    for key in 0..100 {
        default.put(key.to_string(), "value").await.unwrap();
    }
    for wait_ms in [50, 100, 200, 300, 400, 600] {
        let mut growth = Command::new(env!("CARGO_BIN_EXE_starling"));
        growth.args(["keyspace", "grow", "default", "-p", "32", "--tls", "1/tls", "--connect"]);
        growth.arg(cluster.seed()).current_dir(cluster.dir.path());
        let _killed_when_dropped = crate::harness::Process::spawn(&mut growth).unwrap();
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
    cluster.succeeds("keyspace grow default -p 32");
    default.put("new", "value").await.unwrap();
    let (events, ends) = log(&client, "default", Start::Earliest).await;
    assert_eq!((events.len(), ends.offsets.len()), (101, 32));
}

#[tokio::test]
async fn a_growth_waits_for_a_member_without_commits_but_not_for_an_idle_worker() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders -p 1");
    let client = cluster.client().await;
    let orders = client.keyspace("orders");
    let mut member = orders.group("billing").manual_commits().join().await.unwrap();
    orders.put("first", "").await.unwrap();
    in_time(member.next()).await.unwrap();
    let queue = orders.queue("mail");
    next(&queue).await.acknowledge().await.unwrap();
    fails(&cluster.run("keyspace grow orders -p 4"), 11, "group billing");
    member.close().await.unwrap();

    let waiting = tokio::spawn(async move { key_of(&next(&queue).await) });
    let changes = "GET /v1/keyspaces/orders/changes?follow=false";
    assert_eq!(ask(&cluster.nodes[&1], changes, &[], "").await.0, 200);
    cluster.succeeds("keyspace grow orders -p 4");
    assert_eq!(ask(&cluster.nodes[&1], &format!("{changes}&partition=3"), &[], "").await.0, 200);
    orders.put("second", "").await.unwrap();
    assert_eq!(waiting.await.unwrap(), "second");
}

/// A node whose keyspace `orders` has one event that the group `billing` has committed, and one that it
/// has not.
fn cluster_with_a_backlog() -> Cluster {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders -p 1");
    cluster.succeeds("put -k orders processed value");
    cluster.succeeds("groups reset billing -k orders --to latest");
    cluster.succeeds("put -k orders backlog value");
    cluster
}

/// The keys of all events that a member gets within two seconds of its first one.
async fn keys_read_by(mut member: GroupStream) -> Vec<String> {
    let mut events = vec![in_time(member.next()).await.unwrap()];
    while let Ok(event) = tokio::time::timeout(Duration::from_secs(2), member.next()).await {
        events.push(event.unwrap());
    }
    let key_of_event = |event| match event {
        ChangesEvent::Change(change) => String::from_utf8_lossy(&change.key).into_owned(),
        other => panic!("{other:?}"),
    };
    events.into_iter().map(key_of_event).collect()
}

#[tokio::test]
async fn a_group_goes_on_through_a_client_that_has_not_heard_of_the_growth() {
    let cluster = cluster_with_a_backlog();
    let client = cluster.client().await;
    cluster.succeeds("keyspace grow orders -p 4");
    let member = client.keyspace("orders").group("billing").join().await.unwrap();
    assert_eq!(keys_read_by(member).await, ["backlog"]);
}

/// Lets a growth of `orders` stop before its last step. Returns the id of the copy.
async fn begin_growth(cluster: &Cluster) -> u64 {
    let client = cluster.client().await;
    let mut other = client.keyspace("orders").group("other").join().await.unwrap();
    in_time(other.next()).await.unwrap();
    fails(&cluster.run("keyspace grow orders -p 4"), 11, "group other");
    other.close().await.unwrap();
    client.standbys().await.unwrap()[0].keyspace.id
}

#[tokio::test]
async fn a_group_keeps_its_position_if_a_growth_is_given_up_in_its_last_step() {
    let cluster = cluster_with_a_backlog();
    let client = cluster.client().await;
    let id = begin_growth(&cluster).await;

    // This is how a command that is killed just before its end leaves the keyspace and the group.
    client.set_standby_phase(vec![id], StandbyPhase::Stopped).await.unwrap();
    client.set_keyspace_read_only("orders", true).await.unwrap();
    let (_, now_ms) = client.keyspace_states().await.unwrap();
    client.note_standbys(vec![(id, now_ms)]).await.unwrap();
    client.set_standby_phase(vec![id], StandbyPhase::Ending).await.unwrap();
    let moved = |partition| GroupOffset {
        keyspace: "orders".into(),
        id,
        partition,
        offset: 1,
        note: "".into(),
    };
    client.group("billing").commit((0..4).map(moved).collect()).await.unwrap();

    cluster.succeeds("keyspace purge orders --yes");
    cluster.succeeds("keyspace alter orders --writable");
    let member = client.keyspace("orders").group("billing").join().await.unwrap();
    assert_eq!(keys_read_by(member).await, ["backlog"]);
}

#[tokio::test]
async fn a_member_that_comes_back_during_the_last_step_waits_until_the_growth_ends() {
    let cluster = cluster_with_a_backlog();
    let client = cluster.client().await;
    let id = begin_growth(&cluster).await;

    // This is how a command that is killed in its last step can leave the group.
    let copied =
        GroupOffset { keyspace: "orders".into(), id, partition: 1, offset: 1, note: "".into() };
    client.group("billing").commit(vec![copied]).await.unwrap();
    let mut member = client.keyspace("orders").group("billing").join().await.unwrap();
    let early = tokio::time::timeout(Duration::from_secs(2), member.next()).await;
    assert!(early.is_err(), "{early:?}");
    cluster.succeeds("keyspace grow orders -p 4");
    assert_eq!(keys_read_by(member).await, ["backlog"]);
}

#[tokio::test]
async fn a_group_is_not_confused_with_its_offsets_in_a_dropped_keyspace() {
    let cluster = cluster_with_a_backlog();
    let client = cluster.client().await;
    let mut member = client.keyspace("orders").group("billing").join().await.unwrap();
    in_time(member.next()).await.unwrap();
    let unaware = cluster.client().await;
    cluster.succeeds("keyspace drop orders --yes");
    cluster.succeeds("keyspace create orders -p 1");

    let appended = unaware.keyspace("orders").append("new").events([""]).await.unwrap();
    let group = unaware.group("billing");
    assert!(!group.wait_for(&appended, Duration::from_millis(500)).await.unwrap());
    for _ in 0..2 {
        in_time(member.next()).await.unwrap_err();
    }
}
