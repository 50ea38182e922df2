//! The clients of the workload `transfers`: they scan accounts in a keyspace with partition keys, and
//! move amounts between those of one bank by appends of several keys.
//!
//! Invariant: a transfer is in the history before it is sent.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client::{Append, Appended, Client, ClientError, ErrorKind, Keyspace, Level};
use starling_clock::NodeId;
use starling_sim::accounts::{ACCOUNTS, draw_bank, draw_transfer};
use starling_sim::history::{Attempt, Ledger, Outcome, Posting, Seen, Statement, Transfer};
use starling_storage::RequestId;
use starling_wire::Expectation;
use tokio::task::JoinSet;

use super::load::Load;
use super::recorder::seen;
use super::workload::WorkloadKind;

const TELLERS: u64 = 3;
/// Pause before each scan.
const PACE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: usize = 4;

/// Starts the clients, if the run has this workload. They end with the load.
pub(super) fn start(load: &Rc<Load>, seed: u64, tasks: &mut JoinSet<()>) {
    for number in (0..TELLERS).filter(|_| load.recorder.history.borrow().ledger.is_some()) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        random.set_stream(20_000 + number);
        tasks.spawn_local(Teller { load: load.clone(), random }.run());
    }
}

struct Teller {
    load: Rc<Load>,
    random: ChaCha8Rng,
}

impl Teller {
    async fn run(mut self) {
        let mut client = None;
        while !self.load.is_over.get() {
            tokio::time::sleep(PACE).await;
            if client.is_none() {
                client = Client::connect(self.load.config.clone()).await.ok();
            }
            let Some(client) = &client else { continue };
            let accounts = client.keyspace(WorkloadKind::Transfers.name());
            let is_whole = self.random.random_ratio(1, 4);
            let prefix = if is_whole { Bytes::new() } else { draw_bank(&mut self.random) };
            let rows = self.scan(&accounts, prefix.clone()).await;
            if let Some(rows) = rows.filter(|_| !is_whole) {
                let postings = draw_transfer(&mut self.random, &prefix, &rows);
                self.transfer(&accounts, postings).await;
            }
        }
    }

    fn with_ledger<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        change(self.load.recorder.history.borrow_mut().ledger.as_mut().expect("the run has one"))
    }

    fn now_us(&self) -> u64 {
        self.load.recorder.clock.now_us()
    }

    /// Scans by partition, or in key order in either direction.
    async fn scan(&mut self, accounts: &Keyspace, prefix: Bytes) -> Option<Vec<(Bytes, Seen)>> {
        let (is_quorum, rows) =
            (self.random.random(), self.random.random_range(ACCOUNTS..3 * ACCOUNTS));
        let level = if is_quorum { Level::Quorum } else { Level::One };
        let scan = accounts.scan(prefix.clone()).level(level).page_size(rows).timeout(TIMEOUT);
        let (scan, order) = match self.random.random_range(0..3) {
            0 => (scan, "by partition"),
            1 => (scan.from(prefix.clone()), "ascending"),
            _ => (scan.descending(), "descending"),
        };
        let (asked, from_us) = (
            format!("a scan of {prefix:?} at {level}, {order}, {rows} rows a page"),
            self.now_us(),
        );
        let rows = scan.collect().await.ok()?;
        let rows: Vec<_> = rows.into_iter().map(|row| (row.key, seen(row.version))).collect();
        let statement =
            Statement { asked, during_us: from_us..self.now_us(), is_quorum, rows: rows.clone() };
        self.with_ledger(|ledger| ledger.statements.push(statement));
        Some(rows)
    }

    /// Sends a transfer, and repeats it while its outcome is unknown.
    async fn transfer(&self, accounts: &Keyspace, postings: Vec<Posting>) {
        let append = append(accounts, &postings).timeout(TIMEOUT);
        let request = RequestId { client: self.load.next_id(), sequence: 1 };
        let index = self.with_ledger(|ledger| {
            ledger.transfers.push(Transfer { request, postings, attempts: Vec::new() });
            ledger.transfers.len() - 1
        });
        for number in 0..ATTEMPTS_MAX {
            // The library picks the nodes.
            let attempt = Attempt::new(NodeId::default(), self.now_us());
            self.with_ledger(|ledger| ledger.transfers[index].attempts.push(attempt));
            let append = append.clone();
            let outcome = outcome(
                if number == 0 { append.named(request) } else { append.repeating(request) }.await,
            );
            let attempt = Attempt { to_us: Some(self.now_us()), outcome, ..attempt };
            self.with_ledger(|ledger| ledger.transfers[index].attempts[number] = attempt);
            if outcome != Outcome::Unknown {
                return;
            }
        }
    }
}

fn append(accounts: &Keyspace, postings: &[Posting]) -> Append {
    let mut append = accounts.append(postings[0].key.clone());
    for (at, Posting { key, expected, balance }) in postings.iter().enumerate() {
        let version = if let Expectation::Version(stamp) = expected { Some(stamp.0) } else { None };
        append = if at == 0 { append } else { append.key(key.clone()) }.expect(version);
        append = match balance {
            Some(balance) => append.event(balance.clone()),
            None => append.delete(),
        };
    }
    append
}

fn outcome(result: Result<Appended, ClientError>) -> Outcome {
    match result {
        Ok(it) => Outcome::Placed { stamp: it.stamps[0], offset: it.offsets.map(|it| it.start) },
        Err(ClientError::Conflict { newest }) => Outcome::Conflict(newest),
        Err(error) if error.kind() == ErrorKind::Unknown => Outcome::Unknown,
        Err(_) => Outcome::Refused,
    }
}
