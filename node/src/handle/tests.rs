//! What reaches the driver from a handle, and what does not. The tests take the driver's place.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use starling_clock::{ClockConfig, DiskId};
use starling_core::format::{NEWEST, NodeFormats};
use starling_core::producers::Batch;
use starling_core::{Core, CoreConfig, DEFAULT_KEYSPACE, Input};
use starling_gossip::GossipConfig;
use starling_ring::{Epoch, Partitions};
use starling_wire::codec::{Blob, List, WireAttributes};
use starling_wire::{Action, ErrorCode, LogItem, LogRequest};

use super::inbox::QUEUED_BYTES_MAX;
use super::*;
use crate::access::{Right, User};
use crate::config::AccessConfig;

/// Node 1 of two. `ann` may read.
struct Rig {
    core: Core,
    publisher: Publisher,
    handle: Handle,
}

impl Rig {
    fn new() -> Self {
        let nodes = [NodeId(1), NodeId(2)];
        let members =
            nodes.map(|node| starling_ring::Member { node, zone: String::new(), weight: 1 });
        let config = CoreConfig {
            cluster: "test".to_owned(),
            node: nodes[0],
            disk: DiskId(7),
            changes_end: 0,
            erasures: starling_storage::ErasureReport::default(),
            has_lost_data: false,
            software: String::new(),
            commit: String::new(),
            formats: NodeFormats::at(NEWEST),
            epoch: Epoch::new(1, Partitions::new(16).unwrap(), members.to_vec()).unwrap(),
            addresses: nodes.map(|node| (node, format!("127.0.0.1:{node}"))).into(),
            joined: None,
            kafka: String::new(),
            gossip: GossipConfig::scaled(1_000_000),
            clock: ClockConfig::default(),
            limits: starling_core::limits::Limits::default(),
        };
        let clock = Clock::start();
        let core = Core::new(config, &[], 1, clock.now()).unwrap();
        let publisher = Publisher::new(&core);
        let access =
            Access::new(AccessConfig { enabled: true, ..AccessConfig::default() }, false, 7);
        let grants = [(DEFAULT_KEYSPACE.to_owned(), [Right::Read].into())].into();
        access.learn_all([("ann".to_owned(), User { grants, ..User::default() })].into());
        let memory = MemoryPlan::on_machine(&crate::config::Config::default(), None);
        let limits =
            Limits { payload_size_max: 1, changes_age_ms_max: 1, connections_max: [1, 2], memory };
        let (inbox, snapshots) = (Arc::default(), publisher.subscribe());
        let (indexes, _) = mpsc::channel(1);
        let handle = Handle::new(Parts {
            inbox,
            indexes,
            snapshots,
            time: publisher.time(),
            access,
            limits,
            http_url: None,
            clock,
            seed: 7,
        });
        Self { core, publisher, handle }
    }

    /// The commands that wait.
    fn take(&self) -> Vec<Command> {
        let mut taken = Vec::new();
        self.handle.inbox().take(&mut Vec::new(), |commands| taken.append(commands)).now_or_never();
        taken
    }

    fn logs(&self) -> Wanted {
        Wanted::Logs(LogRequest {
            keyspace: self.core.keyspaces().get(DEFAULT_KEYSPACE).unwrap().id.0,
            partitions: List::default(),
            prefix: Blob::default(),
            action: None,
            hidden: false,
            watermarks: false,
            follow: true,
        })
    }
}

fn user(name: &str) -> Principal {
    Principal::Named(name.to_owned())
}

fn get() -> Request {
    Request::Get { keyspace: DEFAULT_KEYSPACE.into(), key: vec![1].into(), at: None, level: None }
}

fn put(size: usize) -> Request {
    Request::Write {
        keyspace: DEFAULT_KEYSPACE.into(),
        key: vec![1].into(),
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: vec![0; size].into(),
        level: None,
        durability: None,
        condition: None,
    }
}

fn is_forbidden(item: Option<Item>) -> bool {
    let Some(Item::Log(item)) = item else { return false };
    matches!(&*item, LogItem::Error(error) if error.code == ErrorCode::Forbidden)
}

#[tokio::test]
async fn only_what_a_client_may_do_reaches_the_driver_from_any_thread() {
    let rig = Rig::new();
    let handle = rig.handle.clone();
    let ask = move || [put(1), get()].map(|it| handle.request(&user("ann"), header(1), it));
    let [written, read] = std::thread::spawn(ask).join().unwrap();
    assert!(matches!(written.await, Ok(Response::Error(it)) if it.code == ErrorCode::Forbidden));
    let Ok([Command::Refused(ErrorCode::Forbidden), Command::Request { submission, .. }]) =
        <[Command; 2]>::try_from(rig.take())
    else {
        panic!("the put is only counted, and the get is passed on");
    };
    assert_eq!(submission.request, get());
    (submission.reply)(Response::Value { version: None });
    assert_eq!(read.await, Ok(Response::Value { version: None }));

    let session = rig.handle.session(user("ann"));
    let keyspace = rig.core.keyspaces().get(DEFAULT_KEYSPACE).unwrap().id;
    let batch =
        Batch { keyspace, partition: None, source: None, records: Vec::new(), timeout_ms: 1 };
    assert_eq!(session.produce(batch).await.unwrap_err().code, ErrorCode::Forbidden);
    assert!(is_forbidden(rig.handle.subscribe(&user("bob"), rig.logs()).next().await));
    assert!(rig.take().is_empty());
}

#[tokio::test]
async fn a_subscription_ends_when_its_right_is_taken() {
    let rig = Rig::new();
    let mut subscription = rig.handle.subscribe(&user("ann"), rig.logs());
    let Some(Command::Subscribe { id, items, .. }) = rig.take().pop() else { panic!("it begins") };
    assert!(items.try_send(Item::Log(LogItem::Batches(List::default()).into())).is_ok());
    assert!(!subscription.next().await.unwrap().is_last());
    assert!(rig.take().is_empty(), "the item is still in use");
    assert!(subscription.next().now_or_never().is_none());
    assert!(matches!(rig.take()[..], [Command::Ready(it)] if it == id));

    rig.handle.access().learn_all(BTreeMap::new());
    assert!(is_forbidden(subscription.next().await));
    assert!(subscription.next().await.is_none());
    drop(subscription);
    assert!(matches!(rig.take()[..], [Command::Unsubscribe(it)] if it == id));
}

#[test]
fn listeners_wait_until_the_core_has_seen_their_requests_and_storage_keeps_up() {
    let rig = Rig::new();
    let (handle, inbox) = (&rig.handle, rig.handle.inbox());
    let _answer = handle.request(&Principal::Node, header(1), put(QUEUED_BYTES_MAX));
    let mut room = Box::pin(handle.room());
    assert_eq!(room.as_mut().now_or_never(), None);
    inbox.set_storage_room(false);
    assert_eq!(rig.take().len(), 1);
    assert_eq!(room.as_mut().now_or_never(), None);
    inbox.set_storage_room(true);
    assert_eq!(room.now_or_never(), Some(()));

    inbox.set_write_room(false);
    let mut room = Box::pin(handle.room_for_writes());
    assert!(handle.has_room() && room.as_mut().now_or_never().is_none());
    inbox.set_write_room(true);
    assert_eq!(room.now_or_never(), Some(()));
}

#[tokio::test]
async fn nobody_waits_for_a_node_that_has_stopped() {
    let handle = Rig::new().handle;
    let before = handle.request(&Principal::Node, header(1), get());
    handle.inbox().close();
    assert!(before.await.is_err());
    assert!(handle.request(&Principal::Node, header(1), get()).await.is_err());
    assert!(handle.clock_last().await.is_none());
}

#[test]
fn a_snapshot_is_published_when_something_in_it_changes() {
    let Rig { mut core, mut publisher, handle } = Rig::new();
    let (first, peer) = (handle.snapshot(), NodeId(2));
    let keyspace = core.keyspaces().get(DEFAULT_KEYSPACE).unwrap();
    assert!((0..16).all(|it| first.homes(keyspace, it) == core.homes(keyspace, it)));
    assert!(!first.member(peer).unwrap().state.health.is_reachable);
    publisher.update(&core, true);
    assert!(Arc::ptr_eq(&first, &handle.snapshot()));

    let connected = Input::PeerConnected { peer, address: None, formats: core.formats() };
    core.handle(Clock::start().now(), connected);
    publisher.update(&core, true);
    assert!(handle.snapshot().member(peer).unwrap().state.health.is_reachable);
}

#[test]
fn connections_of_one_protocol_do_not_lock_out_the_other() {
    let handle = Rig::new().handle;
    let admitted = handle.admit_connection(Protocol::Starling).unwrap();
    assert!(handle.admit_connection(Protocol::Starling).is_none());
    assert!(handle.admit_connection(Protocol::Kafka).is_some());
    assert_eq!(handle.0.connections.counts(), [1, 0]);
    drop(admitted);
    assert!(handle.admit_connection(Protocol::Starling).is_some());
}
