//! Keeps a copy of a keyspace in SQLite. The place in the logs is stored in the transaction that
//! applies the changes, so each counts exactly once, even if this program is killed at any moment.
//!
//! `cargo run -p starling-client --example read_model -- 127.0.0.1:7400 starling-data/tls copy.db`

use std::path::Path;

use rusqlite::{Connection, OptionalExtension, params};
use starling_client::{
    Action, ChangesEvent, Checkpoint, Client, ClientConfig, Credentials, Keyspace, Start,
    StreamItem, TlsFiles,
};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Most changes in a transaction.
const BATCH_MAX: usize = 1000;

/// A copy of a keyspace.
pub(crate) struct ReadModel {
    database: Connection,
}

impl ReadModel {
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let database = Connection::open(path)?;
        database.execute_batch(
            "CREATE TABLE IF NOT EXISTS copy (key BLOB PRIMARY KEY, value BLOB NOT NULL);
             CREATE TABLE IF NOT EXISTS place (cursor TEXT NOT NULL, writes INTEGER NOT NULL);",
        )?;
        Ok(Self { database })
    }

    /// Follows the keyspace from where the last transaction ended.
    pub(crate) async fn follow(&mut self, keyspace: &Keyspace) -> Result<(), Failure> {
        let sql = "SELECT cursor FROM place";
        let stored = self.database.query_row(sql, [], |row| row.get::<_, String>(0)).optional()?;
        let changes = match stored {
            Some(checkpoint) => keyspace.changes().resume(checkpoint.parse()?),
            None => keyspace.changes().from(Start::Earliest),
        };
        let mut changes = changes.with_hidden().await?;
        while let Some(item) = changes.next_item().await? {
            let StreamItem::Event(first) = item else { continue };
            let mut batch = vec![first];
            while batch.len() < BATCH_MAX
                && let Some(more) = changes.ready()
            {
                batch.push(more);
            }
            self.apply(batch, &changes.checkpoint())?;
        }
        Ok(())
    }

    fn apply(&mut self, batch: Vec<ChangesEvent>, cursor: &Checkpoint) -> Result<(), Failure> {
        let transaction = self.database.transaction()?;
        let mut writes = 0;
        for event in batch {
            let change = match event {
                ChangesEvent::Change(change) => change,
                ChangesEvent::Gap { .. } => return Err("events are missing: start anew".into()),
                _ => continue,
            };
            // A write that was repeated may have several events. It counts once.
            writes += i64::from(!change.again);
            if change.hidden {
                // The copy has a newer value.
                continue;
            }
            let (key, value) = (&change.key[..], &change.version.payload[..]);
            match change.version.action {
                Action::Put => transaction
                    .execute("INSERT OR REPLACE INTO copy VALUES (?1, ?2)", params![key, value])?,
                Action::Delete => transaction.execute("DELETE FROM copy WHERE key = ?1", [key])?,
            };
        }
        let sql = "SELECT writes FROM place";
        let before = transaction.query_row(sql, [], |row| row.get::<_, i64>(0)).optional()?;
        transaction.execute("DELETE FROM place", [])?;
        let place = params![cursor.to_string(), before.unwrap_or(0) + writes];
        transaction.execute("INSERT INTO place VALUES (?1, ?2)", place)?;
        Ok(transaction.commit()?)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let mut next = |default: &str| arguments.next().unwrap_or_else(|| default.to_owned());
    let (address, tls, path) = (next("127.0.0.1:7400"), next("starling-data/tls"), next("copy.db"));
    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;
    ReadModel::open(Path::new(&path))?.follow(&client.keyspace("default")).await
}
