//! The example that copies a keyspace into SQLite: killed between its transactions again and again,
//! while nodes are killed too, it ends with what the database says, and has counted each write
//! once.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::collections::BTreeMap;
use std::time::Duration;

use starling_chaos::processes::ProcessCluster;
use starling_client::Client;

#[expect(dead_code, reason = "its `main` is for those who run it as a program")]
#[path = "../../../client/examples/read_model.rs"]
mod example;

use example::ReadModel;

const WRITES: usize = 1_000;
const KEYS: usize = 200;

type Copy = BTreeMap<Vec<u8>, Vec<u8>>;

/// What the copy has, and how many writes it has counted.
fn copied(path: &std::path::Path) -> (Copy, i64) {
    let database = rusqlite::Connection::open(path).unwrap();
    let mut rows = database.prepare("SELECT key, value FROM copy").unwrap();
    let rows = rows.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
    let writes = database.query_row("SELECT writes FROM place", [], |row| row.get(0));
    (rows.collect::<Result<_, _>>().unwrap(), writes.unwrap_or(0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_counts_each_write_once_whatever_is_killed() {
    let mut cluster = ProcessCluster::prepare(3, "").unwrap();
    cluster.start_all().unwrap();
    let mut config = cluster.client_config().unwrap();
    config.request_timeout = Duration::from_mins(1);
    let client = Client::connect(config).await.unwrap();
    let keyspace = client.keyspace("default");
    let path = cluster.path().join("copy.db");

    let writes = {
        let keyspace = keyspace.clone();
        tokio::spawn(async move {
            for number in 0..WRITES {
                let key = format!("key {}", number * 7 % KEYS);
                let write = if number % 5 == 4 {
                    keyspace.delete(key)
                } else {
                    keyspace.put(key, number.to_string())
                };
                write.await.unwrap();
            }
        })
    };
    let mut rounds = 0;
    loop {
        let is_written = writes.is_finished();
        let (mut model, keyspace) = (ReadModel::open(&path).unwrap(), keyspace.clone());
        let consumer = tokio::spawn(async move { model.follow(&keyspace).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        // Between two transactions: those have no place to wait.
        consumer.abort();
        let ended = consumer.await;
        assert!(ended.is_err_and(|error| error.is_cancelled()), "it follows until it is killed");
        match rounds {
            2 => cluster.kill(1).unwrap(),
            4 => cluster.start(1).unwrap(),
            _ => {}
        }
        rounds += 1;
        let (_, counted) = copied(&path);
        if is_written && usize::try_from(counted).unwrap() == WRITES && 4 < rounds {
            break;
        }
        assert!(rounds < 400, "{counted} of {WRITES} writes have arrived");
    }
    writes.await.unwrap();
    let rows = keyspace.scan("").collect().await.unwrap();
    let expected: Copy =
        rows.into_iter().map(|row| (row.key.to_vec(), row.version.payload.to_vec())).collect();
    assert_eq!(copied(&path).0, expected);
    client.close().await;
}
