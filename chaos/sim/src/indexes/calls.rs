//! Sends a task's request to the cluster. The client library's [`Retry`] makes every decision, and
//! this file stands in for its connections and timers.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::FutureExt;
use starling_client_core::retry::{
    Action, Context, Event, Failure, Nodes, Options, Retry, Role, Scope,
};
use starling_client_core::{Health, Instant};
use starling_clock::NodeId;
use starling_index::Error;
use starling_wire::{Request, Response};

use super::INDEXES;
use super::link::Link;

/// The library's defaults.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long answers seem to take, which decides when a request is hedged.
const USUAL_TIME: Duration = Duration::from_millis(4);

/// The attempts that are waiting for their answers.
type Attempts = Vec<(Role, oneshot::Receiver<Response>)>;

pub(super) async fn call(link: &Link, request: Request) -> Result<Response, Error> {
    let id = link.next_request();
    let has_key =
        matches!(request, Request::Get { .. } | Request::Write { .. } | Request::Append { .. });
    let is_read =
        matches!(request, Request::Get { .. } | Request::Scan { .. } | Request::Range { .. });
    let options = Options {
        id,
        scope: if has_key { Scope::Key } else { Scope::Any },
        is_write: !is_read,
        is_repeated: false,
        deadline: Instant(link.library_now().0 + REQUEST_TIMEOUT),
        silence_timeout: SILENCE_TIMEOUT,
        after: 0,
        caller: None,
    };
    let mut retry = Retry::new(&request, options);
    let nodes = Members { link, turn: usize::try_from(id.sequence).expect("runs are short") };
    let mut attempts = Attempts::new();
    let (mut connected, mut connected_at) = (NodeId::default(), link.library_now());
    let mut event = Event::Resume;
    loop {
        let context = Context { now: link.library_now(), session: &link.session, nodes: &nodes };
        let send = |node, header| link.send((node, INDEXES), header, request.clone());
        let wake_at = match retry.handle(context, event).action {
            Action::Connect(node) => {
                attempts.clear();
                (connected, connected_at) = (node, link.library_now());
                event = Event::Connected { usual_time: USUAL_TIME, progress: (0, 0) };
                continue;
            }
            Action::Pause(until) => {
                attempts.clear();
                link.sleep_until_library(until).await;
                event = Event::Resume;
                continue;
            }
            Action::Send { header, wake_at } => {
                attempts.push((Role::First, send(connected, header)));
                wake_at
            }
            Action::Hedge { node, header, wake_at } => {
                attempts.push((Role::Hedge, send(node, header)));
                wake_at
            }
            Action::Wait(wake_at) => wake_at,
            Action::Done(Ok((_, response))) => return Ok(response),
            Action::Done(Err(Failure::Refused(error))) => return Err(Error::Refused(error)),
            Action::Done(Err(failure)) => return Err(Error::Failed(format!("{failure:?}"))),
        };
        event = next_answer(link, &mut attempts, wake_at).await.unwrap_or_else(|| {
            let quiet = link.library_now().saturating_duration_since(connected_at);
            Event::Timeout { sent: true, progress: (0, 0), quiet }
        });
    }
}

/// Waits until one of the attempts has ended, and removes it. Returns `None` at `wake_at`.
async fn next_answer(link: &Link, attempts: &mut Attempts, wake_at: Instant) -> Option<Event> {
    let mut timer = pin!(link.sleep_until_library(wake_at));
    poll_fn(|context| {
        for at in 0..attempts.len() {
            if let Poll::Ready(answer) = attempts[at].1.poll_unpin(context) {
                let (role, _) = attempts.remove(at);
                return Poll::Ready(Some(match answer {
                    Ok(response) => Event::Answered(role, response),
                    Err(oneshot::Canceled) => Event::Lost { role, sent: true },
                }));
            }
        }
        timer.poll_unpin(context).map(|()| None)
    })
    .await
}

/// The nodes for one request. Unlike the library's routing it ignores the ring, so that every node
/// coordinates every key.
struct Members<'a> {
    link: &'a Link,
    turn: usize,
}

impl Nodes for Members<'_> {
    fn epoch(&self) -> u64 {
        self.link.epoch.get()
    }

    fn next_turn(&self) -> usize {
        self.turn
    }

    fn pick(
        &self,
        turn: usize,
        tried: &[NodeId],
        failed: Option<NodeId>,
    ) -> Option<(NodeId, Health)> {
        let members = &self.link.snapshot().members;
        let in_turn = (0..members.len()).map(|step| members[(turn + step) % members.len()].node);
        let health = |node| if Some(node) == failed { Health::Bad } else { self.link.health(node) };
        let untried = in_turn.filter(|node| !tried.contains(node));
        untried.map(|node| (node, health(node))).min_by_key(|(_, health)| *health)
    }

    fn is_closed(&self) -> bool {
        false
    }
}
