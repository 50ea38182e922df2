//! A bank whose tellers make transfers while the steps are taken (G29).
//!
//! A transfer is one transaction: it updates two accounts, stores a receipt in another keyspace, and
//! renews its teller's session, which soon expires. So the receipts say what every balance must be.
//!
//! | file | contents |
//! |---|---|
//! | `tellers.rs` | transfers and snapshots, and the erasures and drops that get in their way |
//! | `audit.rs` | what is read after a step, and after a restore to the moment of a transfer |

mod audit;
mod tellers;

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use starling_client::{Client, KeyspaceSettings, Queue};

use super::failure::Outcome;
use super::retention::Retention;
use super::wait::insist;

const ACCOUNTS: &str = "bank-accounts";
pub(super) const RECEIPTS: &str = "bank-receipts";
const INDEX: &str = "by-balance";
/// So few accounts that transfers often wait for each other.
const ACCOUNT_COUNT: usize = 6;
/// The least balance. All accounts begin at 0, so their total is 0.
const BALANCE_MIN: i64 = -100;
/// What a transfer leaves at a replica, with its locks and its status.
const TRANSFER_BYTES: usize = 3 << 10;

/// What the tellers were told.
pub(super) struct Bank {
    random: ChaCha8Rng,
    /// The number of the last transfer.
    serial: u64,
    /// By number, the transfers that have happened, with the time of their first event in milliseconds.
    done: BTreeMap<u64, u64>,
    /// The number of the last transfer that is too old for a backup to restore its time.
    last_unrestorable: u64,
    /// The transfers whose receipts were handed out as jobs.
    jobs: BTreeSet<u64>,
    /// Whether a growth or a failover has left offsets without events in the bank's logs.
    pub(super) has_holes: bool,
}

impl Bank {
    /// Creates the keyspaces, with an index and a queue.
    pub(super) async fn open(client: &Client, seed: u64) -> Outcome<Self> {
        insist("the bank's keyspaces", async || {
            for (name, history_versions_max) in [(ACCOUNTS, Some(2)), (RECEIPTS, None)] {
                let (log_retention, log_bytes) = Retention::Forever.settings();
                let settings = KeyspaceSettings {
                    name: name.into(),
                    partitions: 2,
                    conditional_only: true,
                    history_versions_max,
                    log_retention,
                    log_bytes,
                    ..KeyspaceSettings::default()
                };
                client.create_keyspace(settings).await?;
            }
            client.keyspace(ACCOUNTS).index(INDEX).create("balance").await?;
            Ok(queue(client).create(&[]).await.map(drop)?)
        })
        .await?;
        Ok(Self::new(seed))
    }

    fn new(seed: u64) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed);
        Self {
            random,
            serial: 0,
            done: BTreeMap::new(),
            last_unrestorable: 0,
            jobs: BTreeSet::new(),
            has_holes: false,
        }
    }

    /// Records that the backups from now on cannot restore the moments of the transfers so far.
    pub(super) fn mark_past_unrestorable(&mut self) {
        self.last_unrestorable = self.serial;
    }

    /// What one replica may keep for the bank.
    pub(super) fn kept_bytes(&self) -> usize {
        usize::try_from(self.serial).unwrap_or_default() * TRANSFER_BYTES
    }
}

fn queue(client: &Client) -> Queue {
    client.keyspace(RECEIPTS).queue("letters")
}
