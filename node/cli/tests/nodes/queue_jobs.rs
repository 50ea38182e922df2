//! The jobs of a queue beside workers that die, erasures, retention and rewinds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use starling_client::{Job, QueueSetting};

use crate::erasing::{PUBLIC, SECRET, files_with};
use crate::harness::cluster::{Cluster, fails};
use crate::harness::{in_time, until};
use crate::queues::{errors, json, key_of, keyspace_with, next, take};

#[tokio::test]
async fn a_worker_runs_the_jobs_of_a_dead_worker_one_at_a_time() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let orders = keyspace_with(&client, "orders", &["a", "b", "c"]).await;
    let queue = orders.queue("shipping");
    queue.create(&[]).await.unwrap();
    for job in take(&queue, 3).await {
        assert!(job.extend(Some(Duration::from_millis(100))).await.unwrap());
    }
    for key in 0..20 {
        orders.put(format!("later/{key}"), "").await.unwrap();
    }
    let running = Arc::new(AtomicUsize::new(0));
    let handler = move |job: Job| {
        let running = Arc::clone(&running);
        async move {
            let others_before = running.fetch_add(1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let others_after = running.fetch_sub(1, Ordering::SeqCst) - 1;
            assert_eq!(job.runs_alone(), job.attempt() == 2);
            assert!(!job.runs_alone() || others_before + others_after == 0);
            Ok::<(), String>(())
        }
    };
    let worked = in_time(queue.worker().concurrency(8).until_empty().run(handler)).await.unwrap();
    assert_eq!((worked.succeeded, worked.failed), (23, 0));
}

#[tokio::test]
async fn an_erasure_reaches_the_errors_that_quote_its_value() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let keys = ["ada/dead", "ada/dropped", "ada/late", "bob"];
    let orders = keyspace_with(&client, "orders", &keys).await;
    let queue = orders.queue("billing");
    queue.create(&[QueueSetting::Attempts(1)]).await.unwrap();
    let jobs = take(&queue, 4).await;
    jobs[0].retry(SECRET, None).await.unwrap();
    jobs[1].give_up(SECRET).await.unwrap();
    jobs[3].give_up(PUBLIC).await.unwrap();
    until(async || errors(&queue).await == [SECRET, SECRET, PUBLIC]).await;
    assert_eq!(queue.drop_dead(&[(0, 1)]).await.unwrap(), 1);
    cluster.succeeds("backup create backups");
    cluster.succeeds("erase -k orders --prefix ada/ --yes");
    jobs[2].give_up(SECRET).await.unwrap();
    assert_eq!(errors(&queue).await, ["", "", PUBLIC]);

    cluster.succeeds("backup restore backups -k orders --as copy");
    assert_eq!(errors(&client.keyspace("copy").queue("billing")).await, ["", PUBLIC]);
    for command in ["scan -k _groups", "changes _groups"] {
        let shown = cluster.succeeds(command);
        assert!(shown.contains(PUBLIC) && !shown.contains(SECRET), "{shown}");
    }
    cluster.succeeds("erase --now --timeout 120s");
    let data = cluster.data_dir(1);
    assert_eq!(files_with(&data, SECRET), Vec::<std::path::PathBuf>::new());
    assert!(!files_with(&data, PUBLIC).is_empty());
}

#[tokio::test]
async fn an_operator_retries_old_letters_rewinds_and_sees_what_a_queue_has_missed() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    let orders = keyspace_with(&client, "orders", &["old"]).await;
    let created = json(&cluster, "queue create -k orders shipping --retry-for 1d");
    assert_eq!(created["retry_for_ms"], 86_400_000);
    fails(&cluster.run("queue alter -k orders shipping --retry-for 30d"), 13, "keep it longer");
    let queue = orders.queue("shipping");
    next(&queue).await.give_up("no address").await.unwrap();
    cluster.succeeds("keyspace alter orders --log-age 1s");
    until(async || !queue.dead_letters(None, 1).await.unwrap().letters[0].is_in_log).await;
    cluster.succeeds("keyspace alter orders --log-age 1d");
    assert_eq!(json(&cluster, "queue dead retry -k orders shipping --all")["changed"], 1);
    let revived = next(&queue).await;
    assert_eq!(
        (key_of(&revived).as_str(), &revived.change().version.payload[..]),
        ("old", &b"0"[..])
    );
    revived.acknowledge().await.unwrap();

    cluster.succeeds("queue create -k orders late");
    let described = cluster.succeeds("queue describe -k orders late");
    assert!(described.contains("retention had removed 1 offset"), "{described}");

    let stamp = orders.put("new", "").await.unwrap().stamp;
    let running = next(&queue).await;
    let rewind = format!("queue rewind -k orders shipping --to {stamp}");
    fails(&cluster.run(&rewind), 13, "pause it first");
    cluster.succeeds("queue pause -k orders shipping");
    fails(&cluster.run(&rewind), 13, "workers still have jobs");
    running.acknowledge().await.unwrap();
    assert_eq!(json(&cluster, &rewind)["backlog"], 1);
    cluster.succeeds("queue resume -k orders shipping");
    assert_eq!(key_of(&next(&queue).await), "new");
}
