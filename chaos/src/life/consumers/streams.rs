//! Reads HTTP's stream of changes, directly or through the clients for Python and TypeScript.

use std::io;
use std::process::Command;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::cluster::Access;
use super::super::failure::{Outcome, Problem, ensure};
use super::super::judge::Logs;
use super::super::read;
use super::lines;
use crate::real::workers::Library;

const PYTHON: &str = include_str!("python_sink.py");
const TYPESCRIPT: &str = include_str!("typescript_sink.mjs");

pub(super) async fn by_http(access: &Access, keyspace: &str) -> Outcome<Logs> {
    // Any member will do, and the next attempt may ask another.
    let turn = usize::try_from(access.clock.now_us()).unwrap_or_default();
    let address = &access.addresses[turn % access.addresses.len()];
    let path = format!("/v1/keyspaces/{keyspace}/changes?follow=false&marks=true");
    let answer = get(address, &path).await;
    let answer = answer.map_err(|error| Problem::Broken(format!("{address}: {error}")))?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    ensure(head.split(' ').nth(1) == Some("200"), || format!("{address} answers {answer}"))?;
    logs(&lines::parse(body.as_bytes())?)
}

/// The whole answer. In HTTP/1.0 its body is not chunked, and ends with the connection.
async fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

pub(super) async fn by_library(
    access: &Access,
    library: &Library,
    keyspace: &str,
) -> Outcome<Logs> {
    let mut command = match library {
        Library::Python { sources, interpreter } => {
            let mut command = Command::new(interpreter);
            command.args(["-B", "-c", PYTHON]).env("PYTHONPATH", sources);
            command
        }
        Library::TypeScript { package } => {
            let mut command = Command::new("node");
            // Within a package, its own name can be imported.
            command.args(["--input-type=module", "--eval", TYPESCRIPT]).current_dir(package);
            command
        }
    };
    command.arg(keyspace).args(access.addresses.iter().map(|it| format!("http://{it}")));
    // A proxy of this machine must not come between the client and the nodes.
    command.env("no_proxy", "*").env("NO_PROXY", "*");
    logs(&lines::of_program(&mut command).await?)
}

/// The changes in a stream, which must have reached its end.
fn logs(stream: &[Value]) -> Outcome<Logs> {
    let last = stream.last();
    ensure(last.is_some_and(|it| it.get("end").is_some()), || {
        format!("the stream breaks off after {:.300}", last.map_or_default(Value::to_string))
    })?;
    let mut logs = Logs::new();
    for line in stream {
        if let Some(gap) = line.get("gap") {
            // The log begins here by now, so everything before must be free to go.
            logs.remove(&lines::partition(gap)?);
        } else if let Some(key) = line.get("key") {
            let is_put = line["action"] == "put";
            let value = is_put.then(|| lines::bytes(&line["payload"])).transpose()?;
            let event = read::of_value(lines::bytes(key)?, value);
            logs.entry(lines::partition(line)?).or_default().push(lines::entry(line, event)?);
        }
    }
    Ok(logs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_counts_from_its_last_gap_and_only_if_it_has_ended() {
        let text = r#"
            {"partition": 1, "offset": 0, "key": "a", "action": "put", "payload": "lost"}
            {"gap": {"partition": 1}}
            {"partition": 1, "offset": 5, "key": "a", "action": "put", "payload": {"base64": "AAAAAAAAAAc="}}
            {"partition": 1, "offset": 6, "key": "b", "action": "delete", "payload": ""}
            {"end": true}"#;
        let stream = lines::parse(text.as_bytes()).unwrap();
        let read = logs(&stream).unwrap();
        let found: Vec<_> = read[&1]
            .iter()
            .map(|it| (it.offset, it.event.serial, it.event.value.is_some()))
            .collect();
        assert_eq!(found, [(5, Some(7), true), (6, None, false)]);
        assert!(logs(&stream[..4]).is_err());
    }
}
