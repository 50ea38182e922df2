//! [`HttpClient`]: puts and gets over one HTTP connection, with the headers that the clients for Python
//! and TypeScript send. Those clients are too slow to load a cluster.

use std::time::Instant;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HOST, HeaderValue};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rand::rngs::SysRng;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::net::TcpStream;

use super::now;

/// How long a write may take effect, in milliseconds. The real clients stretch their limits up to this
/// when answers are slow.
const WINDOW_MS: u128 = 6_400;

/// Why a request has failed.
pub(super) type HttpError = Box<dyn std::error::Error + Send + Sync>;

/// A connection to one node, for one keyspace.
pub(super) struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    host: HeaderValue,
    keyspace: String,
    /// The name of the cluster, its time in milliseconds, and when the node told those.
    told: Option<(HeaderValue, u128, Instant)>,
    random: ChaCha8Rng,
}

impl HttpClient {
    pub(super) async fn connect(address: &str, keyspace: &str) -> Result<Self, HttpError> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (host, random) = (address.try_into()?, ChaCha8Rng::try_from_rng(&mut SysRng)?);
        let mut client = Self { sender, host, keyspace: keyspace.to_owned(), told: None, random };
        client.send(Request::get("/v1/hello").body(Full::default())?).await?;
        Ok(client)
    }

    /// Reads a key. The keys of the load need no escaping.
    pub(super) async fn get(&mut self, key: &[u8]) -> Result<(), HttpError> {
        let request = Request::get(self.path(key)).body(Full::default())?;
        self.send(request).await
    }

    /// Writes a key as the first attempt of a request.
    pub(super) async fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<(), HttpError> {
        let (_, time_ms, told_at) = self.told.as_ref().ok_or("the node does not tell its time")?;
        let until_ms = time_ms + told_at.elapsed().as_millis() + WINDOW_MS;
        let request = Request::builder()
            .method(Method::PUT)
            .uri(self.path(key))
            .header("idempotency-key", format!("{:032x}", self.random.random::<u128>()))
            .header("starling-until", until_ms.to_string())
            .header("starling-attempt", "0");
        self.send(request.body(Full::from(value))?).await
    }

    fn path(&self, key: &[u8]) -> String {
        format!("/v1/keyspaces/{}/keys/{}", self.keyspace, String::from_utf8_lossy(key))
    }

    async fn send(&mut self, mut request: Request<Full<Bytes>>) -> Result<(), HttpError> {
        request.headers_mut().insert(HOST, self.host.clone());
        if let Some((cluster, ..)) = &self.told {
            request.headers_mut().insert("starling-cluster", cluster.clone());
        }
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        let time_ms =
            head.headers.get("starling-time").and_then(|it| it.to_str().ok()?.parse().ok());
        if let Some((cluster, time_ms)) = head.headers.get("starling-cluster").zip(time_ms) {
            self.told = Some((cluster.clone(), time_ms, now()));
        }
        if head.status.is_success() {
            return Ok(());
        }
        Err(format!("{}: {}", head.status, String::from_utf8_lossy(&body)).into())
    }
}
