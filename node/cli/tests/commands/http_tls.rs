//! HTTP with TLS, and HTTP/2, as curl sees them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use starling_clock::NodeId;
use starling_node::io::time::wall_s;
use starling_node::tls::Authority;

use crate::harness::{Node, command, in_time, output_in_time};

/// The body, then the version of HTTP and the status.
fn fetch(url: &str, flags: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--write-out", " %{http_version} %{http_code}"]);
    String::from_utf8(curl.args(flags).arg(url).output().expect("curl is installed").stdout)
        .unwrap()
}

fn curl(node: &Node, authority: &Path, path: &str, flags: &[&str]) -> String {
    let flags = [&["--cacert", authority.to_str().unwrap()], flags].concat();
    fetch(&format!("https://{}{path}", node.address), &flags)
}

fn without_tls(node: &Node, path: &str) -> String {
    fetch(&format!("http://{}{path}", node.address), &[])
}

#[test]
fn with_tls_data_needs_it_and_health_checks_do_not() {
    const KEY: &str = "/v1/keyspaces/default/keys/a";
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--set", "http.tls=true"]);
    let curl = |path, flags: &[&str]| curl(&node, &node.tls().join("ca.pem"), path, flags);
    assert!(curl(KEY, &["-X", "PUT", "-d", "one"]).ends_with(" 2 200"));
    assert_eq!(curl(KEY, &[]), "one 2 200");
    assert_eq!(curl(KEY, &["--http1.1"]), "one 1.1 200");
    assert!(curl("/console/", &[]).ends_with(" 2 200"));

    // HTTP/2 has no header `Host`, on which both of these checks rest.
    assert!(curl(KEY, &["-H", "Host: other.example"]).ends_with(" 2 403"));
    assert_eq!(curl(KEY, &["-H", &format!("Origin: https://{}", node.address)]), "one 2 200");
    assert!(curl(KEY, &["-H", "Origin: https://other.example"]).ends_with(" 2 403"));

    let refusal = without_tls(&node, KEY);
    let problem: Value = serde_json::from_str(refusal.strip_suffix(" 1.1 403").unwrap()).unwrap();
    assert_eq!(problem["code"], "Forbidden");
    assert!(without_tls(&node, "/console/").ends_with(" 1.1 403"));
    assert!(without_tls(&node, "/health/live").ends_with(" 1.1 200"));
}

#[tokio::test]
async fn a_certificate_of_its_own_is_checked_at_the_start_and_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = (dir.path().join("http.pem"), dir.path().join("http.key"));
    let issue = |name: &str| {
        let authority = Authority::create(&dir.path().join(name), name, wall_s()).unwrap();
        let issued = authority.issue_node(NodeId(1), &["127.0.0.1"], wall_s()).unwrap();
        fs::write(&cert, issued.cert_pem).unwrap();
        fs::write(&key, issued.key_pem).unwrap();
        dir.path().join(name).join("ca.pem")
    };
    let (cert_flag, key_flag) =
        (format!("http.tls_cert={}", cert.display()), format!("http.tls_key={}", key.display()));
    let flags = [
        "--listen",
        "127.0.0.1:0",
        "--set",
        "http.tls=true",
        "--set",
        &cert_flag,
        "--set",
        &key_flag,
    ];
    let data = dir.path().join("data");
    for (flags, text) in [(&flags[..], "cannot read http.tls_cert"), (&flags[..6], "set both")] {
        let output = output_in_time(&command(&data, flags));
        assert_eq!(output.status.code(), Some(5));
        assert!(String::from_utf8(output.stderr).unwrap().contains(text), "{text}");
    }

    let first = issue("first");
    let node = Node::start(&data, &flags);
    assert_eq!(curl(&node, &first, "/health/live", &[]), "ok\n 2 200");
    let second = issue("second");
    in_time(async {
        while curl(&node, &second, "/health/live", &[]) != "ok\n 2 200" {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    })
    .await;
}
