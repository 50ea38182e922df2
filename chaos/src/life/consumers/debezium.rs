//! Reads `KEYSPACE.debezium` with kcat. The library rskafka cannot parse the control batch that takes a
//! consumer past an event without an envelope.

use std::process::Command;

use serde_json::Value;

use super::super::cluster::Access;
use super::super::failure::{Outcome, Problem};
use super::super::judge::{Envelope, Envelopes, Event, Logs, Operation};
use super::super::read;
use super::lines;

/// The brackets are empty for a tombstone.
const FORMAT: &str = r#"{"partition": %p, "offset": %o, "key": %k, "envelope": [%s]}\n"#;
/// About how many fetches read a partition. A node looks into a key's history only for the key's
/// first event in a fetch.
const FETCHES: usize = 6;
const FETCH_BYTES_MIN: usize = 1 << 10;
/// About how many bytes an envelope has besides its values.
const ENVELOPE_BYTES: usize = 300;

/// `earlier` tells the size of the logs.
pub(super) async fn read(access: &Access, keyspace: &str, earlier: &Logs) -> Outcome<Envelopes> {
    let values = earlier.values().flatten().filter_map(|it| it.event.value.as_ref());
    let bytes = values.map(|value| value.len() + ENVELOPE_BYTES).sum::<usize>();
    let partition_bytes = bytes / earlier.len().max(1);
    let fetch_bytes = (partition_bytes / FETCHES).max(FETCH_BYTES_MIN);
    let mut command = Command::new("kcat");
    command.args(["-C", "-q", "-e", "-o", "beginning", "-f", FORMAT]);
    command.arg("-b").arg(access.brokers.join(",")).arg("-t").arg(format!("{keyspace}.debezium"));
    command.arg("-X").arg(format!("fetch.message.max.bytes={fetch_bytes}"));
    // By default, it would skip to the end if retention overtook it.
    command.args(["-X", "auto.offset.reset=error", "-X", "fetch.wait.max.ms=20"]);
    let mut envelopes = Envelopes::new();
    for line in lines::of_program(&mut command).await? {
        envelopes.entry(lines::partition(&line)?).or_default().push(envelope(&line)?);
    }
    Ok(envelopes)
}

fn envelope(line: &Value) -> Outcome<Envelope> {
    let (key, fields) = (lines::bytes(&line["key"]["key"])?, &line["envelope"][0]);
    let operation = match fields["op"].as_str() {
        Some("c") => Operation::Create,
        Some("u") => Operation::Update,
        Some("r") => Operation::Read,
        Some("d") => Operation::Delete,
        None if fields.is_null() => Operation::Tombstone,
        other => return Err(Problem::Broken(format!("an envelope has the op {other:?}"))),
    };
    let after = &fields["after"];
    // The objects of `stock` and `invoices` have neither a field `value` nor a field `key`.
    let event = if !operation.leaves_row() {
        read::of_value(key, None)
    } else if let Some(value) = after.get("value") {
        read::of_value(key, Some(lines::bytes(value)?))
    } else if after.get("key").is_some() {
        Event { is_erased: true, ..read::of_value(key, None) }
    } else {
        read::of_value(key, Some(after.to_string().into()))
    };
    let has_before = fields["before"].is_object();
    Ok(Envelope { operation, has_before, entry: lines::entry(line, event)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_bytes_or_an_object_or_only_its_key() {
        let parse = |fields: &str| {
            let line = format!(r#"{{"offset": 3, "key": {{"key": "a"}}, "envelope": [{fields}]}}"#);
            let parsed = envelope(&line.parse::<Value>().unwrap()).unwrap();
            (parsed.operation, parsed.entry.event.serial, parsed.entry.event.is_erased)
        };
        assert_eq!(
            parse(r#"{"op": "c", "after": {"value": {"base64": "AAAAAAAAAAc="}}}"#),
            (Operation::Create, Some(7), false)
        );
        assert_eq!(
            parse(r#"{"op": "r", "after": {"serial": 8}}"#),
            (Operation::Read, Some(8), false)
        );
        assert_eq!(parse(r#"{"op": "u", "after": {"key": "a"}}"#), (Operation::Update, None, true));
        assert_eq!(parse(r#"{"op": "d", "after": null}"#), (Operation::Delete, None, false));
        assert_eq!(parse(""), (Operation::Tombstone, None, false));
    }
}
