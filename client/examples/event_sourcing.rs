//! Bank accounts as streams of events: commands with expected versions, snapshots, a projection, and
//! a rebuild from the start. `docs/event-sourcing.md` explains it.
//!
//! Run it while a node is up:
//! `cargo run -p starling-client --example event_sourcing -- 127.0.0.1:7400 starling-data/tls`

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use starling_client::{
    Appended, Bytes, Change, ChangesEvent, Client, ClientConfig, ClientError, Credentials,
    Keyspace, KeyspaceDefinition, KeyspaceSettings, LogRetention, Stamp, Start, StreamItem,
    TlsFiles,
};
use tokio::sync::watch;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A snapshot is taken once this many events have to be read after the last one.
const SNAPSHOT_EVERY: usize = 10;
const FEE: i64 = 1;

/// The state of an account after the event `version`.
#[derive(Clone, Copy, Debug, Default)]
struct Account {
    version: Option<Stamp>,
    balance: i64,
}

/// What an event, such as `deposited 100`, adds to a balance.
fn amount_of(event: &[u8]) -> Result<i64> {
    match std::str::from_utf8(event)?.split_once(' ') {
        Some(("deposited", amount)) => Ok(amount.parse()?),
        Some(("withdrew" | "charged", amount)) => Ok(-amount.parse::<i64>()?),
        _ => Err("unknown event".into()),
    }
}

struct Bank {
    accounts: Keyspace,
    snapshots: Keyspace,
}

impl Bank {
    async fn open(client: &Client) -> Result<Self> {
        let named = |name: &str| KeyspaceSettings { name: name.into(), ..Default::default() };
        let accounts = KeyspaceSettings {
            conditional_only: true,
            log_retention: LogRetention::Forever,
            ..named("accounts")
        };
        let snapshots = KeyspaceSettings { history_versions_max: Some(1), ..named("snapshots") };
        client.define_keyspace(KeyspaceDefinition::new(accounts)).await?;
        client.define_keyspace(KeyspaceDefinition::new(snapshots)).await?;
        Ok(Self { accounts: client.keyspace("accounts"), snapshots: client.keyspace("snapshots") })
    }

    async fn load(&self, id: &'static str) -> Result<Account> {
        let mut account = Account::default();
        let mut history = self.accounts.history(id);
        if let Some(snapshot) = self.snapshots.get(id).await? {
            let text = std::str::from_utf8(&snapshot.payload)?;
            let (version, balance) = text.split_once(' ').ok_or("malformed snapshot")?;
            let version = version.parse()?;
            account = Account { version: Some(version), balance: balance.parse()? };
            history = history.after(version);
        }
        let events = history.collect().await?;
        for event in &events {
            account.balance += amount_of(&event.payload)?;
            account.version = Some(event.stamp);
        }
        if let Some(version) = account.version.filter(|_| SNAPSHOT_EVERY <= events.len()) {
            self.snapshots.put(id, format!("{version} {}", account.balance)).await?;
        }
        Ok(account)
    }

    async fn deposit(&self, id: &'static str, amount: i64) -> Result<Appended> {
        Ok(self.accounts.append(id).event(format!("deposited {amount}")).await?)
    }

    /// `None` if the money is not there.
    async fn withdraw(&self, id: &'static str, amount: i64) -> Result<Option<Appended>> {
        loop {
            let account = self.load(id).await?;
            if account.balance < amount + FEE {
                return Ok(None);
            }
            let events = [format!("withdrew {amount}"), format!("charged {FEE}")];
            match self.accounts.append(id).expect(account.version).events(events).await {
                // Another command came first: decide again.
                Err(ClientError::Conflict { .. }) => {}
                appended => return Ok(Some(appended?)),
            }
        }
    }
}

/// A projection: the balances of all accounts. It never shows a withdrawal without its fee.
#[derive(Clone, Debug, Default)]
struct Balances {
    shown: BTreeMap<Bytes, i64>,
    /// The sum of the events so far of each append that has not ended.
    open: BTreeMap<Bytes, i64>,
    /// The next offset of each partition: a group may deliver an event again.
    next: BTreeMap<u32, u64>,
}

impl Balances {
    fn apply(&mut self, change: Change, ends_append: bool) -> Result<()> {
        let next = self.next.entry(change.partition).or_default();
        if change.offset < *next {
            return Ok(());
        }
        *next = change.offset + 1;
        let sum = self.open.remove(&change.key).unwrap_or(0) + amount_of(&change.version.payload)?;
        let sums = if ends_append { &mut self.shown } else { &mut self.open };
        *sums.entry(change.key).or_default() += sum;
        Ok(())
    }
}

/// Keeps a projection up to date, as a member of a group.
async fn project(accounts: Keyspace, group: String, shown: watch::Sender<Balances>) -> Result<()> {
    let mut member = accounts.group(group).join().await?;
    let mut projection = Balances::default();
    loop {
        let ChangesEvent::Change(change) = member.next().await? else { continue };
        let ends_append = member.info().ends_append;
        projection.apply(change, ends_append)?;
        if ends_append {
            shown.send(projection.clone())?;
            member.commit().await?;
        }
    }
}

/// Builds a projection from all events there are.
async fn rebuild(accounts: &Keyspace) -> Result<Balances> {
    let mut changes = accounts.changes().from(Start::Earliest).await?;
    let mut projection = Balances::default();
    while let Some(StreamItem::Event(event)) = changes.next_item().await? {
        if let ChangesEvent::Change(change) = event {
            projection.apply(change, changes.info().ends_append)?;
        }
    }
    // It has caught up: what `changes` returns from here on is new.
    Ok(projection)
}

/// Returns the balance of the account that it uses.
pub(crate) async fn run(client: &Client) -> Result<i64> {
    let bank = Bank::open(client).await?;
    let first = bank.deposit("alice", 10).await?;
    for _ in 1..10 {
        bank.deposit("alice", 10).await?;
    }
    // This projection is in memory, so each run needs a group that starts at the beginning.
    let group = format!("balances-{}", first.version.time.packed());
    let (shown, balances) = watch::channel(Balances::default());
    let projector = tokio::spawn(project(bank.accounts.clone(), group.clone(), shown));

    // There is enough for only one of them.
    let amount = bank.load("alice").await?.balance / 2;
    let (one, other) = tokio::join!(bank.withdraw("alice", amount), bank.withdraw("alice", amount));
    let ((Some(appended), None) | (None, Some(appended))) = (one?, other?) else {
        return Err("not exactly one withdrawal has happened".into());
    };

    if !client.group(group).wait_for(&appended, Duration::from_secs(30)).await? {
        return Err("the projection is behind".into());
    }
    let projected = balances.borrow().shown.clone();
    projector.abort();

    let balance = bank.load("alice").await?.balance;
    assert_eq!(projected.get(&b"alice"[..]), Some(&balance));
    assert_eq!(rebuild(&bank.accounts).await?.shown, projected);
    Ok(balance)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let tls = arguments.next().unwrap_or_else(|| "starling-data/tls".to_owned());
    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;
    println!("alice has {}", run(&client).await?);
    client.close().await;
    Ok(())
}
