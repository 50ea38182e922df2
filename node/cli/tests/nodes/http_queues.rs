//! Work queues over HTTP, with their rights and metrics.

use serde_json::{Value, json};
use starling_client::transport::FrameKind;
use starling_wire::{QueueRequest, Request, Response};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::harness::cluster::Cluster;
use crate::harness::{Node, until};
use crate::http_data::ask;
use crate::support::{Stream, frame, header};

const QUEUE: &str = "/v1/keyspaces/orders/queues/shipping";

/// A client of the queue.
#[derive(Clone, Copy)]
struct User<'a> {
    node: &'a Node,
    headers: &'a [&'a str],
}

impl User<'_> {
    /// `rest` follows the path of the queue.
    async fn send(self, method: &str, rest: &str, body: &str) -> (u16, Value) {
        let request = format!("{method} {QUEUE}{rest}");
        let (status, text) = ask(self.node, &request, self.headers, body).await;
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn succeeds(self, method: &str, rest: &str, body: &str) -> Value {
        let (status, answer) = self.send(method, rest, body).await;
        assert_eq!(status, 200, "{method} {rest}: {answer}");
        answer
    }

    async fn next_job(self) -> Value {
        self.succeeds("POST", "/receive?wait_ms=30000&create=true", "").await["jobs"][0].take()
    }

    async fn settle(self, job: &Value, mut verdict: Value) -> (u16, Value) {
        verdict["receipt"] = job["receipt"].clone();
        self.send("POST", "/settle", &json!({ "verdicts": [verdict] }).to_string()).await
    }

    async fn counts(self, job: &Value, verdict: Value) -> bool {
        let (status, answer) = self.settle(job, verdict).await;
        assert_eq!(status, 200, "{answer}");
        answer["counted"] == json!([true])
    }
}

fn start(flags: &[&'static str]) -> Cluster {
    let cluster = Cluster::start(flags);
    cluster.succeeds("status --wait-complete --wait-format 5");
    cluster.succeeds("keyspace create orders -p 2");
    cluster
}

async fn has_metric(node: &Node, name: &str, value: u64) -> bool {
    let line = format!(r#"starling_queue_{name}{{keyspace="orders",queue="shipping"}} {value}"#);
    ask(node, "GET /metrics", &[], "").await.1.lines().any(|it| it == line)
}

async fn check_settings(user: User<'_>) {
    assert_eq!(user.send("POST", "/receive", "").await.1["code"], "QueueUnknown");
    assert_eq!(user.send("PUT", "?mode=alter", "{}").await.1["code"], "QueueUnknown");
    assert_eq!(user.succeeds("PUT", "", r#"{"attempts":9}"#).await["attempts"], 9);
    let wanted = r#"{"attempts":2,"lease_ms":600000}"#;
    assert_eq!(user.send("PUT", "?mode=create", wanted).await.1["code"], "QueueExists");
    assert_eq!(user.succeeds("PUT", "", wanted).await["attempts"], 2);
    for wrong in [r#"{"attempts":0}"#, r#"{"unordered":true}"#, r#"{"tries":1}"#] {
        assert_eq!(user.send("PUT", "", wrong).await.0, 400, "{wrong}");
    }
    for wrong in ["/receive?max=0", "/receive?wait_ms=30001"] {
        assert_eq!(user.send("POST", wrong, "").await.0, 400, "{wrong}");
    }
}

/// Lets the only job fail twice, and retries its dead letter.
async fn check_failures(user: User<'_>) {
    let first = user.next_job().await;
    assert_eq!((&first["payload"], &first["attempt"]), (&json!("paid"), &json!(1)));
    let absurd = json!({ "verdict": "retry", "delay_ms": u64::MAX });
    assert_eq!(user.settle(&first, absurd).await.0, 400);
    let foreign = json!({ "receipt": "0-0-1-0000000700000007" });
    assert_eq!(user.settle(&foreign, json!({ "verdict": "ack" })).await.0, 400);
    assert!(user.counts(&first, json!({ "verdict": "extend" })).await);
    assert!(user.counts(&first, json!({ "verdict": "retry", "delay_ms": 0 })).await);

    let second = user.next_job().await;
    assert_eq!((&second["id"], &second["attempt"]), (&first["id"], &json!(2)));
    assert!(!user.counts(&first, json!({ "verdict": "extend" })).await);
    assert!(user.counts(&second, json!({ "verdict": "retry", "error": "no <van>" })).await);
    until(async || has_metric(user.node, "dead_letters", 1).await).await;
    let letter = user.succeeds("GET", "/dead", "").await["letters"][0].take();
    assert_eq!(letter["error"], "no <van>");
    assert_eq!(letter["event"]["payload"], "paid");
    let place = json!({ "partition": letter["partition"], "offset": letter["offset"] });
    let chosen = json!({ "letters": [place] }).to_string();
    assert_eq!(user.succeeds("POST", "/dead/retry", &chosen).await["changed"], 1);
    assert_eq!(user.succeeds("POST", "/dead/drop", &chosen).await["changed"], 0);
}

/// A new connection may have only two requests in flight, but those that wait for jobs do not count.
async fn check_idle_workers_hold_up_nothing(node: &Node) {
    let connection = node.client().await;
    let mut stream = Stream::open(&connection).await;
    for id in 1..=50 {
        let request = QueueRequest::Receive { max: 1, wait_ms: 9000 };
        let request =
            Request::Queue { keyspace: "orders".into(), queue: "shipping".into(), request };
        stream.send(&frame(FrameKind::Request, id, &(header(id), request))).await;
    }
    // This fails unless the next answer is that to this request.
    let answer = stream.ask(51, Request::Topology { tables: false }).await;
    assert!(matches!(answer, Response::Topology(_)));
}

#[tokio::test]
async fn a_job_fails_becomes_a_dead_letter_and_is_done_after_a_retry() {
    let cluster = start(&[]);
    let user = User { node: &cluster.nodes[&1], headers: &[] };
    check_settings(user).await;
    cluster.succeeds("put -k orders order/7 paid");
    until(async || has_metric(user.node, "backlog_jobs", 1).await).await;
    check_failures(user).await;
    let job = user.next_job().await;
    assert!(user.counts(&job, json!({ "verdict": "ack" })).await);
    let shown = user.succeeds("GET", "", "").await;
    assert_eq!((&shown["backlog"], &shown["dead"]), (&json!(0), &json!(0)), "{shown}");

    // A worker leaves during its wait. Were the next job to stay with it, that would take ten minutes.
    let mut leaving = TcpStream::connect(user.node.address).await.unwrap();
    let request = format!("POST {QUEUE}/receive?wait_ms=30000 HTTP/1.1\r\nHost: localhost\r\n\r\n");
    leaving.write_all(request.as_bytes()).await.unwrap();
    assert_eq!(user.succeeds("POST", "/receive?wait_ms=200", "").await["jobs"], json!([]));
    drop(leaving);
    assert_eq!(user.succeeds("POST", "/receive?wait_ms=200", "").await["jobs"], json!([]));
    cluster.succeeds("put -k orders order/8 placed");
    let job = user.next_job().await;
    assert_eq!((&job["payload"], &job["attempt"]), (&json!("placed"), &json!(1)));

    check_idle_workers_hold_up_nothing(user.node).await;
    assert_eq!(user.send("DELETE", "", "").await.0, 204);
    assert_eq!(user.send("DELETE", "", "").await.1["code"], "QueueUnknown");
}

#[tokio::test]
async fn a_worker_needs_the_keyspace_and_the_group_and_an_operator_more() {
    let cluster = start(&[
        "--set",
        "access.enabled=true",
        "--set",
        "access.admins=development",
        "--set",
        "access.group_grants=true",
    ]);
    let node = &cluster.nodes[&1];
    let mut logins = Vec::new();
    for (name, grants) in [
        ("reader", &["orders read"][..]),
        ("worker", &["orders read", "group:shipping read"][..]),
        ("owner", &["orders admin"][..]),
    ] {
        cluster.succeeds(&format!("user add {name}"));
        for grant in grants {
            cluster.succeeds(&format!("user grant {name} {grant}"));
        }
        let token = cluster.succeeds(&format!("user token {name}"));
        let login = format!("Authorization: Bearer {}", token.trim());
        until(async || ask(node, "GET /v1/queues", &[&login], "").await.0 == 200).await;
        logins.push(login);
    }
    let headers: Vec<&str> = logins.iter().map(String::as_str).collect();
    let [reader, worker, owner] = [0, 1, 2].map(|at| User { node, headers: &headers[at..=at] });

    cluster.succeeds("put -k orders order/7 paid");
    let job = worker.next_job().await;
    assert_eq!(reader.settle(&job, json!({ "verdict": "ack" })).await.0, 403);
    assert!(worker.counts(&job, json!({ "verdict": "ack" })).await);
    for (user, count) in [(reader, 0), (worker, 1), (owner, 1)] {
        for path in ["GET /v1/queues", "GET /v1/keyspaces/orders/queues"] {
            let listed = ask(node, path, user.headers, "").await.1;
            assert_eq!(listed.matches("shipping").count(), count, "{listed}");
        }
    }
    for (method, rest, body, expected) in [
        ("POST", "/receive", "", [403, 200, 200]),
        ("GET", "/dead", "", [403, 200, 200]),
        ("PUT", "", r#"{"paused":true}"#, [403, 403, 200]),
        ("POST", "/dead/drop", r#"{"letters":[{"partition":0,"offset":0}]}"#, [403, 403, 200]),
        ("DELETE", "", "", [403, 403, 204]),
    ] {
        for (user, status) in [reader, worker, owner].into_iter().zip(expected) {
            assert_eq!(user.send(method, rest, body).await.0, status, "{method} {rest}");
        }
    }
}
