//! The driver's side of the handle: turns listeners' commands into inputs for the core, and
//! delivers the core's answers to the clients that wait for them.

use std::collections::BTreeMap;

use starling_core::producers::{Batch, Produced, Record, Rejected};
use starling_core::types::{ConnectionId, Input, Instant, SubscriptionId};
use starling_core::{Core, Keyspace};
use starling_event::Annotation;
use starling_storage::KeyspaceId;
use starling_storage::batch::{self, Head};
use starling_wire::{Action, ErrorCode, KEY_SIZE_MAX, Request, Response, WireError};
use tokio::sync::{mpsc, oneshot};

use super::{Driver, State};
use crate::handle::metrics::{Asked, Metrics, RequestMetrics};
use crate::handle::{Command, Item, Query, Reply, Submission, Wanted, slow};
use crate::load::{Kind, Load, Ticket, Touch, Turns};

const CROWDED: &str = "this key has too many requests in flight (limits.key_in_flight_max): slow down, or spread them over more keys";

/// The requests, batches and subscriptions of all listeners' clients that the core has yet to
/// finish.
pub(super) struct Clients {
    /// Indexed by the request's number in the core. The client's own id cannot serve for that,
    /// because a client may use an id twice.
    requests: Vec<Option<WaitingRequest>>,
    /// The free slots in `requests`.
    free: Vec<usize>,
    batches: BTreeMap<u64, WaitingBatch>,
    last_batch: u64,
    subscriptions: BTreeMap<SubscriptionId, mpsc::Sender<Item>>,
    metrics: RequestMetrics,
    load: Load,
    turns: Turns<Input>,
}

struct WaitingRequest {
    reply: Reply,
    asked: Asked,
    /// `None` if the request neither reads nor writes data.
    kind: Option<Kind>,
    /// For the log of slow requests; `None` if the request does not belong there.
    keyspace: Option<KeyspaceId>,
    ticket: Ticket,
    since: Instant,
}

struct WaitingBatch {
    answer: oneshot::Sender<Produced>,
    /// The numbers of puts and of deletes in the batch. Each record counts as a request, and all
    /// records of a topic count as puts.
    counts: (u64, u64),
    keyspace: KeyspaceId,
    since: Instant,
}

impl Clients {
    pub(super) fn new(load: Load) -> Self {
        Self {
            requests: Vec::new(),
            free: Vec::new(),
            batches: BTreeMap::new(),
            last_batch: 0,
            subscriptions: BTreeMap::new(),
            metrics: RequestMetrics::default(),
            load,
            turns: Turns::default(),
        }
    }

    /// Registers a request, and returns its input for the core. Returns `None` if the request is
    /// answered here, or has to wait for its turn on a hot key.
    fn accept_request(
        &mut self,
        core: &Core,
        connection: ConnectionId,
        Submission { header, request, reply }: Submission,
        now: Instant,
    ) -> Option<Input> {
        let asked = Asked::of(&request, core.keyspaces());
        let kind = kind_of(&request);
        let keyspace = slow::keyspace_of(&request, core.keyspaces());
        let mut waiting =
            WaitingRequest { reply, asked, kind, keyspace, ticket: Ticket::default(), since: now };
        let mut answer = None;
        match touch_of(core, &request) {
            // Limit only requests that can be retried. The library names its epoch and retries
            // after a refusal; the Kafka listener does neither.
            Some(touch) if header.epoch == 0 => self.load.note(now, touch),
            Some(touch) => match self.load.admit(now, touch) {
                Some(ticket) => waiting.ticket = ticket,
                None => answer = Some(crowded()),
            },
            None if request == Request::Load => {
                let name_of =
                    |id| Some(core.keyspaces().get_id(KeyspaceId(id))?.settings.name.clone());
                answer = Some(Response::Load(self.load.report(now, name_of)));
            }
            None => {}
        }
        let ticket = waiting.ticket;
        let size = request.payload_size();
        let id = self.begin(waiting);
        let Some(answer) = answer else {
            return self.turns.enter(
                ticket,
                Input::Request { connection, id, header, request },
                size,
            );
        };
        self.end(id, &answer, now)(answer);
        None
    }

    fn count_records(&mut self, core: &Core, batch: &Batch, now: Instant) {
        let Some(keyspace) = core.keyspaces().get_id(batch.keyspace) else { return };
        if let Some(partition) = batch.partition {
            let count = |batch| self.count_batch(keyspace, partition, batch, now);
            return batch.records.iter().for_each(count);
        }
        for touch in
            batch.records.iter().filter_map(|it| touch(core, Kind::Write, keyspace, &it.key))
        {
            self.load.note(now, touch);
        }
    }

    /// Adds a topic's batch to the load statistics. Its keys are not counted if finding them would
    /// be expensive, as in a compressed batch.
    fn count_batch(&mut self, topic: &Keyspace, partition: u32, batch: &Record, now: Instant) {
        let kind = Kind::Write;
        let keyspace = topic.id.0;
        let is_plain = |head: Head| head.compression == 0 && topic.settings.kind.has_key_index();
        let opened = Head::of(&batch.payload)
            .is_ok_and(is_plain)
            .then(|| batch::Batch::open_checked(&batch.payload));
        let mut left = Annotation::span(&batch.attributes);
        let keys =
            opened.iter().flatten().flat_map(batch::Batch::records).filter_map(|it| it.ok()?.key);
        for key in keys.filter(|key| (1..=KEY_SIZE_MAX).contains(&key.len())) {
            self.load.note(now, Touch { kind, keyspace, partition, key });
            left = left.saturating_sub(1);
        }
        self.load.note_writes(now, keyspace, partition, left);
    }

    /// Registers a request and returns its number in the core.
    fn begin(&mut self, waiting: WaitingRequest) -> u64 {
        let number = self.free.pop().unwrap_or_else(|| {
            self.requests.push(None);
            self.requests.len() - 1
        });
        self.requests[number] = Some(waiting);
        number as u64
    }

    fn waiting(&self, number: u64) -> &WaitingRequest {
        let number = usize::try_from(number).expect("it was an index");
        self.requests[number].as_ref().expect("it has no answer yet")
    }

    /// The waiting request that takes over the turn of request `number`, which is about to end.
    /// Waiting requests that have timed out are refused on the way.
    fn successor(&mut self, number: u64, now: Instant) -> Option<Input> {
        let ticket = self.waiting(number).ticket;
        loop {
            let mut next = self.turns.next(ticket)?;
            let Input::Request { id, header, .. } = &mut next else {
                unreachable!("only requests wait")
            };
            let waited_ms =
                u32::try_from(now.since_ms(self.waiting(*id).since)).unwrap_or(u32::MAX);
            if waited_ms < header.timeout_ms {
                header.timeout_ms -= waited_ms;
                return Some(next);
            }
            self.end(*id, &crowded(), now)(crowded());
        }
    }

    /// Completes a request, and returns where its answer goes.
    fn end(&mut self, number: u64, response: &Response, now: Instant) -> Reply {
        let number = usize::try_from(number).expect("it was an index");
        let waiting = self.requests[number].take().expect("a request is answered once");
        self.free.push(number);
        let took_us = now.0.saturating_sub(waiting.since.0);
        self.metrics.answered(waiting.asked, response, took_us);
        self.load.release(waiting.ticket);
        if let Some(kind) = waiting.kind {
            let has_failed = matches!(response, Response::Error(_));
            self.load.answered(now, kind, 1, (!has_failed).then_some(took_us));
        }
        waiting.reply
    }
}

fn crowded() -> Response {
    Response::Error(WireError::new(ErrorCode::Overloaded, CROWDED))
}

/// How many records in a producer's batch have this action.
fn count(batch: &Batch, action: Action) -> u64 {
    let records = batch.records.iter().filter(|record| record.action == action);
    records.map(|record| u64::from(Annotation::span(&record.attributes))).sum()
}

fn kind_of(request: &Request) -> Option<Kind> {
    match request {
        Request::Write { .. }
        | Request::Append { .. }
        | Request::AppendWithAliases { .. }
        | Request::Update { .. } => Some(Kind::Write),
        Request::Transaction { steps } | Request::LabeledTransaction { steps, .. } => {
            Some(if steps.iter().any(|step| step.events() > 0) { Kind::Write } else { Kind::Read })
        }
        Request::Get { .. }
        | Request::History { .. }
        | Request::Scan { .. }
        | Request::ScanAt { .. }
        | Request::Range { .. } => Some(Kind::Read),
        _ => None,
    }
}

/// The key that a request accesses, for the load statistics. `None` if it names no valid key.
fn touch_of<'a>(core: &Core, request: &'a Request) -> Option<Touch<'a>> {
    let (keyspace, key) = match request {
        Request::Write { keyspace, key, .. }
        | Request::Update { keyspace, key, .. }
        | Request::Get { keyspace, key, .. }
        | Request::History { keyspace, key, .. } => (keyspace, key),
        Request::Append { keyspace, keys } | Request::AppendWithAliases { keyspace, keys, .. } => {
            (keyspace, &keys.first()?.key)
        }
        Request::Transaction { steps } | Request::LabeledTransaction { steps, .. } => {
            steps.first().map(|step| (&step.keyspace, &step.key))?
        }
        _ => return None,
    };
    touch(core, kind_of(request)?, core.keyspaces().get(keyspace)?, key)
}

fn touch<'a>(core: &Core, kind: Kind, keyspace: &Keyspace, key: &'a [u8]) -> Option<Touch<'a>> {
    (1..=KEY_SIZE_MAX).contains(&key.len()).then(|| {
        let partition = core.cluster().partitioning(keyspace).partition_of(key);
        Touch { kind, keyspace: keyspace.id.0, partition, key }
    })
}

impl State {
    /// Handles a command, and returns the input for the core if the command needs one.
    fn accept(&mut self, command: Command, now: Instant) -> Option<Input> {
        let clients = &mut self.clients;
        match command {
            Command::Request { connection, submission } => {
                clients.accept_request(&self.core, connection, submission, now)
            }
            Command::Answered { asked, outcome, took_us } => {
                clients.metrics.count(asked, outcome, took_us, 1);
                None
            }
            Command::Refused(code) => {
                clients.metrics.refused(code);
                None
            }
            Command::Closed(connection) => Some(Input::ConnectionClosed { connection }),
            Command::Produce { batch, answer } => {
                clients.count_records(&self.core, &batch, now);
                let counts = (count(&batch, Action::Put), count(&batch, Action::Delete));
                clients.last_batch += 1;
                let id = clients.last_batch;
                let waiting = WaitingBatch { answer, counts, keyspace: batch.keyspace, since: now };
                clients.batches.insert(id, waiting);
                Some(Input::Produce { id, batch })
            }
            Command::Subscribe { id: subscription, wanted, items } => {
                let before = clients.subscriptions.insert(subscription, items);
                assert!(before.is_none(), "ids are used once");
                Some(match wanted {
                    Wanted::Changes(request) => Input::Subscribe { subscription, request },
                    Wanted::Logs(request) => Input::SubscribeLogs { subscription, request },
                    Wanted::Fetch(request) => Input::FetchLogs { subscription, request },
                })
            }
            Command::Ready(subscription) => Some(Input::SubscriptionReady { subscription }),
            Command::Unsubscribe(subscription) => {
                let was_open = clients.subscriptions.remove(&subscription).is_some();
                was_open.then_some(Input::Unsubscribe { subscription })
            }
            Command::Query(query) => {
                answer_query(query, self);
                None
            }
        }
    }
}

/// Answers a listener's query. Errors in sending are ignored, because the listener may have stopped
/// waiting.
fn answer_query(query: Query, state: &State) {
    let core = &state.core;
    let requests = &state.clients.metrics;
    let peers = state.peers.len();
    match query {
        Query::Metrics(answer) => {
            let requests = requests.clone();
            let ring = core.ring_progress();
            let peer_messages = state.peer_messages_sent;
            _ = answer.send(Metrics { requests, peers, peer_messages, ring, ..Metrics::default() });
        }
        Query::GroupOffsets { answer } => {
            let offsets = core.group_offsets();
            _ = answer.send(offsets.map(|(group, it)| (group.to_owned(), it.clone())).collect());
        }
        Query::Coordinators { groups, answer } => {
            _ = answer.send(groups.iter().map(|group| core.coordinator(group)).collect());
        }
        Query::LogOffsets { logs, answer } => {
            _ = answer.send(state.storage.reader().log_offsets(&logs));
        }
        Query::ObsoleteBefore { keyspace, answer } => {
            _ = answer.send(state.storage.reader().obsolete_before(keyspace));
        }
        Query::Predecessors { log, events, bytes_max, answer } => {
            let reader = state.storage.reader().clone();
            tokio::task::spawn_blocking(move || {
                _ = answer.send(reader.predecessors(log, &events, bytes_max).ok());
            });
        }
        Query::ClockLast(answer) => _ = answer.send(core.clock_last()),
    }
}

impl Driver {
    /// Feeds the listeners' commands to the core, forever. All commands that are waiting form one
    /// batch.
    pub(crate) async fn run_commands(self) {
        let mut commands = Vec::new();
        let carry_out = |commands: &mut Vec<Command>| {
            let now = self.mono();
            {
                let mut state = self.state.borrow_mut();
                for command in commands.drain(..) {
                    let input = state.accept(command, now);
                    state.inputs.extend(input);
                }
            }
            self.feed_all([]);
        };
        loop {
            self.inbox.take(&mut commands, carry_out).await;
        }
    }

    pub(super) fn answer(&self, number: u64, mut response: Response) {
        let mut state = self.state.borrow_mut();
        // Publish the snapshot first, so that the client sees the effect of its request there.
        // Reads and writes of keys skip this: they are frequent, and never change the snapshot.
        if !matches!(response, Response::Value { .. } | Response::Written { .. }) {
            state.publish();
        }
        let now = self.mono();
        let WaitingRequest { asked, keyspace, since, .. } = *state.clients.waiting(number);
        if let Some(id) = keyspace {
            let took_us = now.0.saturating_sub(since.0);
            slow::note(asked, || slow::name_of(state.core.keyspaces(), id), &response, took_us);
        }
        if let Response::Facts(facts) = &mut response
            && asked == Asked::HEALTH
        {
            *facts = self.config.vitals.complete(std::mem::take(facts));
        }
        if let Some(next) = state.clients.successor(number, now) {
            state.inputs.push_back(next);
        }
        let reply = state.clients.end(number, &response, now);
        drop(state);
        reply(response);
    }

    pub(super) fn answer_producer(&self, id: u64, produced: Produced) {
        let state = &mut *self.state.borrow_mut();
        let clients = &mut state.clients;
        let Some(WaitingBatch { answer, counts, keyspace, since }) = clients.batches.remove(&id)
        else {
            return;
        };
        let now = self.mono();
        let took_us = now.0 - since.0;
        slow::note_batch(state.core.keyspaces(), keyspace, &produced, took_us);
        clients.metrics.produced(counts, produced.rejected.as_ref(), took_us);
        // If the data format is too old for batches, the records come again as plain writes, and
        // are counted then.
        if produced.rejected != Some(Rejected::OldFormat) {
            let took_us = produced.rejected.is_none().then_some(took_us);
            clients.load.answered(now, Kind::Write, counts.0 + counts.1, took_us);
        }
        // The producer may have left.
        let _ = answer.send(produced);
    }

    pub(super) fn send_item(&self, subscription: SubscriptionId, item: Item) {
        let mut state = self.state.borrow_mut();
        // The subscription looks up its keyspace's name in the snapshot to check the client's
        // rights, so the snapshot must be current.
        state.publish();
        let subscriptions = &mut state.clients.subscriptions;
        let Some(items) = subscriptions.get(&subscription) else { return };
        let is_last = item.is_last();
        assert!(
            !matches!(items.try_send(item), Err(mpsc::error::TrySendError::Full(_))),
            "one item of a subscription is in flight at a time"
        );
        if is_last {
            // The core has already forgotten the subscription.
            subscriptions.remove(&subscription);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use starling_wire::codec::List;

    use super::*;

    #[test]
    fn answers_find_their_requests_even_if_a_client_uses_an_id_twice() {
        let mut clients = Clients::new(Load::new(1, 0));
        let answered = Arc::new(Mutex::new(Vec::new()));
        let waiting = |id: u64| {
            let answered = Arc::clone(&answered);
            let reply = Box::new(move |_| answered.lock().unwrap().push(id));
            WaitingRequest {
                reply,
                asked: Asked::default(),
                kind: None,
                keyspace: None,
                ticket: Ticket::default(),
                since: Instant(0),
            }
        };
        let numbers = [7, 9, 7, 8].map(|id| clients.begin(waiting(id)));
        let response = Response::Keyspaces { keyspaces: List::default(), is_complete: true };
        for number in [numbers[3], numbers[0], numbers[2]] {
            clients.end(number, &response, Instant(1))(response.clone());
        }
        assert_eq!(*answered.lock().unwrap(), [8, 7, 7]);
        // Slots are reused, but not the slot of the request that is still waiting.
        let next = clients.begin(waiting(10));
        assert!(next < 4 && next != numbers[1]);
    }
}
