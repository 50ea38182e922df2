//! Raw QUIC connections to a node, for what the client library would not send.

use std::net::SocketAddr;

use quinn::{Connection, ConnectionError, VarInt};
use starling_client::transport::{
    Credentials, FrameKind, FrameReader, TransportOptions, bind, client_config, encode_frame,
};
use starling_node::io::CloseCode;
use starling_wire::codec::{self, Text, WireAttributes};
use starling_wire::{ALPN_CLIENT, Header, Request, RequestId, Response};

use crate::harness::{Node, in_time};

impl Node {
    pub(crate) async fn client(&self) -> Connection {
        connect(self.address, &self.credentials(), ALPN_CLIENT).await.unwrap()
    }

    /// Whether a new client gets an answer.
    pub(crate) async fn is_well(&self) -> bool {
        let connection = self.client().await;
        let mut stream = Stream::open(&connection).await;
        matches!(stream.ask(1, Request::Topology { tables: false }).await, Response::Topology(_))
    }
}

pub(crate) async fn connect(
    address: SocketAddr,
    credentials: &Credentials,
    protocol: &[u8],
) -> Result<Connection, ConnectionError> {
    let config =
        client_config(credentials.client_crypto(protocol).unwrap(), TransportOptions::DEFAULT);
    connect_with(address, config).await
}

pub(crate) async fn connect_with(
    address: SocketAddr,
    config: quinn::ClientConfig,
) -> Result<Connection, ConnectionError> {
    let endpoint = bind(SocketAddr::from(([127, 0, 0, 1], 0)), None, None).unwrap();
    in_time(endpoint.connect_with(config, address, "node.starling").unwrap()).await
}

/// A client's request stream.
pub(crate) struct Stream {
    pub(crate) send: quinn::SendStream,
    pub(crate) reader: FrameReader,
}

impl Stream {
    pub(crate) async fn open(connection: &Connection) -> Self {
        let (send, receive) = connection.open_bi().await.unwrap();
        Self { send, reader: FrameReader::shared(receive) }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.send.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn answer(&mut self) -> (u64, Response) {
        loop {
            if let Some(frame) = self.reader.next_frame().unwrap() {
                assert_eq!(frame.kind, FrameKind::Response);
                return (frame.id, codec::decode(frame.body).unwrap());
            }
            assert!(in_time(self.reader.read()).await.unwrap(), "the stream goes on");
        }
    }

    pub(crate) async fn ask(&mut self, id: u64, request: Request) -> Response {
        self.send(&frame(FrameKind::Request, id, &(header(id), request))).await;
        let (answered, response) = self.answer().await;
        assert_eq!(answered, id);
        response
    }
}

pub(crate) fn header(sequence: u64) -> Header {
    let request = RequestId { client: 7, sequence };
    Header { request, attempt: 0, timeout_ms: 10_000, epoch: 0, observed: 0, until: 0 }
}

pub(crate) fn frame<T: codec::bincode::Encode>(kind: FrameKind, id: u64, message: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_frame(kind, id, &mut bytes, |body| codec::encode(message, body));
    bytes
}

pub(crate) fn write(key: &str) -> Request {
    Request::Write {
        keyspace: Text::from("default"),
        key: key.as_bytes().to_vec().into(),
        action: starling_wire::Action::Put,
        attributes: WireAttributes::default(),
        payload: vec![7; 10].into(),
        level: None,
        durability: None,
        condition: None,
    }
}

/// Attempts at an exchange whose end this process missed: each takes some milliseconds, and other
/// processes may keep this one from running for a while.
pub(crate) const TRIES: usize = 2000;

/// The code with which the node closes the connection. `None` if it forgot the connection before
/// this side had read the code; its stateless reset then carries none.
pub(crate) async fn close_code(connection: &Connection) -> Option<VarInt> {
    code_of(in_time(connection.closed()).await)
}

fn code_of(closed: ConnectionError) -> Option<VarInt> {
    match closed {
        ConnectionError::ApplicationClosed(close) => Some(close.error_code),
        ConnectionError::Reset => None,
        other => panic!("closed by {other:?}"),
    }
}

/// The code with which the node closes a connection after it has received these bytes and nothing
/// more.
pub(crate) async fn code_after(
    node: &Node,
    who: &Credentials,
    protocol: &[u8],
    bytes: &[u8],
) -> VarInt {
    for _ in 0..TRIES {
        // The node may close the connection at any time after the handshake: before there is a
        // stream, or before everything is written.
        let closed = match connect(node.address, who, protocol).await {
            Ok(connection) => {
                let mut stream = connection.open_bi().await;
                if let Ok((send, _receive)) = &mut stream
                    && send.write_all(bytes).await.is_ok()
                {
                    let _ = send.finish();
                }
                in_time(connection.closed()).await
            }
            Err(error) => error,
        };
        if let Some(code) = code_of(closed) {
            return code;
        }
    }
    panic!("the end of {TRIES} connections was not heard");
}

pub(crate) fn code(code: CloseCode) -> VarInt {
    VarInt::from_u32(code as u32)
}
