//! Erased records are marked tombstones for Kafka's consumers.

use serde_json::json;
use starling_storage::batch::{NewRecord, Writer};

use super::Rig;
use super::records::records;
use super::settings::create;
use crate::erasing::{PUBLIC, SECRET, files_with};
use crate::harness::until;

#[tokio::test]
async fn a_compressed_batch_loses_the_values_of_one_key_and_keeps_its_offsets() {
    let (rig, mut broker) = Rig::start(&[]).await;
    let client = rig.client().await;
    for (topic, settings) in [("a", json!({})), ("b", json!({  "starling.key.index": "false" }))] {
        assert_eq!(create(&mut broker, topic, &settings).await["ErrorCode"], 0);
        let mut writer = Writer::new(0, 1000);
        for (offset, (key, text)) in (0..).zip([("ada", SECRET), ("bob", PUBLIC), ("ada", SECRET)])
        {
            let (key, value) = (Some(key.as_bytes()), Some(text.as_bytes()));
            writer.push(NewRecord { offset, time_ms: 1000, key, value, headers: &[("to", value)] });
        }
        assert_eq!(broker.produce(topic, 0, &writer.finish_lz4()).await, (0, 0));
        assert_eq!(records(broker.fetch(topic, 0, 0).await.unwrap()).len(), 3);
        assert_eq!(client.keyspace(topic).erase_prefix("ad").await.unwrap().keys, 1);
        assert!(!files_with(&rig.node.data_dir, SECRET).is_empty());
        for _ in ["before the purge", "after it"] {
            let all = records(broker.fetch(topic, 0, 0).await.unwrap());
            let brief: Vec<_> = all
                .iter()
                .map(|it| {
                    (
                        it.offset,
                        it.key.as_deref().unwrap(),
                        it.value.as_deref(),
                        it.headers[0].0.as_str(),
                    )
                })
                .collect();
            let erased = |offset| (offset, "ada", None, "starling.erased");
            assert_eq!(brief, [erased(0), (1, "bob", Some(PUBLIC), "to"), erased(2), erased(3)]);
            until(async || client.hurry_erasures().await.unwrap().is_done()).await;
        }
        assert!(files_with(&rig.node.data_dir, SECRET).is_empty());
    }
}
