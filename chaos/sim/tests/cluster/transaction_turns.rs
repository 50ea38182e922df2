//! G29: every transaction gets its turn, beside busy neighbours and with nodes 20 ms apart.

use starling_clock::HybridTime;
use starling_sim::{Pending, Script};
use starling_wire::{Header, KeyspaceSettings, Request, Response, StepOperation};

use crate::support::settings;
use crate::transactions::{add_one, settle, step};

const ACCOUNTS: u64 = 100;
/// The limit of a client's first attempt, in milliseconds. It doubles with each further one.
const LIMIT_MS: u64 = 1_400;

fn far_bank(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    world.lengthen_queues();
    for name in ["orders", "accounts"] {
        let settings =
            KeyspaceSettings { conditional_only: true, partitions: 16, ..settings(name, 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    let header = world.header(5_000);
    settle(&mut world, 1, header, &all_accounts(&add_one()));
    world.set_round_trip_ms(40);
    world.run_ms(2_000);
    world
}

fn all_accounts(operation: &StepOperation) -> Request {
    let steps = (0..ACCOUNTS).map(|it| step("accounts", &it.to_be_bytes(), operation.clone()));
    Request::Transaction { steps: steps.collect() }
}

fn transfer(number: u64) -> Request {
    let from = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    let accounts = [from, from + 1 + number % 90].map(|it| it % ACCOUNTS);
    let steps = accounts.iter().map(|it| step("accounts", &it.to_be_bytes(), add_one()));
    Request::Transaction { steps: steps.collect() }
}

/// An order of its own, and a key that all buyers want.
fn purchase(number: u64) -> Request {
    let steps =
        vec![step("orders", &number.to_be_bytes(), add_one()), step("accounts", b"hot", add_one())];
    Request::Transaction { steps: steps.into() }
}

/// A transaction that is repeated at the next node whenever an attempt has reached its limit.
struct Call {
    request: Request,
    header: Header,
    node: u64,
    pending: Pending,
    began_us: u64,
}

impl Call {
    fn begin(world: &mut Script, node: u64, request: Request) -> Self {
        let header = Header { until: limit(world, 0), ..world.header(60_000) };
        let pending = world.send(node, header, request.clone());
        Self { request, header, node, pending, began_us: world.now_us() }
    }

    /// How long the transaction has taken in milliseconds, once it has succeeded.
    fn poll(&mut self, world: &mut Script) -> Option<u64> {
        if let Response::Transacted { .. } = world.answer(self.pending)? {
            return Some((world.now_us() - self.began_us) / 1_000);
        }
        self.header.attempt += 1;
        self.header.until = limit(world, self.header.attempt);
        self.node = self.node % 3 + 1;
        self.pending = world.send(self.node, self.header, self.request.clone());
        None
    }
}

fn limit(world: &Script, attempt: u8) -> u64 {
    HybridTime::new(world.wall_ms() + (LIMIT_MS << attempt.min(5)), 0).packed()
}

/// Clients that each make one transaction after the other.
struct Crowd {
    draw: fn(u64) -> Request,
    calls: Vec<Call>,
    /// How long each of their transactions has taken, in milliseconds.
    took_ms: Vec<u64>,
}

impl Crowd {
    fn new(world: &mut Script, size: u64, draw: fn(u64) -> Request) -> Self {
        let calls = (0..size).map(|it| Call::begin(world, it % 3 + 1, draw(it))).collect();
        Self { draw, calls, took_ms: Vec::new() }
    }

    fn run_ms(&mut self, world: &mut Script, ms: u64) {
        let size = self.calls.len();
        for _ in 0..ms / 2 {
            world.run_ms(2);
            for call in &mut self.calls {
                let Some(took_ms) = call.poll(world) else { continue };
                let number = (size + self.took_ms.len()) as u64;
                self.took_ms.push(took_ms);
                *call = Call::begin(world, number % 3 + 1, (self.draw)(number));
            }
        }
    }

    /// How long a further transaction takes beside this crowd, in milliseconds.
    fn beside(&mut self, world: &mut Script, request: Request) -> u64 {
        let mut call = Call::begin(world, 1, request);
        for _ in 0..10_000 {
            self.run_ms(world, 2);
            if let Some(took_ms) = call.poll(world) {
                return took_ms;
            }
        }
        panic!("the transaction never gets its turn");
    }
}

#[test]
fn a_wide_transaction_beside_busy_clients_takes_at_most_ten_times_as_long_as_alone() {
    for (seed, operation) in (1..).zip([StepOperation::Read, StepOperation::Read, add_one()]) {
        let mut world = far_bank(seed);
        let wide = all_accounts(&operation);
        let alone_ms = Crowd::new(&mut world, 0, transfer).beside(&mut world, wide.clone());
        let mut crowd = Crowd::new(&mut world, 4, transfer);
        for _ in 0..3 {
            crowd.run_ms(&mut world, 1_000);
            let beside_ms = crowd.beside(&mut world, wide.clone());
            println!("{alone_ms} ms alone, and {beside_ms} ms beside four clients");
            assert!(
                beside_ms <= 10 * alone_ms,
                "seed {seed}: {beside_ms} ms, and {alone_ms} alone"
            );
        }
    }
}

#[test]
fn buyers_of_one_key_are_served_in_order_and_as_fast_as_one_buyer() {
    let took_ms = |buyers| {
        let mut world = far_bank(buyers);
        let mut crowd = Crowd::new(&mut world, buyers, purchase);
        crowd.run_ms(&mut world, 20_000);
        crowd.took_ms
    };
    let one = took_ms(1);
    let many = took_ms(32);
    let slowest_ms = many.iter().max().copied().unwrap_or_default();
    println!("one buyer makes {} purchases, and 32 make {}", one.len(), many.len());
    assert!(8 * one.len() <= 10 * many.len(), "{} and {} purchases", one.len(), many.len());
    let round_ms = 32 * 20_000 / many.len() as u64;
    assert!(slowest_ms <= round_ms * 5 / 4, "{slowest_ms} ms, while a round takes {round_ms} ms");
}
