//! The keyspace [`Kind::Stock`]. Each update of a key adds one to its count, so a lost or doubled one shows in all later
//! values. An index finds the keys by their counts.

use bytes::Bytes;
use serde_json::{Value, json};
use starling_client::{ClientError, Keyspace};

use super::Kind;
use super::cluster::Access;
use super::failure::{Outcome, ensure};
use super::model::{Record, Space};
use super::wait::insist;
use crate::processes::PATIENCE;

const INDEX: &str = "by-count";
const PAGE_ROWS: u32 = 17;

pub(super) fn number(value: &[u8], field: &str) -> Option<usize> {
    serde_json::from_slice::<Value>(value).ok()?.get(field)?.as_u64()?.try_into().ok()
}

/// Sends the update that must lead to the value of this record.
pub(super) async fn update(keyspace: &Keyspace, record: &mut Record) -> Outcome {
    let value: Value =
        serde_json::from_slice(record.value.as_deref().unwrap_or_default()).expect("it was drawn");
    let patch = json!({ "serial": value["serial"], "text": value["text"] }).to_string();
    let update =
        keyspace.update(record.key.clone().unwrap_or_default()).merge(patch).add("count", 1);
    let updated = update.timeout(PATIENCE).await.map_err(ClientError::from)?;
    record.stamp = updated.stamp.to_bits();
    ensure(updated.payload == record.value, || {
        let count = updated.payload.as_ref().and_then(|it| number(it, "count"));
        format!(
            "update {} answers with the count {count:?}, not with its value of count {}",
            record.serial, value["count"]
        )
    })
}

impl Space {
    /// What a key must have after its next update.
    pub(super) fn next_stock(&self, key: &Bytes, serial: usize, noise: &[u8]) -> Vec<u8> {
        let last = self.records.iter().rfind(|it| it.key.as_ref() == Some(key));
        let count = last.and_then(|it| number(it.live_value()?, "count")).unwrap_or(0) + 1;
        let text: String = noise.iter().map(|byte| char::from(b'0' + byte % 43)).collect();
        json!({ "serial": serial, "text": text, "count": count }).to_string().into()
    }

    /// Only when the keyspace is created: an undrop or a restore must bring the index back.
    pub(super) async fn create_index(&self, access: &Access) -> Outcome {
        if self.kind != Kind::Stock {
            return Ok(());
        }
        let index = access.client.keyspace(self.name()).index(INDEX);
        insist("a new index", async || Ok(index.create("count").await?)).await
    }

    /// A query has exactly the keys of the model, by their counts.
    pub(super) async fn check_index(&self, access: &Access) -> Outcome {
        if self.kind != Kind::Stock {
            return Ok(());
        }
        let brief = |key: &Bytes, value: &Bytes| {
            (number(value, "count"), key.clone(), number(value, "serial"))
        };
        let histories = self.histories();
        let mut expected: Vec<_> = histories
            .iter()
            .filter_map(|(key, it)| Some(brief(key, it.last()?.live_value()?)))
            .collect();
        expected.sort();
        let index = access.client.keyspace(self.name()).index(INDEX);
        let rows =
            insist("a query", async || Ok(index.query().page_size(PAGE_ROWS).collect().await?))
                .await?;
        let found: Vec<_> = rows.iter().map(|row| brief(&row.key, &row.version.payload)).collect();
        ensure(found == expected, || {
            format!("a query has {found:?} (count, key, write) instead of {expected:?}")
        })?;
        insist("the size of its index", async || {
            let info = index.info().await?;
            ensure((info.indexed, info.skipped) == (expected.len() as u64, 0), || {
                format!("{info:?} for {} keys", expected.len())
            })
        })
        .await
    }
}
