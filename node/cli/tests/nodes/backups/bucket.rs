//! Backups go to an imitation of S3 that demands checksums, and fails when it is told to.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use rustix::process::Signal;

use super::cluster_of;
use crate::harness::{signal, until};

/// What becomes of an upload.
enum Fault {
    Refused(u16, &'static str),
    /// It is stored, and the connection is closed without an answer.
    Unanswered,
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// For the next uploads, from the end.
    faults: Vec<Fault>,
    reads: usize,
}

impl Bucket {
    /// Answers one request.
    fn serve(&mut self, mut stream: &TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while "\r\n".len() < reader.read_line(&mut head)? {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        reader.read_exact(&mut body)?;
        let path = head.split(' ').nth(1).unwrap_or_default();
        let name = path.trim_start_matches("/bucket/").to_owned();
        let (status, answer) = if path.contains('?') {
            (200, b"<ListBucketResult></ListBucketResult>".to_vec())
        } else if head.starts_with("GET") {
            self.reads += 1;
            self.objects.get(&name).map_or((404, Vec::new()), |it| (200, it.clone()))
        } else if head.contains("\nx-amz-checksum-sha256: ") {
            let Some(answer) = self.put(name, body) else { return Ok(()) };
            answer
        } else {
            (400, Vec::new())
        };
        let headers =
            "Connection: close\r\nETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT";
        write!(
            stream,
            "HTTP/1.1 {status} -\r\n{headers}\r\nContent-Length: {}\r\n\r\n",
            answer.len()
        )?;
        stream.write_all(&answer)
    }

    fn put(&mut self, name: String, body: Vec<u8>) -> Option<(u16, Vec<u8>)> {
        let fault = self.faults.pop();
        if let Some(Fault::Refused(status, code)) = fault {
            return Some((status, format!("<Error><Code>{code}</Code></Error>").into_bytes()));
        }
        let status = if self.objects.contains_key(&name) { 412 } else { 200 };
        self.objects.entry(name).or_insert(body);
        fault.is_none().then_some((status, Vec::new()))
    }

    fn count(&self, folder: &str) -> usize {
        self.objects.keys().filter(|name| name.contains(folder)).count()
    }
}

#[tokio::test]
async fn a_follower_repeats_its_uploads_and_needs_few_requests() {
    let cluster = cluster_of(1);
    cluster.succeeds("put first 1");
    let faults = vec![
        Fault::Unanswered,
        Fault::Refused(503, "SlowDown"),
        Fault::Refused(400, "RequestTimeout"),
        Fault::Refused(409, "ConditionalRequestConflict"),
    ];
    let bucket = Arc::new(Mutex::new(Bucket { faults, ..Bucket::default() }));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, served) = (listener.local_addr().unwrap(), bucket.clone());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The command may have ended.
            let _ = served.lock().unwrap().serve(&stream);
        }
    });
    let mut command = cluster.command("backup create s3://bucket/copy --follow --interval 50ms");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
        command.env_remove(name);
    }
    // With an endpoint and keys, it asks nobody else.
    command.env("AWS_ENDPOINT_URL", format!("http://{address} ")).env("NO_PROXY", "127.0.0.1");
    command.env("AWS_ACCESS_KEY_ID", "test\n").env("AWS_SECRET_ACCESS_KEY", "test");
    let mut follow = command.stdout(Stdio::null()).spawn().unwrap();
    let count = |folder| bucket.lock().unwrap().count(folder);
    until(async || 2 <= count("manifests")).await;
    bucket.lock().unwrap().faults.push(Fault::Refused(403, "AccessDenied"));
    cluster.succeeds("put second 2");
    until(async || 2 <= count("packs")).await;
    let before = count("manifests");
    until(async || before + 2 <= count("manifests")).await;
    signal(&follow, Signal::TERM);
    follow.wait().unwrap();

    let bucket = bucket.lock().unwrap();
    assert_eq!(bucket.reads, 1, "only the upload that got no answer is compared");
    for (name, bytes) in &bucket.objects {
        let path = cluster.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
    cluster.succeeds("backup restore copy -k default --as copy");
    let keys = cluster.succeeds("scan -k copy --keys");
    assert_eq!(keys.lines().collect::<BTreeSet<_>>(), BTreeSet::from(["first", "second"]));
}
