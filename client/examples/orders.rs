//! Moves an order to its next state with a conditional write: of several clients that try, one
//! succeeds.
//!
//! Run it while a node is up:
//! `cargo run -p starling-client --example orders -- 127.0.0.1:7400 starling-data/tls`

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::path::Path;

use starling_client::{Client, ClientConfig, ClientError, Credentials, Keyspace, TlsFiles};

/// Returns whether this call moved the order: of all that try at once, one does.
async fn advance(
    orders: &Keyspace,
    order: &'static str,
    (from, to): (&'static str, &'static str),
) -> Result<bool, ClientError> {
    loop {
        let Some(version) = orders.get(order).await? else { return Ok(false) };
        if version.payload != from {
            return Ok(false);
        }
        match orders.put(order, to).if_version(version.stamp).await {
            // It has changed in the meantime: look again.
            Err(ClientError::Conflict { .. }) => {}
            written => return written.map(|_| true),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let tls = arguments.next().unwrap_or_else(|| "starling-data/tls".to_owned());
    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;
    let orders = client.keyspace("default");

    match orders.put("order/7", "new").if_absent().await {
        Err(ClientError::Conflict { .. }) => println!("the order exists already"),
        created => _ = created?,
    }
    let pay = || advance(&orders, "order/7", ("new", "paid"));
    let (one, other) = tokio::join!(pay(), pay());
    println!("paid by the first: {}, by the second: {}", one?, other?);
    client.close().await;
    Ok(())
}
