//! The keyspace [`Kind::Stock`]. Each update of a key adds one to its count, so a lost or doubled one shows in all later
//! values. It also changes the key's array of tags. One index finds the keys by their counts, and
//! another by each tag and the count.

use bytes::Bytes;
use serde_json::{Value, json};
use starling_client::{ClientError, FieldValue, Keyspace};

use super::Kind;
use super::cluster::Access;
use super::failure::{Outcome, ensure};
use super::model::{Record, Space};
use super::wait::insist;
use crate::processes::HARNESS_TIMEOUT;

const INDEX: &str = "by-count";
const TAG_INDEX: &str = "by-tag";
const TAGS: usize = 7;
const PAGE_ROWS: u32 = 17;

pub(super) fn number(value: &[u8], field: &str) -> Option<usize> {
    serde_json::from_slice::<Value>(value).ok()?.get(field)?.as_u64()?.try_into().ok()
}

/// The tag that the write with this number removes, and the two that it then includes.
fn tag_changes(serial: usize) -> (usize, [usize; 2]) {
    (serial % TAGS, [serial / TAGS % TAGS, serial / TAGS / TAGS % TAGS])
}

fn tags(value: &[u8]) -> Vec<usize> {
    let value: Value = serde_json::from_slice(value).unwrap_or_default();
    serde_json::from_value(value["tags"].clone()).unwrap_or_default()
}

/// Sends the update that must lead to the value of this record.
pub(super) async fn update(keyspace: &Keyspace, record: &mut Record) -> Outcome {
    let value: Value =
        serde_json::from_slice(record.value.as_deref().unwrap_or_default()).expect("it was drawn");
    let patch = json!({ "serial": value["serial"], "text": value["text"] }).to_string();
    let count_before = value["count"].as_u64().map(|count| count - 1).filter(|count| *count > 0);
    let (removed, included) = tag_changes(record.serial);
    let update = keyspace
        .update(record.key.clone().unwrap_or_default())
        .if_equal("count", json!(count_before).to_string())
        .merge(patch)
        .add("count", 1)
        .remove("tags", json!([removed]).to_string())
        .include("tags", json!(included).to_string());
    let updated = update.timeout(HARNESS_TIMEOUT).await.map_err(ClientError::from)?;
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
        let mut tags = last.and_then(Record::live_value).map_or_default(|it| tags(it));
        let (removed, included) = tag_changes(serial);
        tags.retain(|tag| *tag != removed);
        for tag in included {
            tags.extend((!tags.contains(&tag)).then_some(tag));
        }
        json!({ "serial": serial, "text": text, "count": count, "tags": tags }).to_string().into()
    }

    /// Only when the keyspace is created: an undrop or a restore must bring the index back.
    pub(super) async fn create_index(&self, access: &Access) -> Outcome {
        if self.kind != Kind::Stock {
            return Ok(());
        }
        let keyspace = access.client.keyspace(self.name());
        insist("the new indexes", async || {
            keyspace.index(INDEX).create("count").await?;
            Ok(keyspace.index(TAG_INDEX).create_on(&["$.tags[*]", "count"]).await?)
        })
        .await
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
        self.check_tags(access).await?;
        insist("the size of its index", async || {
            let info = index.info().await?;
            ensure((info.indexed, info.skipped) == (expected.len() as u64, 0), || {
                format!("{info:?} for {} keys", expected.len())
            })
        })
        .await
    }

    /// A range of tags has each key once, and one tag has its keys by their counts.
    async fn check_tags(&self, access: &Access) -> Outcome {
        let histories = self.histories();
        let values = histories.iter().filter_map(|(key, it)| Some((key, it.last()?.live_value()?)));
        let rows: Vec<_> = values.map(|(key, it)| (tags(it), number(it, "count"), key)).collect();
        let tag = self.records.len() % TAGS;
        let index = access.client.keyspace(self.name()).index(TAG_INDEX);
        let bound = FieldValue::number(tag);
        let queries = [
            (index.query().from(bound.clone()), tag..TAGS, 0, false),
            (index.query().within(bound).after(1).descending(), tag..tag + 1, 2, true),
        ];
        for (query, wanted, count_min, is_descending) in queries {
            let rows = rows.iter().filter(|(_, count, _)| Some(count_min) <= *count);
            let mut expected: Vec<_> = rows
                .filter_map(|(tags, count, key)| {
                    Some((tags.iter().filter(|it| wanted.contains(it)).min()?, count, *key))
                })
                .collect();
            expected.sort();
            if is_descending {
                expected.reverse();
            }
            let query = query.page_size(PAGE_ROWS);
            let found =
                insist("a query of tags", async || Ok(query.clone().collect().await?)).await?;
            let found: Vec<&Bytes> = found.iter().map(|row| &row.key).collect();
            ensure(found.iter().eq(expected.iter().map(|(.., key)| key)), || {
                format!(
                    "the tags {wanted:?} have {found:?} instead of {expected:?} (tag, count, key)"
                )
            })?;
        }
        Ok(())
    }
}
