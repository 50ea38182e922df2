//! [`Local`]: joins the client library, with which HTTP and indexes retry requests and follow changes, to the
//! [`Handle`] of its own node.
//!
//! Invariants:
//!
//! - A request is made for the principal of the enclosing [`acting_as`], and for that of its client
//!   outside of one. The handle checks it, also if it then goes to another node.
//! - Subscriptions are the node's own: the library starts them in tasks of their own, at any node.
//!   `http/data/changes.rs` asks the handle for the user's right, at the start and when users change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use starling_client::transport::{
    FrameKind, LargeFrameBudget, LocalNode, SHARED_FRAME_SIZE_MAX, Served,
};
use starling_client::{Client, ClientConfig, ClientError, EventInfo, Get, Version};
use starling_clock::NodeId;
use starling_wire::{ErrorCode, Header, Request, Response, WireError};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::access::Principal;
use crate::audit::{self, Act, Outcome};
use crate::handle::{Handle, Snapshot, Submission};
use crate::listeners::Context;
use crate::listeners::attempt::Attempt;
use crate::listeners::relay::{PIECE, Relay, Sink, quota};
use crate::listeners::window::{Window, waits_for_jobs};

/// Pieces of a subscription that may wait for the library.
const PIECES_MAX: usize = 2;

/// After larger answers than this, requests are paced while the node is short of memory.
const SMALL_ANSWER_MAX: usize = 64 << 10;

/// What all nodes may send on a stream before its client reads it, in bytes.
const STREAM_WINDOW: u32 = 128 << 10;

/// How long [`get_short`] tries, before its caller falls back on a get that may go to other nodes.
const SHORT_GET_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    static PRINCIPAL: Principal;
    /// Set within [`get_short`].
    static SHORT: ();
}

/// Runs `work`, whose requests are made for `who`.
pub(super) fn acting_as<F: Future>(who: Principal, work: F) -> impl Future<Output = F::Output> {
    PRINCIPAL.scope(who, work)
}

/// The principal of the enclosing [`acting_as`].
pub(super) fn principal() -> Principal {
    PRINCIPAL.try_with(Principal::clone).unwrap_or(Principal::Anonymous)
}

/// Sends a get of a client in this process to this node, as [`Handle::get_short`] does.
///
/// # Errors
/// If the value is long, or this node cannot read it now. The caller then sends the get as usual.
pub(super) async fn get_short(
    handle: &Handle,
    get: Get,
) -> Result<Option<(Version, EventInfo)>, NotRead> {
    let snapshot = handle.snapshot();
    if !can_coordinate(&snapshot) {
        return Err(NotRead);
    }
    let get = get.coordinator(snapshot.node).timeout(SHORT_GET_TIMEOUT);
    SHORT.scope((), get.send_with_info()).await.map_err(|_| NotRead)
}

/// The error of [`get_short`].
#[derive(Debug)]
pub(super) struct NotRead;

/// A node with a new disk, or cut off from the majority, would refuse what others can do. One with a
/// stalled disk would hold it up.
fn can_coordinate(snapshot: &Snapshot) -> bool {
    snapshot.knows_all_keyspaces && !snapshot.has_given_up_duties
}

/// A client that acts for `who`, and keeps its certificates up to date. Its large answers take at most
/// `large_bytes_max`, and its changes the budget `changes`.
pub(crate) async fn connect(
    context: &Context,
    who: Principal,
    large_bytes_max: usize,
    changes: LargeFrameBudget,
) -> Result<Client, ClientError> {
    let mut credentials = context.credentials.clone();
    let current = credentials.borrow_and_update().clone();
    // They only tell the library which kind of socket it needs: it asks this node for the members.
    let addresses: Vec<_> =
        context.handle.snapshot().members.iter().map(|it| it.address.clone()).collect();
    let mut config = ClientConfig::new(addresses, current);
    config.resolver = context.resolver.clone();
    // The library needs room for one message of any size.
    config.large_bytes_max = large_bytes_max.max(starling_client::transport::FRAME_SIZE_MAX);
    config.changes_budget = Some(changes);
    config.transport.stream_window = STREAM_WINDOW;
    let client = Client::connect_local(config, Arc::new(Local::new(context.clone(), who))).await?;
    let renewed = client.clone();
    tokio::spawn(async move {
        while credentials.changed().await.is_ok() {
            let current = credentials.borrow_and_update().clone();
            if let Err(error) = renewed.use_credentials(&current) {
                tracing::error!(%error, "HTTP or indexes cannot use the new certificates");
            }
        }
    });
    Ok(client)
}

/// This node, as the client library reaches it within the process.
#[derive(Debug)]
struct Local {
    who: Principal,
    context: Context,
    window: Arc<Window>,
    /// Its holder waits for the window, and all others behind it.
    turn: Mutex<()>,
}

impl Local {
    fn new(context: Context, who: Principal) -> Self {
        let window = Arc::new(Window::new(context.handle.limits().payload_size_max));
        Self { who, context, window, turn: Mutex::default() }
    }

    fn principal(&self) -> Principal {
        PRINCIPAL.try_with(Principal::clone).unwrap_or_else(|_| self.who.clone())
    }

    async fn carry_out(&self, header: Header, mut request: Request) -> Option<Response> {
        let handle = &self.context.handle;
        // The window guards against long answers, which these gets never have.
        if matches!(request, Request::Get { .. }) && SHORT.try_with(|()| ()).is_ok() {
            handle.room().await;
            let answer = handle.get_short(&self.principal(), header, request);
            return answer.await.ok();
        }
        if waits_for_jobs(&request) {
            handle.room().await;
            return handle.request(&self.principal(), header, request).await.ok();
        }
        if SHARED_FRAME_SIZE_MAX < request.payload_size() {
            handle.room_for_writes().await;
        }
        {
            let _turn = self.turn.lock().await;
            self.window.open().await;
            if self.window.answer_size() > SMALL_ANSWER_MAX {
                handle.memory().room().await;
            }
            handle.room().await;
            self.window.begin(1);
        }
        if let Request::Write { payload, .. } = &mut request {
            // A body holds some of HTTP's memory as long as it lives, and the node may keep a value.
            *payload = Bytes::copy_from_slice(payload).into();
        }
        let (window, (sender, answer)) = (Arc::clone(&self.window), oneshot::channel());
        let memory = Arc::clone(handle.memory());
        let reply = Box::new(move |response: Response| {
            let size = response.payload_size();
            if size > SMALL_ANSWER_MAX {
                memory.count(size);
            }
            window.answered(size);
            // The client may have left.
            let _ = sender.send(response);
        });
        handle.submit(&self.principal(), Submission { header, request, reply });
        answer.await.ok()
    }
}

impl LocalNode for Local {
    fn id(&self) -> NodeId {
        self.context.handle.snapshot().node
    }

    fn is_preferred(&self) -> bool {
        can_coordinate(&self.context.handle.snapshot())
    }

    fn is_degraded(&self, node: NodeId) -> bool {
        let snapshot = self.context.handle.snapshot();
        if node == snapshot.node {
            return snapshot.has_given_up_duties;
        }
        // To a node that is cut off, all others seem silent.
        let can_tell = snapshot.knows_all_keyspaces && !snapshot.is_cut_off;
        can_tell && snapshot.member(node).is_some_and(|it| it.state.health.degradation.is_some())
    }

    fn authorize(&self, request: &Request) -> Result<(), WireError> {
        let who = self.principal();
        let checked = self.context.handle.authorize(&who, request);
        // The other node sees only this node's certificate, so the user is named here.
        let outcome = match &checked {
            Ok(()) => Outcome::FORWARDED,
            Err(error) if error.code == ErrorCode::Forbidden => Outcome::FORBIDDEN,
            Err(_) => Outcome::Refused("not_ready"),
        };
        audit::record(&who, Act::all_of(request), outcome);
        checked
    }

    fn served(&self) -> Option<Served> {
        Attempt::served()
    }

    fn for_current_user(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        acting_as(self.principal(), work).boxed()
    }

    fn time_ms(&self) -> Option<u64> {
        self.context.handle.time_ms()
    }

    fn request(&self, header: Header, request: Request) -> BoxFuture<'_, Option<Response>> {
        self.carry_out(header, request).boxed()
    }

    fn subscribe(&self, kind: FrameKind, body: &[u8]) -> mpsc::Receiver<Bytes> {
        let (sink, pieces) = mpsc::channel(PIECES_MAX);
        // Each one may be for another client.
        let relay = Relay::new(
            &self.context,
            quota(&self.context.handle.limits().memory),
            Principal::Node,
            sink,
        );
        tokio::spawn(relay.serve(kind, body.to_vec()));
        pieces
    }
}

impl Sink for mpsc::Sender<Bytes> {
    fn left(&self) -> BoxFuture<'static, ()> {
        let sender = self.clone();
        async move { sender.closed().await }.boxed()
    }

    async fn send(&mut self, mut bytes: Bytes) -> bool {
        // In pieces, so that the library learns the size of an item before it takes it.
        while !bytes.is_empty() {
            let Ok(place) = self.reserve().await else { return false };
            place.send(bytes.split_to(PIECE.min(bytes.len())));
        }
        true
    }

    fn abort(self) {}
}
