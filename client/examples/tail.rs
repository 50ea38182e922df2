//! Follows the changes of a keyspace, and prints where to continue.
//!
//! Run it while something writes:
//! `cargo run -p starling-client --example tail -- 127.0.0.1:7400 starling-data/tls`
//! To continue later, pass the cursor that it printed as a third argument.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::path::Path;

use starling_client::{
    ChangesEvent, Client, ClientConfig, ClientError, Credentials, LogCursor, Start, TlsFiles,
};

/// The example ends after this many events.
const EVENTS_MAX: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let tls = arguments.next().unwrap_or_else(|| "starling-data/tls".to_owned());
    let cursor = arguments.next().and_then(|text| text.parse::<LogCursor>().ok());

    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;

    let start = cursor.map_or(Start::Earliest, Start::Cursor);
    let mut changes = client.keyspace("default").changes().from(start).await?;
    for _ in 0..EVENTS_MAX {
        match changes.next().await? {
            Some(ChangesEvent::Change(change)) => {
                let (partition, offset, version) =
                    (change.partition, change.offset, change.version);
                println!("{partition}/{offset}: {:?} {:?}", version.action, change.key);
            }
            Some(ChangesEvent::Gap { partition, from, to }) => {
                println!(
                    "offsets {from} to {to} of partition {partition} are past their retention"
                );
            }
            // Those that this subscription did not ask for.
            Some(_) | None => {}
        }
    }
    println!("to continue: {}", changes.cursor());
    client.close().await;
    Ok(())
}
