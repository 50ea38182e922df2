//! One request to a node over HTTP.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// What a node has answered.
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) body: String,
}

/// Sends a request, such as `GET /health/ready`, on a connection of its own. It has no timeout.
pub(super) async fn ask(address: SocketAddr, request: &str, body: &str) -> io::Result<Answer> {
    let message = format!(
        "{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(message.as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    let answer = text.split_once("\r\n\r\n").and_then(|(head, body)| {
        Some(Answer { status: head.split(' ').nth(1)?.parse().ok()?, body: body.to_owned() })
    });
    answer.ok_or_else(|| io::Error::other("the connection ended without an answer"))
}
