//! Follows the changes of a keyspace, and prints where to continue.
//!
//! Run it while something writes:
//! `cargo run -p starling-client --example tail -- 127.0.0.1:7400 starling-data/tls`
//! To continue later, pass the checkpoint that it printed as a third argument.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::path::Path;

use starling_client::{
    ChangesEvent, Checkpoint, Client, ClientConfig, ClientError, Credentials, Start, StreamItem,
    TlsFiles,
};

/// The example ends after this many items.
const ITEMS_MAX: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let tls = arguments.next().unwrap_or_else(|| "starling-data/tls".to_owned());
    let checkpoint = arguments.next().and_then(|text| text.parse::<Checkpoint>().ok());

    let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new(&tls)))?;
    let client = Client::connect(ClientConfig::new([address], credentials)).await?;

    let changes = client.keyspace("default").changes();
    let mut changes = match checkpoint {
        Some(checkpoint) => changes.resume(checkpoint).await?,
        None => changes.from(Start::Earliest).await?,
    };
    for _ in 0..ITEMS_MAX {
        let Some(StreamItem::Event(event)) = changes.next_item().await? else { continue };
        match event {
            ChangesEvent::Change(change) => {
                let (partition, offset, version) =
                    (change.partition, change.offset, change.version);
                println!("{partition}/{offset}: {:?} {:?}", version.action, change.key);
            }
            ChangesEvent::Gap { partition, from, to } => {
                println!(
                    "offsets {from} to {to} of partition {partition} are past their retention"
                );
            }
            // Those that this subscription did not ask for.
            _ => {}
        }
    }
    println!("to continue: {}", changes.checkpoint());
    client.close().await;
    Ok(())
}
