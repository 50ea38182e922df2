//! Conditional writes of values that expire while the write is on its way (G21).

use starling_clock::Stamp;
use starling_core::peer::PeerMessage;
use starling_sim::{Pending, Script};
use starling_storage::{Attributes, TTL_HEADER, tombstone_stamp};
use starling_wire::codec::WireAttributes;
use starling_wire::{Condition, Layout, Level, Request, Response, Topic};

use crate::support::{settings, write, written};

const KEYSPACE: &str = "leases";
/// With a single partition, a write to a topic would not search for its key.
const PARTITIONS: u32 = 2;
const TTL: &str = "40ms";
/// A value has expired this long after its write was answered, in milliseconds.
const EXPIRED_MS: u64 = 50;

/// Three nodes with the keyspace. Also returns the proposer of the key's log, and another node.
fn cluster(topic: Option<Topic>) -> (Script, u64, u64) {
    let mut world = Script::new(31, 3);
    let mut settings = settings(KEYSPACE, 3);
    settings.partitions = PARTITIONS;
    let layout = Layout { separator: None, topic };
    let created = world.ask(1, Request::KeyspaceCreateWith { settings, layout });
    assert!(matches!(created, Response::KeyspaceCreated { .. }), "{created:?}");
    world.run_ms(3_000);
    let core = world.core(1);
    let keyspace = core.keyspaces().get(KEYSPACE).expect("it was created");
    let homes = core.homes(keyspace, keyspace.settings.partition_of(b"lease"));
    let proposer = homes[0].0;
    let other = homes[1].0;
    (world, proposer, other)
}

fn put_lease(world: &mut Script, node: u64) -> Stamp {
    let mut request = write(KEYSPACE, b"lease", Some(b"first"), Level::All);
    let Request::Write { attributes, .. } = &mut request else { unreachable!() };
    let mut headers = Vec::new();
    Attributes::put(None, [(TTL_HEADER, Some(TTL.as_bytes()))].into_iter(), &mut headers);
    *attributes = WireAttributes(headers.into());
    written(world.ask(node, request)).0
}

fn send_if(world: &mut Script, node: u64, wanted: Condition) -> Pending {
    let mut request = write(KEYSPACE, b"lease", Some(b"second"), Level::Quorum);
    let Request::Write { condition, .. } = &mut request else { unreachable!() };
    *condition = Some(wanted);
    world.send(node, world.header(5_000), request)
}

/// Holds up the writes that nodes forward to a proposer.
fn stall_forwarding(world: &mut Script) {
    world.stall(|_, _, message| {
        matches!(
            message,
            Some(
                PeerMessage::Judge { .. }
                    | PeerMessage::Append { .. }
                    | PeerMessage::Ordered { .. }
            )
        )
    });
}

fn answer_after_expiry(world: &mut Script, pending: Pending) -> Response {
    world.run_ms(EXPIRED_MS);
    assert_eq!(world.answer(pending), None, "the write is held up");
    world.deliver_stalled();
    world.wait(pending)
}

fn conflict_with_expiry(value: Stamp) -> Response {
    Response::Conflict { newest: Some(tombstone_stamp(value).into()) }
}

#[test]
fn a_value_of_a_topic_that_comes_and_expires_after_the_search_is_absent() {
    let (mut world, proposer, other) = cluster(Some(Topic::new(PARTITIONS)));
    stall_forwarding(&mut world);
    let pending = send_if(&mut world, other, Condition::Absent);
    world.run_ms(20);
    put_lease(&mut world, proposer);
    written(answer_after_expiry(&mut world, pending));
}

#[test]
fn a_value_of_a_topic_that_expires_after_the_search_is_not_renewed() {
    let (mut world, proposer, other) = cluster(Some(Topic::new(PARTITIONS)));
    stall_forwarding(&mut world);
    let lease = put_lease(&mut world, proposer);
    let pending = send_if(&mut world, other, Condition::Version(lease.into()));
    assert_eq!(answer_after_expiry(&mut world, pending), conflict_with_expiry(lease));
}

/// The answer to a write that waits behind an unfinished cut while the value expires. Also returns
/// the stamp of that value.
fn write_behind_cut(condition: impl Fn(Stamp) -> Condition) -> (Response, Stamp) {
    let (mut world, proposer, _) = cluster(None);
    world.stall(|_, _, message| matches!(message, Some(PeerMessage::LogsDone { .. })));
    let lease = put_lease(&mut world, proposer);
    let pending = send_if(&mut world, proposer, condition(lease));
    (answer_after_expiry(&mut world, pending), lease)
}

#[test]
fn a_value_that_expires_while_a_write_waits_for_its_cut_is_absent() {
    written(write_behind_cut(|_| Condition::Absent).0);
}

#[test]
fn a_value_that_expires_while_a_write_waits_for_its_cut_is_not_renewed() {
    let (answer, lease) = write_behind_cut(|lease| Condition::Version(lease.into()));
    assert_eq!(answer, conflict_with_expiry(lease));
}
