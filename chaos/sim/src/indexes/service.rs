//! [`Service`]: runs the indexers and queries of one node, as its thread for indexes does.
//!
//! Invariants:
//!
//! - Tasks run only in an event of their node's process. So they end with a crash, and wait in a pause.
//! - Their messages to other nodes take time, and do not cross a partition of the network.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_channel::{mpsc, oneshot};
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use starling_core::types::{Input, SubscriptionId};
use starling_core::{Core, Instant, Snapshot};
use starling_index::{ClockReading, Error, Host};
use starling_wire::{IndexRequest, LogItem, LogRequest, Response};

use super::host::SimulatedHost;
use super::link::{Command, Link};
use super::queries::Asked;
use super::{Awaited, INDEXES, PEOPLE, TIMEOUT_MS};
use crate::event::Event;
use crate::node::guard;
use crate::world::World;

/// One life of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    node: usize,
    life: u64,
}

/// See the module documentation.
pub(super) struct Service {
    life: u64,
    link: Rc<Link>,
    tasks: FuturesUnordered<LocalBoxFuture<'static, ()>>,
}

/// A subscription that a task has at some node.
pub(super) struct Subscriber {
    task: Process,
    server: Process,
    items: mpsc::UnboundedSender<LogItem>,
}

/// Records whether a task has become ready while the tasks were being polled.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Service {
    /// Copies the node's state to the link, and wakes the tasks that wait for a change of it.
    fn refresh(&self, core: &Core, now: Instant) {
        let link = &self.link;
        link.now.set(now);
        link.epoch.set(core.cluster().epoch().number());
        let time_ms = core.time_reading().map_or(0, |(time_ms, at)| time_ms + now.since_ms(at));
        link.clock.set(ClockReading { last: core.clock_last(), time_ms });
        link.session.note_time(link.library_now(), link.library_now(), time_ms);
        if link.snapshot().is_current(core) {
            link.snapshot_watchers.borrow_mut().retain(|watcher| !watcher.is_canceled());
        } else {
            link.snapshot.replace(Arc::new(Snapshot::of(core)));
            link.snapshot_watchers.take().into_iter().for_each(|watcher| _ = watcher.send(()));
        }
    }

    /// Polls the tasks until all of them wait, and returns their commands for the world.
    fn run(&mut self) -> Vec<Command> {
        let flag = Arc::new(WakeFlag::default());
        let waker = Waker::from(Arc::clone(&flag));
        let mut commands = Vec::new();
        loop {
            let polled = self.tasks.poll_next_unpin(&mut Context::from_waker(&waker));
            let mut has_work =
                flag.0.swap(false, Ordering::Relaxed) || polled == Poll::Ready(Some(()));
            for command in self.link.commands.take() {
                if let Command::Spawn(task) = command {
                    self.tasks.push(task);
                    has_work = true;
                } else {
                    commands.push(command);
                }
            }
            if !has_work {
                return commands;
            }
        }
    }
}

impl World {
    fn process(&self, node: usize) -> Process {
        Process { node, life: self.nodes[node].life }
    }

    fn is_alive(&self, process: Process) -> bool {
        self.process(process.node) == process && self.nodes[process.node].running.is_some()
    }

    fn service(&self, node: usize) -> Option<&Service> {
        self.indexes.services.get(&node).filter(|service| service.life == self.nodes[node].life)
    }

    /// Starts the service of a node that has begun to serve, and tells a running one of changes in the
    /// core. It is called after each input.
    pub(crate) fn look_after_index_service(&mut self, node: usize) {
        let running = self.nodes[node].running.as_ref().filter(|_| self.indexes.is_running);
        let Some(core) = running.map(|running| &running.core) else { return };
        match self.service(node) {
            Some(service) if service.link.snapshot().is_current(core) => return,
            Some(_) => {}
            None if !core.is_serving() => return,
            None => {
                let snapshot = Snapshot::of(core);
                let link = Rc::new(Link::new(snapshot, INDEXES.0 + self.next_number()));
                let host = Rc::new(SimulatedHost(Rc::clone(&link)));
                host.spawn(Box::pin(starling_index::supervise(host.clone())));
                let life = self.nodes[node].life;
                self.indexes
                    .services
                    .insert(node, Service { life, link, tasks: FuturesUnordered::new() });
            }
        }
        self.run_index_tasks(node);
    }

    pub(crate) fn run_index_tasks(&mut self, node: usize) {
        let (Some(service), Some(running)) =
            (self.indexes.services.get_mut(&node), &self.nodes[node].running)
        else {
            return;
        };
        service.refresh(&running.core, Instant(self.now_us));
        match guard(|| service.run()) {
            Ok(commands) => {
                for command in commands {
                    self.run_command(node, command);
                }
            }
            Err(message) => self.panicked(node, message),
        }
    }

    /// Does something to the tasks of a process after a delay, and then runs them.
    fn tell_tasks(&mut self, process: Process, after_us: u64, tell: impl FnOnce() + 'static) {
        if self.is_alive(process) {
            self.at_life(after_us, process.node, Event::IndexTasks(Box::new(tell)));
        }
    }

    fn run_command(&mut self, node: usize, command: Command) {
        let process = self.process(node);
        match command {
            Command::Spawn(_) => unreachable!("the service starts its own tasks"),
            Command::WakeAt(until, wake) => {
                self.tell_tasks(process, until.0.saturating_sub(self.now_us), || _ = wake.send(()));
            }
            Command::ReadObsoleteBefore(keyspace, reply) => {
                let stamp = self.running(node).reader.obsolete_before(keyspace);
                self.tell_tasks(process, 0, move || _ = reply.send(stamp));
            }
            Command::Send { to, connection, header, request, reply } => {
                let (server, id) = (self.process(self.index_of(to)), self.next_number());
                let delay_us = self.delay_us(node, server.node);
                if !self.is_alive(server) {
                    return self.tell_tasks(process, delay_us, || drop(reply));
                }
                // A request that is blocked stays without an answer, so that it times out.
                self.indexes.awaited.insert(id, Awaited::Task(process, reply));
                if !self.network.is_blocked(node, server.node) {
                    let input = Input::Request { connection, id, header, request: *request };
                    self.at_life(delay_us, server.node, Event::Input(Box::new(input)));
                }
            }
            Command::Subscribe { to, request, items } => {
                let server = self.process(self.index_of(to));
                self.subscribe_task(Subscriber { task: process, server, items }, request);
            }
            Command::Answer(asked, result) => self.take_service_answer(asked, result),
        }
    }

    /// How long a message takes between a task and a core.
    fn delay_us(&mut self, from: usize, to: usize) -> u64 {
        self.network.way(0) + if from == to { 0 } else { self.network.distance_us }
    }

    /// Passes the answer of this node's core to the task that has asked.
    pub(super) fn answer_task(
        &mut self,
        node: usize,
        task: Process,
        reply: oneshot::Sender<Response>,
        response: Response,
    ) {
        if self.network.is_blocked(node, task.node) {
            let id = self.next_number();
            // Keep the sender, because dropping it would tell the task at once.
            self.indexes.awaited.insert(id, Awaited::Task(task, reply));
        } else {
            let delay_us = self.delay_us(node, task.node);
            self.tell_tasks(task, delay_us, || _ = reply.send(response));
        }
    }

    fn is_connected(&self, Subscriber { task, server, items }: &Subscriber) -> bool {
        self.is_alive(*task)
            && self.is_alive(*server)
            && !items.is_closed()
            && !self.network.is_broken(task.node, server.node)
    }

    fn subscribe_task(&mut self, subscriber: Subscriber, request: LogRequest) {
        let subscription = SubscriptionId(INDEXES.0 + self.next_number());
        if self.is_connected(&subscriber) {
            let delay_us = self.delay_us(subscriber.task.node, subscriber.server.node);
            let input = Box::new(Input::SubscribeLogs { subscription, request });
            self.at_life(delay_us, subscriber.server.node, Event::Input(input));
            self.indexes.subscribers.insert(subscription, subscriber);
        } else {
            self.tell_tasks(subscriber.task, super::TICK_US, || drop(subscriber));
        }
    }

    /// Passes an item of this node's core to the task that has subscribed, unless that has left.
    pub(crate) fn take_index_item(
        &mut self,
        node: usize,
        subscription: SubscriptionId,
        item: LogItem,
    ) {
        let Some(subscriber) = self.indexes.subscribers.get(&subscription) else {
            return self.at_life(
                0,
                node,
                Event::Input(Box::new(Input::Unsubscribe { subscription })),
            );
        };
        if !self.is_connected(subscriber) {
            return self.close_subscription(subscription);
        }
        let (task, items) = (subscriber.task, subscriber.items.clone());
        let delay_us = self.delay_us(node, task.node);
        self.tell_tasks(task, delay_us, move || _ = items.unbounded_send(item));
        let ready = Box::new(Input::SubscriptionReady { subscription });
        self.at_life(2 * delay_us, node, Event::Input(ready));
    }

    /// Ends the subscriptions whose task has left, or whose connection is lost.
    pub(super) fn close_dead_subscriptions(&mut self) {
        let dead = self.indexes.subscribers.iter().filter(|(_, it)| !self.is_connected(it));
        let dead: Vec<SubscriptionId> = dead.map(|(subscription, _)| *subscription).collect();
        for subscription in dead {
            self.close_subscription(subscription);
        }
    }

    fn close_subscription(&mut self, subscription: SubscriptionId) {
        let subscriber = self.indexes.subscribers.remove(&subscription).expect("it was just found");
        if self.is_alive(subscriber.server) {
            let input = Box::new(Input::Unsubscribe { subscription });
            self.at_life(0, subscriber.server.node, Event::Input(input));
        }
        self.tell_tasks(subscriber.task, 0, || drop(subscriber));
    }

    /// Sends a client's request to the service of a random node. It is lost if that node is down.
    pub(super) fn ask_service(&mut self, request: IndexRequest, asked: Asked) {
        let node = self.any_node();
        let Some(link) = self.service(node).map(|service| Rc::clone(&service.link)) else { return };
        let host: Rc<dyn Host> = Rc::new(SimulatedHost(Rc::clone(&link)));
        let task = {
            let host = Rc::clone(&host);
            async move {
                let deadline = host.now().plus_ms(TIMEOUT_MS.into());
                let answer = starling_index::answer(&host, PEOPLE, request, TIMEOUT_MS);
                let answer = starling_index::before(&*host, deadline, Box::pin(answer)).await;
                let timeout = || Err(Error::Failed("the request has timed out".to_owned()));
                link.command(Command::Answer(asked, answer.unwrap_or_else(timeout)));
            }
        };
        let way_us = self.network.way(0);
        self.tell_tasks(self.process(node), way_us, move || host.spawn(Box::pin(task)));
    }
}
