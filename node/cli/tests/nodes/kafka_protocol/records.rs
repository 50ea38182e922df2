//! Producing and fetching batches over a [`Broker`].

use bytes::{Buf, Bytes};
use serde_json::{Value, json};
use starling_storage::batch::{Batch, NewRecord, SIZE_LIMIT, Writer};

use super::broker::{Broker, number};

/// A record as a consumer gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fetched {
    pub(super) offset: u64,
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
    pub(super) headers: Vec<(String, String)>,
}

/// A batch of keys and values. `sequence` is that of an idempotent producer.
pub(super) fn batch(sequence: Option<i32>, records: &[(Option<&str>, &str)]) -> Bytes {
    let mut writer = Writer::new(0, 1000);
    if let Some(sequence) = sequence {
        writer = writer.numbered(7, 0, sequence);
    }
    for (offset, (key, value)) in (0..).zip(records) {
        let (key, value) = (key.map(str::as_bytes), Some(value.as_bytes()));
        writer.push(NewRecord { offset, time_ms: 1000, key, value, headers: &[] });
    }
    writer.finish()
}

/// The records of batches.
pub(super) fn records(mut bytes: Bytes) -> Vec<Fetched> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (first, size) = ((&bytes[..]).get_u64(), (&bytes[8..]).get_u32() as usize);
        let batch = Batch::open(&bytes.split_to(12 + size), SIZE_LIMIT).unwrap();
        all.extend(batch.records().map(Result::unwrap).map(|record| Fetched {
            offset: first + record.place.cast_unsigned(),
            key: record.key.map(text),
            value: record.value.map(text),
            headers: record.headers().map(|it| (it.0.to_owned(), text(it.1.unwrap()))).collect(),
        }));
    }
    all
}

impl Broker {
    pub(super) async fn send_batch(&mut self, topic: &str, partition: u32, batch: &[u8]) {
        let data =
            json!([{ "Name": topic, "PartitionData": [{ "Index": partition, "Records": batch }] }]);
        self.send("Produce", 3, &json!({ "Acks": -1, "TimeoutMs": 30_000, "TopicData": data }))
            .await;
    }

    /// The code and the offset of the next batch that is answered.
    pub(super) async fn produced(&mut self) -> (i64, i64) {
        let answer = self.answer("Produce", 3).await;
        let answer = &answer["Responses"][0]["PartitionResponses"][0];
        (number(&answer["ErrorCode"]), number(&answer["BaseOffset"]))
    }

    pub(super) async fn produce(
        &mut self,
        topic: &str,
        partition: u32,
        batch: &[u8],
    ) -> (i64, i64) {
        self.send_batch(topic, partition, batch).await;
        self.produced().await
    }

    /// The batches from an offset on, or the code.
    pub(super) async fn fetch(
        &mut self,
        topic: &str,
        partition: u32,
        offset: u64,
    ) -> Result<Bytes, i16> {
        let part =
            json!({ "Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": 4 << 20 });
        self.send("Fetch", 4, &json!({ "Topics": [{ "Topic": topic, "Partitions": [part] }] }))
            .await;
        let mut answer = Bytes::from(self.take_frame().await.unwrap());
        answer.advance(22 + topic.len());
        match answer.get_i16() {
            0 => Ok(answer.slice(24..)),
            code => Err(code),
        }
    }

    /// The code, and where the log begins afterwards.
    pub(super) async fn delete_records(
        &mut self,
        topic: &str,
        partition: u32,
        before: i64,
    ) -> Value {
        let topics = json!([{ "Name": topic, "Partitions": [{ "PartitionIndex": partition, "Offset": before }] }]);
        let answer = self.ask("DeleteRecords", 2, json!({ "Topics": topics })).await;
        let answer = &answer["Topics"][0]["Partitions"][0];
        json!([answer["ErrorCode"], answer["LowWatermark"]])
    }
}
