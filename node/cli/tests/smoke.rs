//! A few tests of real nodes, for plain `scripts/test`. They must pass on a machine under any load, so
//! they time nothing, and repeat each request until it succeeds.

#![expect(clippy::unwrap_used, reason = "what fails here fails the test")]

#[expect(dead_code, reason = "the tests in `nodes` use the rest")]
#[path = "harness/mod.rs"]
mod harness;

use starling_client::{Client, ClientConfig, ClientError, Credentials, Keyspace, Level, TlsFiles};

use harness::founders::{Founders, wait_until_complete};
use harness::{DEADLINE, Node, free_ports};

async fn succeed<T>(mut request: impl AsyncFnMut() -> Result<T, ClientError>) -> T {
    let mut last_error = None;
    let attempts = async {
        loop {
            match request().await {
                Ok(result) => return result,
                Err(error) => last_error = Some(error),
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let result = tokio::time::timeout(5 * DEADLINE, attempts).await;
    result.unwrap_or_else(|_| panic!("the request has kept failing: {last_error:?}"))
}

async fn value_of(keyspace: &Keyspace, key: &'static str) -> Option<Vec<u8>> {
    let version = succeed(async || keyspace.get(key).await).await;
    version.map(|version| version.payload.to_vec())
}

#[tokio::test]
async fn a_node_keeps_its_writes_when_it_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || {
        let node = Node::start(dir.path(), &["--listen", "127.0.0.1:0"]);
        let config = || ClientConfig::new([node.address.to_string()], node.credentials());
        let client = succeed(async || Client::connect(config()).await).await;
        (node, client.keyspace("default"))
    };
    let (node, keys) = start().await;
    succeed(async || keys.put("kept", "value").await).await;
    succeed(async || keys.put("deleted", "value").await).await;
    succeed(async || keys.delete("deleted").await).await;
    drop(node);

    let (_node, keys) = start().await;
    assert_eq!(value_of(&keys, "kept").await.unwrap(), b"value");
    assert_eq!(value_of(&keys, "deleted").await, None);
}

#[tokio::test]
async fn three_nodes_go_on_without_any_one_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let founders = Founders::prepare(dir.path(), &free_ports::<3>());
    let mut nodes = founders.start_all();
    let files = TlsFiles::of_client(&dir.path().join("tls-1"));
    let credentials = || Credentials::from_files(&files).unwrap();
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.to_string()).collect();
    let config = || ClientConfig::new(addresses.clone(), credentials());
    let client = succeed(async || Client::connect(config()).await).await;
    let keys = client.keyspace("default");
    // A node answers reads only once it knows that its disk lacks nothing.
    wait_until_complete(&client, 3).await;
    succeed(async || keys.put("first", "1").level(Level::All).await).await;

    drop(nodes.remove(0));
    succeed(async || keys.put("second", "2").await).await;
    nodes.push(founders.start(0, &[]));
    drop(nodes.remove(0));
    // Node 1 has missed the second write, and node 2 is gone now.
    assert_eq!(value_of(&keys, "first").await.unwrap(), b"1");
    assert_eq!(value_of(&keys, "second").await.unwrap(), b"2");
}
