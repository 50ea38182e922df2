//! [`NodeConnection`]: a connection to one node, with its requests and responses. It is over QUIC,
//! unless the client runs in the process of that node.
//!
//! Invariants:
//!
//! - Every request gets exactly one outcome: the response, or the loss of the connection.
//! - A request whose caller has gone is forgotten at once, and a late response to it is dropped.
//! - A QUIC connection has three tasks (writer, reader, and one that accepts large responses), a
//!   request none.
//!
//! It neither retries nor routes.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use quinn::{Connection, RecvStream, VarInt};
use starling_clock::NodeId;
use tokio::sync::oneshot;

use crate::time;
use crate::transport::{
    FRAME_SIZE_MAX, Frame, FrameKind, FrameReader, LargeFrameBudget, LargeFrameHead, LocalNode,
    Outbox, PushError, negotiated_protocol, write_frame,
};
use crate::work::{Needs, Work, is_evidence_of_work};
use starling_wire::codec;
use starling_wire::codec::bincode::Encode;
use starling_wire::{
    CLIENT_PROTOCOLS, ErrorCode, Header, NODE_TOO_OLD, PROTOCOL_VERSION, Request, Response,
    WireError, protocol_version,
};

/// Bytes of requests that wait for the network; further requests wait for room.
const OUTBOX_SIZE: usize = 4 << 20;

/// TLS alerts about the peer's certificate (RFC 8446, section 6.2).
const CERTIFICATE_ALERTS: [u8; 9] = [42, 43, 44, 45, 46, 48, 49, 51, 116];

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// The request was not sent.
    NotSent,
    /// The connection was lost after the request may have been sent.
    Lost,
}

/// A connection to a node, shared by all requests to it.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    node: NodeId,
    /// The version of the protocol.
    protocol: u16,
    link: Link,
    shared: Arc<Shared>,
}

#[derive(Debug)]
enum Link {
    Quic {
        quic: Connection,
        outbox: Outbox,
        /// The node that the client runs in, which checks what it asks of others.
        local: Option<Arc<dyn LocalNode>>,
    },
    Local(Arc<dyn LocalNode>),
}

#[derive(Debug, Default)]
struct Shared {
    pending: Mutex<Pending>,
    /// Counts received data, to tell a slow node from a silent one.
    heard: AtomicU64,
    work: Work,
    /// The mean time of the latest answers, in microseconds.
    usual_us: AtomicU64,
    /// Why the connection ended, if not closed by this side: closing it hides the reason.
    ended: OnceLock<quinn::ConnectionError>,
}

impl Shared {
    /// Counts a response as a sign of life, and also as completed work if it shows any. `needs` says
    /// whether the node had to reach other nodes for the request.
    fn hear_response(&self, response: &Response, needs: Needs) {
        self.heard.fetch_add(1, Ordering::Relaxed);
        if is_evidence_of_work(response) {
            self.work.record(needs);
        }
    }

    /// Records a piece of a response. Other responses may be queued behind it, so every request has
    /// a reason to wait.
    fn hear_piece(&self) {
        self.heard.fetch_add(1, Ordering::Relaxed);
        self.work.record_for_all();
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().expect("nothing panics while it holds this lock")
    }
}

/// Requests without a response, by an id that combines slot and generation.
#[derive(Debug, Default)]
struct Pending {
    slots: Vec<Slot>,
    free: Vec<u32>,
    lost: bool,
}

#[derive(Debug, Default)]
struct Slot {
    generation: u32,
    waiter: Option<Waiter>,
}

/// A request that waits for its response.
#[derive(Debug)]
struct Waiter {
    asker: oneshot::Sender<Response>,
    needs: Needs,
}

impl Pending {
    /// Adds a waiter and returns its id; `None` if the connection is lost.
    fn insert(&mut self, asker: oneshot::Sender<Response>, needs: Needs) -> Option<u64> {
        if self.lost {
            return None;
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            u32::try_from(self.slots.len() - 1).expect("in_flight_max bounds the slots")
        });
        let slot = &mut self.slots[index as usize];
        slot.waiter = Some(Waiter { asker, needs });
        Some(u64::from(slot.generation) << 32 | u64::from(index))
    }

    /// Removes and returns the waiter for `id`.
    fn take(&mut self, id: u64) -> Option<Waiter> {
        let index = u32::try_from(id & u64::from(u32::MAX)).expect("masked");
        let slot = self.slots.get_mut(index as usize)?;
        if u64::from(slot.generation) != id >> 32 {
            return None;
        }
        let waiter = slot.waiter.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(index);
        Some(waiter)
    }

    /// Drops all waiters, which tells them that the connection is lost.
    fn lose(&mut self) {
        self.lost = true;
        self.slots.clear();
        self.free.clear();
    }
}

/// Removes the waiter when its caller goes away.
struct Ticket<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        drop(self.shared.pending().take(self.id));
    }
}

impl NodeConnection {
    /// Opens the request stream of a new connection to `node` and starts its tasks.
    pub(crate) async fn start(
        node: NodeId,
        quic: Connection,
        budget: LargeFrameBudget,
        local: Option<Arc<dyn LocalNode>>,
    ) -> Result<Self, quinn::ConnectionError> {
        let (send, receive) = quic.open_bi().await?;
        let outbox = Outbox::spawn(quic.clone(), send, OUTBOX_SIZE);
        let shared = Arc::new(Shared::default());
        tokio::spawn(read_answers(shared.clone(), quic.clone(), receive));
        tokio::spawn(accept_large(shared.clone(), quic.clone(), budget));
        let name = negotiated_protocol(&quic).unwrap_or_default();
        let protocol = protocol_version(&CLIENT_PROTOCOLS, &name).unwrap_or(1);
        Ok(Self { node, protocol, link: Link::Quic { quic, outbox, local }, shared })
    }

    /// The connection to the node that the client runs in. It is never lost.
    pub(crate) fn local(local: Arc<dyn LocalNode>) -> Self {
        let (node, shared) = (local.id(), Arc::default());
        Self { node, protocol: PROTOCOL_VERSION, link: Link::Local(local), shared }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn protocol(&self) -> u16 {
        self.protocol
    }

    /// Changes while the node shows activity: it sends something, or accepts pieces of a large
    /// request.
    pub(crate) fn progress(&self) -> (u64, u64) {
        self.with_upload(self.shared.heard.load(Ordering::Relaxed))
    }

    /// Like [`Self::progress`], but changes only with work that is evidence for these `needs`.
    pub(crate) fn work(&self, needs: Needs) -> (u64, u64) {
        self.with_upload(self.shared.work.evidence_for(needs).count())
    }

    /// For how long [`Self::work`] has certainly not changed.
    pub(crate) fn quiet(&self, needs: Needs) -> Duration {
        if matches!(&self.link, Link::Quic { outbox, .. } if outbox.is_uploading()) {
            return Duration::ZERO;
        }
        let last_at = self.shared.work.evidence_for(needs).last_at();
        last_at.map_or(Duration::ZERO, |at| time::now().saturating_duration_since(at))
    }

    fn with_upload(&self, heard: u64) -> (u64, u64) {
        match &self.link {
            Link::Quic { quic, outbox, .. } if outbox.is_uploading() => {
                (heard, quic.stats().frame_rx.acks)
            }
            _ => (heard, 0),
        }
    }

    /// How long the node's answers usually take.
    pub(crate) fn usual_time(&self) -> Duration {
        Duration::from_micros(self.shared.usual_us.load(Ordering::Relaxed))
    }

    /// An answer took this long. Of several at the same time, some may not count.
    pub(crate) fn note_answer(&self, took: Duration) {
        let usual = &self.shared.usual_us;
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before = usual.load(Ordering::Relaxed);
        usual.store(before - before / 16 + took / 16, Ordering::Relaxed);
    }

    pub(crate) fn is_lost(&self) -> bool {
        let Link::Quic { outbox, .. } = &self.link else { return false };
        self.shared.pending().lost || outbox.is_closed()
    }

    /// Whether the node has closed the connection, as it does when it stops.
    pub(crate) fn was_closed_there(&self) -> bool {
        matches!(self.shared.ended.get(), Some(quinn::ConnectionError::ApplicationClosed(_)))
    }

    /// The node's reason if it rejected this client's certificate. The handshake has failed then,
    /// so the node has read no request.
    ///
    /// In TLS 1.3 the client's own handshake completes before the node checks its certificate.
    pub(crate) fn refused_certificate(&self) -> Option<String> {
        let Link::Quic { quic, .. } = &self.link else { return None };
        let reason = self.shared.ended.get().cloned().or_else(|| quic.close_reason());
        let Some(quinn::ConnectionError::ConnectionClosed(close)) = reason else { return None };
        is_about_certificate(close.error_code).then(|| close.to_string())
    }

    /// Sends a request and waits for the response, without a timeout. Dropping the future abandons
    /// the request.
    ///
    /// `sent` becomes true when the request may have been sent.
    pub(crate) async fn ask(
        &self,
        header: &Header,
        request: &Request,
        needs: Needs,
        sent: &AtomicBool,
    ) -> Result<Response, NoAnswer> {
        let (node, protocol, needed) = (self.node, self.protocol, request.protocol());
        if protocol < needed {
            let text = format!(
                "node {node} {NODE_TOO_OLD}, which needs protocol {needed}: it speaks {protocol}. Upgrade all nodes"
            );
            return Ok(Response::Error(WireError::new(ErrorCode::Malformed, text)));
        }
        match &self.link {
            Link::Quic { outbox, local, .. } => {
                if let Some(Err(error)) = local.as_ref().map(|local| local.authorize(request)) {
                    return Ok(Response::Error(error));
                }
                self.ask_over_quic(outbox, header, request, needs, sent).await
            }
            Link::Local(local) => {
                sent.store(true, Ordering::Relaxed);
                let response = local.request(*header, request.clone()).await;
                response.inspect(|it| self.shared.hear_response(it, needs)).ok_or(NoAnswer::Lost)
            }
        }
    }

    async fn ask_over_quic(
        &self,
        outbox: &Outbox,
        header: &Header,
        request: &Request,
        needs: Needs,
        sent: &AtomicBool,
    ) -> Result<Response, NoAnswer> {
        let (asker, answer) = oneshot::channel();
        let id = self.shared.pending().insert(asker, needs).ok_or(NoAnswer::NotSent)?;
        let ticket = Ticket { shared: &self.shared, id };
        let body = |out: &mut Vec<u8>| {
            codec::encode(header, out);
            codec::encode(request, out);
        };
        outbox
            .push(FrameKind::Request, id, request.payload_size(), body)
            .await
            .map_err(|(PushError::Closed | PushError::Full)| NoAnswer::NotSent)?;
        sent.store(true, Ordering::Relaxed);
        if outbox.is_uploading() && self.shared.heard.load(Ordering::Relaxed) == 0 {
            self.open_stream(outbox, header);
        }
        let answer = answer.await.map_err(|_| NoAnswer::Lost);
        drop(ticket);
        answer
    }

    /// Sends a small request whose answer nobody waits for. A node learns of the shared stream only
    /// with its first byte, and until then has no way to answer a large request.
    fn open_stream(&self, outbox: &Outbox, header: &Header) {
        let Some(id) = self.shared.pending().insert(oneshot::channel().0, Needs::OneNode) else {
            return;
        };
        let _ticket = Ticket { shared: &self.shared, id };
        let body = |out: &mut Vec<u8>| {
            codec::encode(header, out);
            codec::encode(&Request::Topology { tables: false }, out);
        };
        // If there is no room, another request is on its way.
        let _ = outbox.try_push(FrameKind::Request, id, 0, body);
    }

    /// Sends a request on a stream of its own, and returns the reader of its answers. Waits while
    /// too many streams are open. `Err` says why the connection is lost.
    pub(crate) async fn open_exchange(
        &self,
        kind: FrameKind,
        request: &impl Encode,
    ) -> Result<FrameReader, String> {
        match &self.link {
            Link::Quic { quic, .. } => {
                let (mut send, receive) =
                    quic.open_bi().await.map_err(|error| error.to_string())?;
                write_frame(&mut send, kind, 0, request)
                    .await
                    .map_err(|error| error.to_string())?;
                // This fails if the node has stopped the stream; reading reports why.
                let _ = send.finish();
                Ok(FrameReader::exchange(receive, FRAME_SIZE_MAX))
            }
            Link::Local(local) => {
                let mut body = Vec::new();
                codec::encode(request, &mut body);
                Ok(FrameReader::local(local.subscribe(kind, &body)))
            }
        }
    }
}

/// Whether a connection ended because one side did not accept the other's certificate.
pub(crate) fn is_about_certificate(code: quinn::TransportErrorCode) -> bool {
    CERTIFICATE_ALERTS.map(quinn::TransportErrorCode::crypto).contains(&code)
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        if let Link::Quic { quic, .. } = &self.link {
            quic.close(VarInt::from_u32(0), b"done");
        }
    }
}

/// The reader's task; it ends with the connection.
async fn read_answers(shared: Arc<Shared>, quic: Connection, stream: RecvStream) {
    let mut reader = FrameReader::shared(stream);
    let Err(problem) = deliver_all(&shared, &mut reader).await;
    tracing::debug!(%problem, "connection to a node ends");
    if let Some(reason) = quic.close_reason() {
        // Only this task sets it.
        let _ = shared.ended.set(reason);
    }
    shared.pending().lose();
    quic.close(VarInt::from_u32(0), b"");
}

async fn deliver_all(shared: &Shared, reader: &mut FrameReader) -> Result<Infallible, String> {
    while reader.read().await.map_err(|error| error.to_string())? {
        let mut is_partial = true;
        while let Some(frame) = reader.next_frame().map_err(|error| error.to_string())? {
            deliver(shared, frame)?;
            is_partial = false;
        }
        if is_partial {
            shared.hear_piece();
        }
    }
    Err("the node closed the stream".to_owned())
}

/// The task that accepts large responses, each on its own stream. QUIC limits how many are read at
/// once.
async fn accept_large(shared: Arc<Shared>, quic: Connection, budget: LargeFrameBudget) {
    while let Ok(mut stream) = quic.accept_uni().await {
        let (shared, quic, budget) = (shared.clone(), quic.clone(), budget.clone());
        tokio::spawn(async move {
            let arrived = || shared.hear_piece();
            let large = match LargeFrameHead::read(&mut stream).await {
                Ok(head) => head.read_body(&mut stream, &budget, arrived).await,
                Err(error) => Err(error),
            };
            let delivered = match large {
                Ok(large) => deliver(&shared, large.frame()),
                Err(error) => Err(error.to_string()),
            };
            if let Err(problem) = delivered {
                tracing::debug!(%problem, "large answer of a node is lost");
                shared.pending().lose();
                quic.close(VarInt::from_u32(0), b"");
            }
        });
    }
}

fn deliver(shared: &Shared, frame: Frame<'_>) -> Result<(), String> {
    if frame.kind != FrameKind::Response {
        return Err(format!("unexpected frame of kind {:?}", frame.kind));
    }
    // A response that nobody waits for any more still tells whether the node works.
    let response = codec::decode(frame.body).map_err(|error| error.to_string())?;
    let waiter = shared.pending().take(frame.id);
    // What an abandoned request needed is forgotten, so its response proves no contact with other nodes.
    shared.hear_response(&response, waiter.as_ref().map_or(Needs::OneNode, |it| it.needs));
    if let Some(Waiter { asker, .. }) = waiter {
        // The caller may have gone just now.
        let _ = asker.send(response);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(pending: &mut Pending) -> (u64, oneshot::Receiver<Response>) {
        let (asker, answer) = oneshot::channel();
        (pending.insert(asker, Needs::OneNode).unwrap(), answer)
    }

    #[test]
    fn a_number_is_answered_once() {
        let mut pending = Pending::default();
        let (first, _kept) = ask(&mut pending);
        let (second, _kept) = ask(&mut pending);
        assert_ne!(first, second);
        assert!(pending.take(first).is_some());
        assert!(pending.take(first).is_none());
        let (third, _kept) = ask(&mut pending);
        assert_ne!(first, third, "the slot is used again under another number");
        assert!(pending.take(first).is_none(), "a late answer finds nobody");
        assert!(pending.take(third).is_some());
        assert!(pending.take(u64::MAX).is_none());
    }

    #[test]
    fn loss_tells_all_and_takes_no_more() {
        let mut pending = Pending::default();
        let (_, mut answer) = ask(&mut pending);
        pending.lose();
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(pending.insert(oneshot::channel().0, Needs::OneNode).is_none());
    }
}
