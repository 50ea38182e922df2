//! Prints a topic from an offset (`offset 100`) or a time in milliseconds (`time 1767225600000`) to
//! its end.

use std::env::args;
use std::error::Error;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Headers;
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let [servers, topic, kind, start] =
        args().skip(1).collect::<Vec<_>>().try_into().expect("SERVERS TOPIC KIND START");
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", servers)
        .set("group.id", "unused")
        .set("enable.partition.eof", "true")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    for partition in consumer.fetch_metadata(Some(&topic), TIMEOUT)?.topics()[0].partitions() {
        partitions.add_partition_offset(&topic, partition.id(), Offset::Offset(start.parse()?))?;
    }
    if kind == "time" {
        partitions = consumer.offsets_for_times(partitions, TIMEOUT)?;
    }
    consumer.assign(&partitions)?;
    let mut unread = partitions.count();
    while 0 < unread {
        let record = match consumer.poll(None) {
            Some(Err(KafkaError::PartitionEOF(_))) => {
                unread -= 1;
                continue;
            }
            Some(record) => record?,
            None => continue,
        };
        let [key, value] = [record.key(), record.payload()]
            .map(|it| String::from_utf8_lossy(it.unwrap_or_default()));
        let headers = record.headers().into_iter().flat_map(|headers| headers.iter());
        let source = headers.filter(|header| header.key == "source").find_map(|it| it.value);
        let source = String::from_utf8_lossy(source.unwrap_or_default());
        println!("{}\t{}\t{key}\t{value}\t{source}", record.partition(), record.offset());
    }
    Ok(())
}
