//! Work queues, through the Rust library and the command line.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::future::pending;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::Signal;
use serde_json::Value;
use starling_client::{
    Client, ClientConfig, ClientError, Credentials, ErrorCode, Job, Keyspace, KeyspaceSettings,
    Queue, QueueSetting, TlsFiles,
};
use starling_wire::Verdict;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, fails};
use crate::harness::founders::{Founders, wait_until_complete};
use crate::harness::{DEADLINE, Process, exit_code, free_ports, in_time, signal, until};

/// Creates a keyspace with one partition, and puts a value for each key: its position in `keys`.
pub(crate) async fn keyspace_with(client: &Client, name: &str, keys: &[&str]) -> Keyspace {
    let settings = KeyspaceSettings { name: name.into(), partitions: 1, ..Default::default() };
    client.create_keyspace(settings).await.unwrap();
    let keyspace = client.keyspace(name);
    for (position, key) in keys.iter().enumerate() {
        keyspace.put((*key).to_owned(), position.to_string()).await.unwrap();
    }
    keyspace
}

/// Waits for exactly `count` jobs.
pub(crate) async fn take(queue: &Queue, count: usize) -> Vec<Job> {
    let mut jobs: Vec<Job> = Vec::new();
    while jobs.len() < count {
        let max = u32::try_from(count - jobs.len()).unwrap();
        jobs.extend(in_time(queue.receive().max(max).wait(Duration::MAX)).await.unwrap());
    }
    jobs
}

pub(crate) async fn next(queue: &Queue) -> Job {
    take(queue, 1).await.remove(0)
}

async fn has_no_job(queue: &Queue) -> bool {
    queue.receive().await.unwrap().is_empty()
}

pub(crate) fn key_of(job: &Job) -> String {
    String::from_utf8_lossy(&job.change().key).into_owned()
}

#[track_caller]
fn refused<T: Debug>(outcome: Result<T, ClientError>, code: ErrorCode, text: &str) {
    let error = outcome.unwrap_err();
    let has_code = matches!(&error, ClientError::Refused(it) if it.code == code);
    assert!(has_code && error.to_string().contains(text), "{error:?}");
}

/// The errors of all dead letters, in order.
pub(crate) async fn errors(queue: &Queue) -> Vec<String> {
    let page = queue.dead_letters(None, 100).await.unwrap();
    page.letters.into_iter().map(|letter| letter.error).collect()
}

#[tokio::test]
async fn jobs_are_leased_retried_and_dead_lettered() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    Box::pin(the_jobs_of_a_key_come_in_order(&client)).await;
    Box::pin(bad_input_changes_nothing(&client)).await;
    Box::pin(a_queue_is_paused_and_dropped(&client)).await;
    Box::pin(dead_letters_are_listed_retried_and_dropped(&client)).await;
}

async fn the_jobs_of_a_key_come_in_order(client: &Client) {
    let orders = keyspace_with(client, "orders", &["a", "a", "b"]).await;
    let queue = orders.queue("shipping");
    let jobs = take(&queue, 2).await;
    assert_eq!(jobs.iter().map(key_of).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(orders.queues().await.unwrap(), ["shipping"]);
    let first = &jobs[0];
    assert_eq!((first.attempt(), first.lease()), (1, Duration::from_secs(30)));
    assert!(has_no_job(&queue).await && first.extend(None).await.unwrap());
    first.retry("busy", Some(Duration::ZERO)).await.unwrap();
    assert!(!first.extend(None).await.unwrap(), "that attempt is over");
    let second = next(&queue).await;
    assert_eq!((second.id(), second.attempt()), (first.id(), 2));
    second.release().await.unwrap();
    let again = next(&queue).await;
    assert_eq!((again.id(), again.attempt()), (first.id(), 2));
    queue.acknowledge(&[again, jobs[1].clone()]).await.unwrap();
    let last = next(&queue).await;
    assert_eq!(last.change().version.payload, "1");
    last.acknowledge().await.unwrap();
    let info = queue.describe().await.unwrap();
    assert_eq!((info.backlog(), info.partitions[0].failures), (0, 1));
    // The request of this future is sent, and nobody reads its answer.
    assert!(queue.receive().wait(DEADLINE).send().now_or_never().is_none());
    orders.put("c", "").await.unwrap();
    assert_eq!(next(&queue).await.attempt(), 1);
}

async fn bad_input_changes_nothing(client: &Client) {
    let keyspace = keyspace_with(client, "input", &["a"]).await;
    let queue = keyspace.queue("own");
    let job = next(&queue).await;
    let foreign = next(&keyspace.queue("other")).await;
    let before = queue.describe().await.unwrap();
    let bounds = ErrorCode::OutOfBounds;
    refused(queue.acknowledge(&[job.clone(), foreign]).await, bounds, "not of this queue");
    refused(job.retry("", Some(Duration::MAX)).await, bounds, "7 days");
    let absurd = Verdict::Retry { delay_ms: Some(u64::MAX), error: "".into() };
    refused(queue.settle(vec![(job.receipt(), absurd)]).await, bounds, "7 days");
    refused(job.extend(Some(Duration::ZERO)).await, bounds, "100 ms");
    refused(queue.receive().max(0).await, bounds, "1 to 1,000");
    refused(queue.alter(&[QueueSetting::Unordered(true)]).await, bounds, "cannot change");
    refused(queue.create(&[QueueSetting::Attempts(9)]).await, ErrorCode::KeyspaceExists, "not 9");
    refused(keyspace.queue("a/b").create(&[]).await, bounds, "name of a queue");
    assert_eq!(queue.retry_dead(&[(0, 0), (0, u64::MAX), (u32::MAX, 0)]).await.unwrap(), 0);
    assert_eq!(queue.describe().await.unwrap(), before);
}

async fn a_queue_is_paused_and_dropped(client: &Client) {
    let queue = keyspace_with(client, "life", &["a", "b"]).await.queue("mail");
    next(&queue).await.acknowledge().await.unwrap();
    assert!(queue.alter(&[QueueSetting::Paused(true)]).await.unwrap().is_paused);
    assert!(has_no_job(&queue).await);
    client.drop_keyspace("life").await.unwrap();
    assert!(queue.describe().await.is_err());
    assert!(client.queues().await.unwrap().iter().all(|(keyspace, _)| keyspace != "life"));
    client.undrop_keyspace("life").await.unwrap();
    assert!(queue.describe().await.unwrap().settings.is_paused);
    queue.alter(&[QueueSetting::Paused(false)]).await.unwrap();
    assert_eq!(key_of(&next(&queue).await), "b");
    assert!(queue.remove().await.unwrap() && !queue.remove().await.unwrap());
    refused(queue.receive().wait(DEADLINE).await, ErrorCode::KeyspaceUnknown, "no such queue");
}

async fn dead_letters_are_listed_retried_and_dropped(client: &Client) {
    let keyspace = keyspace_with(client, "dead", &["a", "b", "c"]).await;
    let queue = keyspace.queue("mail");
    queue.create(&[QueueSetting::Attempts(1)]).await.unwrap();
    let jobs = take(&queue, 3).await;
    jobs[0].retry("é".repeat(600), None).await.unwrap();
    jobs[1].give_up("no address").await.unwrap();
    jobs[2].give_up("the value is 2").await.unwrap();
    until(async || queue.describe().await.unwrap().partitions[0].dead == 3).await;
    let page = queue.dead_letters(None, 2).await.unwrap();
    let letter = &page.letters[1];
    assert_eq!(page.letters[0].error, "é".repeat(512));
    assert_eq!((letter.error.as_str(), letter.attempts, letter.is_in_log), ("no address", 1, true));
    assert_eq!(letter.version.as_ref(), Some(&jobs[1].change().version));
    keyspace.erase("c").await.unwrap();
    let erased = queue.dead_letters(page.next, 2).await.unwrap().letters.remove(0);
    assert!(erased.key == "c" && erased.error.is_empty(), "{erased:?}");
    assert!(erased.version.is_none_or(|it| it.is_erased() && it.payload.is_empty()));
    let erasure = next(&queue).await;
    assert!(erasure.change().version.is_erased());
    erasure.acknowledge().await.unwrap();
    let place = |job: &Job| (job.change().partition, job.change().offset);
    assert_eq!(queue.drop_dead(&[place(&jobs[0]), place(&jobs[2])]).await.unwrap(), 2);
    assert_eq!(queue.retry_dead(&[place(&jobs[0]), place(&jobs[1])]).await.unwrap(), 1);
    let again = next(&queue).await;
    assert_eq!((again.id(), again.attempt()), (jobs[1].id(), 1));
    assert!(errors(&queue).await.is_empty());
}

async fn misbehave(job: Job) -> Result<(), String> {
    match key_of(&job).as_str() {
        "fails" => Err("no stock".to_owned()),
        "panics" => panic!("no address"),
        "hangs" => pending().await,
        "gives up" => job.give_up("for good").await.map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

#[tokio::test]
async fn a_worker_gets_through_jobs_that_fail_hang_or_outlast_their_lease() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let keys = ["fails", "panics", "hangs", "gives up", "succeeds"];
    let queue = keyspace_with(&client, "orders", &keys).await.queue("shipping");
    queue.create(&[QueueSetting::Attempts(2), QueueSetting::BackoffMs(0)]).await.unwrap();
    let slow = keyspace_with(&client, "slow", &["a"]).await.queue("shipping");
    slow.create(&[QueueSetting::LeaseMs(3000), QueueSetting::Attempts(1)]).await.unwrap();
    let slow_worker = tokio::spawn(slow.worker().until_empty().run(|job: Job| async move {
        tokio::time::sleep(job.lease() + Duration::from_millis(500)).await;
        Ok::<(), String>(())
    }));
    let worker = queue.worker().concurrency(5).job_timeout(Duration::from_secs(1)).until_empty();
    let worked = in_time(tokio::spawn(worker.run(misbehave))).await.unwrap().unwrap();
    assert_eq!((worked.succeeded + worked.failed, worked.unconfirmed), (8, 0));
    let expected =
        ["no stock", "the handler panicked: no address", "it took longer than 1s", "for good"];
    assert_eq!(errors(&queue).await, expected);
    assert_eq!(in_time(slow_worker).await.unwrap().unwrap().succeeded, 1);
    assert_eq!(slow.describe().await.unwrap().partitions[0].failures, 0);
}

pub(crate) fn json(cluster: &Cluster, arguments: &str) -> Value {
    serde_json::from_str(&cluster.succeeds(&format!("--json {arguments}"))).unwrap()
}

#[tokio::test]
async fn commands_work_on_jobs_and_a_restore_brings_their_queue_back() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let orders = keyspace_with(&client, "orders", &["$(a)", "b\0\x1b", "hangs"]).await;
    cluster.succeeds("queue create -k orders shipping --attempts 2 --backoff 0s");
    let work = "queue work -k orders shipping --timeout 60s --concurrency 3 --until-empty";
    fails(&cluster.run(&format!("{work} -- ./missing")), 1, "./missing");
    let script = r#"case "$STARLING_JOB_KEY" in
        hangs) sleep 100 ;;
        "") echo "no stock for $STARLING_JOB_KEY_BASE64" >&2; exit 3 ;;
        *) echo "$STARLING_JOB_ACTION $STARLING_JOB_KEY $(cat) $STARLING_JOB_ATTEMPT" ;;
    esac"#;
    let mut worker = cluster.command(&format!("{work} --job-timeout 2s -- sh -c"));
    let output = worker.arg(script).output().unwrap();
    fails(&output, 0, "1 job done, 4 attempts failed");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "put $(a) 0 1\n");
    let listed = cluster.succeeds("queue dead list -k orders shipping");
    for text in ["0/1 ", r"put b\u{0}\u{1b}  1", "3: no stock for YgAb", "longer than 2s"] {
        assert!(listed.contains(text), "{text} in {listed}");
    }
    assert_eq!(json(&cluster, "queue dead drop -k orders shipping 0/2")["changed"], 1);
    fails(&cluster.run("queue dead drop -k orders shipping 0/2"), 10, "no dead letter");
    orders.put("open", "").await.unwrap();
    let job = json(&cluster, "queue receive -k orders shipping --wait 60s");
    let receipt = job["receipt"].as_str().unwrap();
    cluster.succeeds(&format!("queue extend -k orders shipping {receipt}"));
    cluster.succeeds(&format!("queue retry -k orders shipping {receipt} --error busy"));
    fails(&cluster.run(&format!("queue give-up -k orders shipping {receipt}")), 13, receipt);

    cluster.succeeds("backup create backups -k orders");
    cluster.succeeds(&format!("queue ack -k orders shipping {receipt}"));
    assert_eq!(json(&cluster, "queue describe -k orders shipping")["backlog"], 0);
    assert_eq!(json(&cluster, "backup restore backups -k orders --as copy")["queues"], 1);
    assert_eq!(cluster.succeeds("queue list"), "copy  shipping\norders  shipping\n");
    let described = cluster.succeeds("queue describe -k copy shipping");
    assert!(described.contains("1 job left (0 leased, 1 retrying), 1 dead letter"), "{described}");
    let copy = client.keyspace("copy").queue("shipping");
    let open = next(&copy).await;
    assert_eq!((key_of(&open).as_str(), open.attempt()), ("open", 2));
    assert_eq!(json(&cluster, "queue dead retry -k copy shipping --all")["changed"], 1);
    assert_eq!(key_of(&next(&copy).await), "b\0\x1b");
    Box::pin(an_interrupt_lets_the_running_job_end(&cluster, &orders)).await;
}

async fn an_interrupt_lets_the_running_job_end(cluster: &Cluster, orders: &Keyspace) {
    let dir = cluster.dir.path();
    orders.put("last", "").await.unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
    command.args(["--connect", &cluster.seed(), "--tls", "1/tls", "--timeout", "60s"]);
    command.args(["queue", "work", "-k", "orders", "shipping", "--", "sh", "-c"]);
    command.arg("touch begun; while [ -e begun ]; do sleep 0.05; done").current_dir(dir);
    command.stdout(Stdio::null()).stderr(fs::File::create(dir.join("said")).unwrap());
    let mut worker = Process::spawn(&mut command).unwrap();
    until(async || dir.join("begun").exists()).await;
    signal(&worker, Signal::INT);
    until(async || fs::read_to_string(dir.join("said")).unwrap().contains("waiting")).await;
    fs::remove_file(dir.join("begun")).unwrap();
    assert_eq!(exit_code(&mut worker).await, Some(0));
    assert_eq!(orders.queue("shipping").describe().await.unwrap().backlog(), 0);
}

#[tokio::test]
async fn workers_go_on_after_their_node_is_killed() {
    const KEYS: usize = 20;
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Founders::prepare(dir.path(), &free_ports::<3>()).start_all();
    let files = TlsFiles::of_client(&dir.path().join("tls-1"));
    let mut config =
        ClientConfig::new([nodes[0].address.to_string()], Credentials::from_files(&files).unwrap());
    // A worker that stayed with the dead node until its request timed out would miss the deadline.
    config.request_timeout = 2 * DEADLINE;
    let client = in_time(Client::connect(config)).await.unwrap();
    wait_until_complete(&client, 3).await;
    let settings = KeyspaceSettings { name: "orders".into(), partitions: 4, ..Default::default() };
    client.create_keyspace(settings).await.unwrap();
    let orders = client.keyspace("orders");
    // Handles that are made in a row begin at different nodes.
    let queues = ["a", "b", "c"].map(|name| orders.queue(name));
    let handled = Arc::new(Mutex::new(BTreeSet::<(String, String)>::new()));
    let mut workers = JoinSet::new();
    let mut stops = Vec::new();
    for queue in &queues {
        queue.create(&[QueueSetting::LeaseMs(2000), QueueSetting::Attempts(100)]).await.unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let handled = Arc::clone(&handled);
        let name = queue.name().to_owned();
        let handler = move |job: Job| {
            handled.lock().unwrap().insert((name.clone(), key_of(&job)));
            std::future::ready(Ok::<(), String>(()))
        };
        workers.spawn(queue.worker().concurrency(4).run_until(stopped.map(|_| ()), handler));
        stops.push(stop);
    }
    for round in 1..=2 {
        if round == 2 {
            drop(nodes.pop());
        }
        for key in 0..KEYS {
            orders.put(format!("{round}/{key}"), "").await.unwrap();
        }
        until(async || handled.lock().unwrap().len() == round * KEYS * queues.len()).await;
    }
    for queue in &queues {
        until(async || queue.describe().await.unwrap().backlog() == 0).await;
    }
    drop(stops);
    for worked in in_time(workers.join_all()).await {
        assert_eq!(worked.unwrap().unconfirmed, 0);
    }
}

#[tokio::test]
async fn the_backlog_counts_a_put_that_is_not_in_the_log_yet() {
    let cluster = crate::backups::cluster_of(3);
    let client = cluster.client().await;
    // The first cut of a new log takes longest, so each round has a keyspace of its own.
    for round in 0..5 {
        let orders = keyspace_with(&client, &format!("orders-{round}"), &[]).await;
        let queue = orders.queue("mail");
        queue.create(&[]).await.unwrap();
        let written = orders.put("ada", "").await.unwrap();
        let backlog = queue.describe().await.unwrap().backlog();
        assert!(written.late || backlog > 0, "round {round}");
    }
}
