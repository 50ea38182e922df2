//! Makes transfers and takes snapshots, while sessions expire and are erased, and a keyspace is dropped.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::try_join_all;
use rand::RngExt;
use serde_json::json;
use starling_client::{
    Client, ClientError, RefusalReason, RequestId, StepResult, TransactionError,
};

use super::super::Step;
use super::super::failure::{Outcome, ensure};
use super::super::wait::{POLL, insist};
use super::audit::field;
use super::{ACCOUNT_COUNT, ACCOUNTS, BALANCE_MIN, Bank, RECEIPTS};

const TELLERS: usize = 3;
/// The tellers make this many transfers in a step, unless the step ends first.
const TRANSFERS_MAX: u64 = 120;
/// A teller takes a snapshot after each transfer whose number is a multiple of this.
const SNAPSHOT_EVERY: u64 = 4;
/// About as long as a teller takes to come back, so expiries meet locks.
const SESSION_TTL: Duration = Duration::from_millis(60);
/// The client's part of the request ids.
const CLIENT: u64 = 0xba_4c;

/// What a teller is asked to do.
struct Transfer {
    serial: u64,
    from: usize,
    to: usize,
    amount: i64,
}

impl Bank {
    /// Makes transfers until `is_over` is set. Each transfer has an outcome when this returns.
    pub(in crate::life) async fn trade(
        &mut self,
        client: &Client,
        step: Step,
        is_over: &Cell<bool>,
    ) -> Outcome {
        let last = self.serial + TRANSFERS_MAX;
        let bank = RefCell::new(self);
        let draw = || {
            let mut bank = bank.borrow_mut();
            (bank.serial < last && !is_over.get()).then(|| bank.draw())
        };
        let tellers = try_join_all((0..TELLERS).map(async |teller| {
            while let Some(transfer) = draw() {
                let first_ms = transfer.make(client, teller).await?;
                bank.borrow_mut().done.extend(first_ms.map(|ms| (transfer.serial, ms)));
                if transfer.serial.is_multiple_of(SNAPSHOT_EVERY) {
                    check_snapshot(client).await?;
                }
            }
            Outcome::Ok(())
        }));
        let traded = tokio::try_join!(tellers, meddle(client, step));
        traded.map(drop).map_err(|problem| problem.at("the bank"))
    }

    fn draw(&mut self) -> Transfer {
        self.serial += 1;
        let from = self.random.random_range(0..ACCOUNT_COUNT);
        let to = (from + self.random.random_range(1..ACCOUNT_COUNT)) % ACCOUNT_COUNT;
        Transfer { serial: self.serial, from, to, amount: self.random.random_range(1..50) }
    }
}

impl Transfer {
    /// Returns the time of its first event, in milliseconds; `None` if the account has too little.
    async fn make(&self, client: &Client, teller: usize) -> Outcome<Option<u64>> {
        let Self { serial, from, to, amount } = *self;
        let (accounts, receipts) = (client.keyspace(ACCOUNTS), client.keyspace(RECEIPTS));
        let receipt =
            json!({ "serial": serial, "from": from, "to": to, "amount": amount }).to_string();
        let id = RequestId { client: CLIENT, sequence: serial };
        let mut is_retry = false;
        let what = format!("transfer {serial}");
        let outcome = insist(&what, async || {
            let transaction = client
                .transaction()
                .step(
                    accounts
                        .update(from.to_string())
                        .add("balance", -amount)
                        .min("balance", BALANCE_MIN),
                )
                .step(accounts.update(to.to_string()).add("balance", amount))
                .step(receipts.put(format!("receipt/{serial}"), receipt.clone()).if_absent())
                .step(receipts.put(format!("session/{teller}"), "{}").ttl(SESSION_TTL));
            let was_sent = std::mem::replace(&mut is_retry, true);
            match if was_sent { transaction.repeating(id) } else { transaction.named(id) }.await {
                Ok(transacted) => Ok(Ok(transacted)),
                Err(TransactionError::Refused(refused)) => Ok(Err(refused)),
                Err(error) => Err(ClientError::from(error).into()),
            }
        });
        match outcome.await? {
            Ok(transacted) => {
                let times = transacted.steps.iter().filter_map(|result| match result {
                    StepResult::Written { stamp, .. } => Some(stamp.time.physical_ms()),
                    _ => None,
                });
                Ok(Some(times.min().unwrap_or_default()))
            }
            Err(refused) => {
                let is_overdrawn =
                    refused.step == 0 && matches!(refused.reason, RefusalReason::Rejected(_));
                ensure(is_overdrawn, || format!("transfer {serial}: {refused}")).map(|()| None)
            }
        }
    }
}

async fn check_snapshot(client: &Client) -> Outcome {
    let accounts = client.keyspace(ACCOUNTS);
    let snapshot = insist("a snapshot", async || {
        let reads = (0..ACCOUNT_COUNT).map(|account| accounts.get(account.to_string()));
        Ok(client.transaction().steps(reads).await.map_err(ClientError::from)?)
    });
    let snapshot = snapshot.await?;
    let values = snapshot.steps.iter().filter_map(StepResult::payload);
    let balances: Vec<i64> = values.map(|value| field(value, "balance")).collect();
    let is_whole =
        balances.iter().sum::<i64>() == 0 && balances.iter().all(|it| BALANCE_MIN <= *it);
    ensure(is_whole, || format!("a snapshot has the balances {balances:?}"))
}

/// Does to the bank what this step does to other keyspaces.
async fn meddle(client: &Client, step: Step) -> Outcome {
    tokio::time::sleep(POLL).await;
    match step {
        Step::Write | Step::Kill | Step::Add => {
            let receipts = client.keyspace(RECEIPTS);
            insist("an erasure", async || Ok(receipts.erase_prefix("session/").await.map(drop)?))
                .await
        }
        Step::Drop | Step::Undrop => {
            client.drop_keyspace(RECEIPTS).await?;
            tokio::time::sleep(15 * POLL).await;
            insist("an undrop", async || Ok(client.undrop_keyspace(RECEIPTS).await?)).await
        }
        _ => Ok(()),
    }
}
