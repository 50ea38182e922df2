//! Prints the records of a topic as a member of a group, until Ctrl-C.

use std::env::args;
use std::error::Error;

use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::{ClientConfig, Message};
use tokio::signal::ctrl_c;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [servers, topic, group] =
        args().skip(1).collect::<Vec<_>>().try_into().expect("SERVERS TOPIC GROUP");
    let consumer: StreamConsumer = ClientConfig::new()
        .set("bootstrap.servers", servers)
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        // If this program dies, the others of its group take over after 6 seconds.
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "1000")
        .create()?;
    consumer.subscribe(&[&topic])?;
    loop {
        let record = tokio::select! {
            record = consumer.recv() => record,
            _ = ctrl_c() => return Ok(()),
        };
        match record {
            Ok(record) => {
                let [key, value] = [record.key(), record.payload()]
                    .map(|it| String::from_utf8_lossy(it.unwrap_or_default()));
                println!("{}\t{}\t{key}\t{value}", record.partition(), record.offset());
            }
            Err(error) => eprintln!("{error}"),
        }
    }
}
