//! Whatever clients of HTTP send or leave unread, the node stays under a cap on memory and answers
//! health checks.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::harness::{DEADLINE, Node, in_time, until};
use crate::http_data::{Answer, ask};
use crate::http_semantics::{client, start};

const DEFAULT: &str = "/v1/keyspaces/default";

/// The most memory that the node has ever had, in MiB.
fn peak_mib(node: &Node) -> u64 {
    node.child.memory_bytes("VmHWM").unwrap() >> 20
}

/// The rest of an answer that takes turns with hundreds of others.
async fn read_lines(answer: Answer) -> String {
    let (mut text, mut body) = (String::new(), answer.lines.into_inner());
    tokio::time::timeout(3 * DEADLINE, body.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[tokio::test]
async fn a_batch_is_refused_in_little_memory_whatever_it_holds() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    assert_eq!(ask(&node, &format!("GET {DEFAULT}/keys/a"), &[], "").await.0, 404);
    let cap_mib = peak_mib(&node) + 160;
    let nested = format!("{}0{},", "[".repeat(100), "]".repeat(100));
    let put = r#"{"operations":[{"action":"put","key":"a","#;
    for (before, repeated, after, status) in [
        (format!(r#"{put}"payload":["#), &*nested, "0]}]}", 400),
        (format!(r#"{put}"payload":{{"base64":["#), &*nested, "0]}}]}", 400),
        (format!(r#"{put}"headers":["#), r#"["",""],"#, r#"["",""]]}]}"#, 413),
        (format!(r#"{put}"if_absent":""#), "\x7f", r#""}]}"#, 400),
        (format!(r#"{put}""#), "x", r#"":1}]}"#, 400),
        (r#"{"operations":["#.to_owned(), r#"{"action":"get","key":""},"#, "{}]}", 413),
    ] {
        let body = format!("{before}{}{after}", repeated.repeat((15 << 20) / repeated.len()));
        let (answered, text) = ask(&node, &format!("POST {DEFAULT}/batch"), &[], &body).await;
        assert!(text.len() < 4096, "{before}: an answer of {} bytes", text.len());
        assert_eq!(answered, status, "{text}");
        assert!(peak_mib(&node) < cap_mib, "{before}: {} MiB", peak_mib(&node));
    }
}

/// Opens a stream. A node on a busy machine may ask its client to try again, as any client would.
async fn subscribe(node: &Node, request: &str, buffer_bytes: Option<u32>) -> Answer {
    loop {
        let socket = TcpSocket::new_v4().unwrap();
        if let Some(bytes) = buffer_bytes {
            socket.set_recv_buffer_size(bytes).unwrap();
        }
        let answer = Answer::over(socket, node.address, request, &[], "").await;
        match answer.status {
            200 => return answer,
            503 => {}
            status => panic!("{status}: {}", answer.text().await),
        }
    }
}

#[tokio::test]
async fn consumers_that_do_not_read_take_little_memory_and_miss_nothing() {
    const EVENTS: usize = 3000;
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let keyspace = client(&node).await.keyspace("default");
    for first in (0..EVENTS).step_by(100) {
        let put = |key: usize| keyspace.put(key.to_string(), "x".repeat(2000)).send();
        for written in (first..first + 100).map(put).collect::<JoinSet<_>>().join_all().await {
            written.unwrap();
        }
    }
    let cap_mib = peak_mib(&node) + 350;

    let mut stalled = Vec::new();
    let changes = format!("GET {DEFAULT}/changes?follow=false");
    for _ in 0..447 {
        // The node spends most of this test on filling the buffers of sockets, so keep them small.
        stalled.push(in_time(subscribe(&node, &changes, Some(4096))).await);
    }
    // These are read later.
    for _ in 0..3 {
        stalled.push(in_time(subscribe(&node, &changes, None)).await);
    }
    // Once the last one has an event, all others have had their turn.
    let mut last = stalled.pop().unwrap();
    // While it waits for that, it gets only its cursor.
    let mut line = String::new();
    while !line.contains("\"key\"") {
        let next = in_time(last.lines.next_line()).await.unwrap();
        line = next.unwrap_or_else(|| panic!("the stream ended without an event, after {line}"));
    }

    // The first ones may have been cut off by now, after a minute without reading.
    let latest = stalled.split_off(stalled.len() - 2);
    let answers = latest.into_iter().chain([in_time(subscribe(&node, &changes, None)).await]);
    // All at once, so that none is cut off while a slow machine serves another.
    for text in answers.map(read_lines).collect::<JoinSet<_>>().join_all().await {
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let keys: Vec<String> =
            lines.filter_map(|line| Some(line["key"].as_str()?.to_owned())).collect();
        let counts = (keys.len(), keys.iter().collect::<BTreeSet<_>>().len());
        assert_eq!(counts, (EVENTS, EVENTS), "it ended with {:?}", text.lines().last());
    }
    assert!(peak_mib(&node) < cap_mib, "{} MiB, the cap is {cap_mib}", peak_mib(&node));
}

#[tokio::test]
async fn unread_answers_make_way_for_other_clients() {
    const SIZE: usize = 8 << 20;
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let [get, put] = ["GET", "PUT"].map(|method| format!("{method} {DEFAULT}/keys/large"));
    assert_eq!(ask(&node, &put, &[], &"x".repeat(SIZE)).await.0, 200);
    let mut unread = Vec::new();
    for _ in 0..(128 << 20) / SIZE {
        unread.push(Answer::to(node.address, &get, &[], "").await);
    }
    assert_eq!(ask(&node, &format!("PUT {DEFAULT}/keys/small"), &[], "1").await.0, 200);
    // After a minute, they would be disconnected anyway.
    let is_read = until(async || ask(&node, &get, &[], "").await.1.len() == SIZE);
    tokio::time::timeout(Duration::from_secs(30), is_read).await.unwrap();
    assert_eq!(unread[0].headers["content-length"], SIZE.to_string());

    let changes =
        ask(&node, &format!("GET {DEFAULT}/changes?follow=false&prefix=l"), &[], "").await.1;
    assert!(SIZE < changes.len() && changes.ends_with("}\n"));
}

#[tokio::test]
async fn silent_connections_make_way_for_health_checks() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &["http.connections_max=4"]);
    let mut silent = Vec::new();
    for _ in 0..4 + 64 {
        silent.push(in_time(TcpStream::connect(node.address)).await.unwrap());
    }
    let check = async |stream: &mut TcpStream| {
        stream.write_all(b"GET /health/live HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        in_time(stream.read_to_string(&mut answer)).await.unwrap();
        assert!(answer.ends_with("\r\n\r\nok\n"), "{answer:?}");
    };
    check(&mut in_time(TcpStream::connect(node.address)).await.unwrap()).await;
    assert_eq!(in_time(silent[4].read(&mut [0])).await.unwrap(), 0, "the oldest spare one went");
    // Had the check waited for a timeout, that would have ended these as well.
    for stream in &mut silent[5..] {
        check(stream).await;
    }
}

#[tokio::test]
async fn ten_thousand_connections_are_served_in_bounded_memory() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    // The node and the other tests need files too.
    let count = limit.maximum.map_or(10_000, |files| files.saturating_sub(4096).clamp(400, 10_000));
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    assert_eq!(ask(&node, &format!("PUT {DEFAULT}/keys/a"), &[], "value").await.0 / 100, 2);
    let before_mib = peak_mib(&node);
    let request = format!("GET {DEFAULT}/keys/a HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let mut open = Vec::new();
    while (open.len() as u64) < count {
        let mut wave = Vec::new();
        for _ in 0..100.min(count - open.len() as u64) {
            // On 127.0.0.1, these would take a third of the ports that the nodes of other tests draw.
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 3], 0).into()).unwrap();
            let mut stream = in_time(socket.connect(node.address)).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            wave.push(stream);
        }
        for mut stream in wave {
            let mut status = [0; 12];
            in_time(stream.read_exact(&mut status)).await.unwrap();
            assert_eq!(&status, b"HTTP/1.1 200", "beside {} connections", open.len());
            open.push(stream);
        }
    }
    let each_kib = ((peak_mib(&node) - before_mib) << 10) / count;
    assert!(each_kib <= 48, "{each_kib} KiB for each connection");
}

#[tokio::test]
async fn gets_of_a_large_value_that_follow_small_answers_leave_the_node_within_its_memory() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &["node.memory_bytes=512MiB"]);
    let value = "v".repeat(15 << 20);
    // The later puts push the first one out of the memtables, so that each get reads a copy of it.
    for key in ["large", "a", "b", "c", "d"] {
        until(async || ask(&node, &format!("PUT {DEFAULT}/keys/{key}"), &[], &value).await.0 < 300)
            .await;
    }
    // After these, the node expects small answers.
    for _ in 0..30 {
        assert_eq!(ask(&node, &format!("GET {DEFAULT}/keys/none"), &[], "").await.0, 404);
    }
    let request = format!("GET {DEFAULT}/keys/large HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let mut streams = Vec::new();
    for _ in 0..120 {
        streams.push(in_time(TcpStream::connect(node.address)).await.unwrap());
    }
    for stream in &mut streams {
        stream.write_all(request.as_bytes()).await.unwrap();
    }
    for stream in &mut streams {
        // The value, a refusal, or the end of a connection that was too slow.
        _ = tokio::time::timeout(3 * DEADLINE, stream.read(&mut [0; 12])).await.unwrap();
    }
    drop(streams);
    until(async || ask(&node, &format!("GET {DEFAULT}/keys/large"), &[], "").await.1 == value)
        .await;
    assert!(peak_mib(&node) < 512 * 115 / 100, "{} MiB", peak_mib(&node));
}

/// Reads the head of an answer, in lower case, and skips its body.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(in_time(stream.read_u8()).await.unwrap().to_ascii_lowercase().into());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    in_time(stream.read_exact(&mut vec![0; length.parse().unwrap()])).await.unwrap();
    head
}

#[tokio::test]
async fn an_answer_before_the_body_keeps_the_connection_or_announces_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let put = |path: &str, rest: &str| format!("PUT {path} HTTP/1.1\r\nhost: localhost\r\n{rest}");
    let key = format!("{DEFAULT}/keys/a");
    for (path, rest) in [
        (key.as_str(), "starling-until: 1\r\ncontent-length: 5\r\n\r\n"),
        (key.as_str(), "content-length: 5000000000\r\n\r\n"),
        ("/nowhere", "transfer-encoding: chunked\r\n\r\n1\r\na\r\n"),
        ("/metrics", "expect: 100-continue\r\ncontent-length: 5\r\n\r\n"),
    ] {
        let mut stream = in_time(TcpStream::connect(node.address)).await.unwrap();
        stream.write_all(put(path, rest).as_bytes()).await.unwrap();
        let head = read_head(&mut stream).await;
        assert!(head.contains("connection: close") && !head.contains(" 100 "), "{rest}: {head}");
    }
    // A busy node may give up on a body although it has arrived, but not every time.
    until(async || {
        let mut stream = in_time(TcpStream::connect(node.address)).await.unwrap();
        for (path, status) in [("/nowhere", " 404 "), (key.as_str(), " 200 ")] {
            stream.write_all(put(path, "content-length: 1\r\n\r\na").as_bytes()).await.unwrap();
            let head = read_head(&mut stream).await;
            assert!(head.contains(status), "{head}");
            if head.contains("connection: close") {
                return false;
            }
        }
        true
    })
    .await;
}
