//! What must hold for librdkafka's idempotent producer.
//!
//! It never gives up on a record, and picks partitions by another hash than the nodes do: its records
//! must stay where it sends them.

use std::collections::BTreeMap;

use super::kcat::key_of;
use super::{Log, PARTITIONS};

pub(super) const PREFIX: &str = "numbered ";
pub(super) const SETTINGS: &[&str] =
    &["enable.idempotence=true", "message.timeout.ms=0", "partitioner=consistent"];

/// The partition that librdkafka picks for a record: by the CRC-32 of its key.
fn partition_of(number: u64) -> i32 {
    let bit = |crc: u32, _| crc >> 1 ^ if crc & 1 == 1 { 0xedb8_8320 } else { 0 };
    let crc =
        key_of(number).bytes().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(byte), bit));
    (!crc % PARTITIONS).cast_signed()
}

/// The first of `count` records that is missing, doubled, out of order or in another partition.
pub(super) fn fault(logs: &BTreeMap<i32, Log>, count: u64) -> Option<String> {
    logs.iter().find_map(|(partition, log)| {
        let mut found = log.values().filter_map(|it| it.strip_prefix(PREFIX)?.parse::<u64>().ok());
        let mut sent = (0..count).filter(|it| partition_of(*it) == *partition);
        loop {
            match (found.next(), sent.next()) {
                (None, None) => return None,
                (found, sent) if found == sent => {}
                (found, sent) => {
                    return Some(format!(
                        "partition {partition} has record {found:?} of the idempotent producer where {sent:?} belongs"
                    ));
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_is_missing_doubled_or_out_of_place_is_found() {
        let home = partition_of(0);
        let sent: Vec<u64> = (0..20).filter(|it| partition_of(*it) == home).collect();
        let is_right = |partition, numbers: &[u64]| {
            let payloads = numbers.iter().map(|it| format!("{PREFIX}{it}"));
            let log = (0..).zip(payloads.chain(["another".to_owned()])).collect();
            fault(&[(partition, log)].into(), 20).is_none()
        };
        assert!(is_right(home, &sent));
        assert!(!is_right((home + 1) % 4, &sent));
        assert!(!is_right(home, &sent[..sent.len() - 1]));
        assert!(!is_right(home, &[&sent[..], &sent[sent.len() - 1..]].concat()));
        assert!(!is_right(home, &[&[sent[1], sent[0]], &sent[2..]].concat()));
    }
}
