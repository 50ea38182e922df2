//! What a schema costs puts and updates. Each row is a title, a tab and a figure.

use std::fmt::Write;

use serde_json::{Map, Value, json};
use starling_client::{Bytes, ClientError, Keyspace, Schema};

use crate::fields::{Outcome, each};
use crate::load::{self, LoadArgs};
use crate::transactions::rate;
use crate::workload::key_bytes;

const CLIENTS: u32 = 64;
/// No two clients share a key.
const KEYS_PER_CLIENT: u32 = 64;
const VALUE_SIZE: usize = 1000;

pub(crate) async fn run(args: &LoadArgs) -> Outcome<String> {
    let (client, mut report) = (load::connect(args).await?, String::new());
    let (schema, value) = order();
    let twins = ["bench-without-schema", "bench-with-schema"].map(|name| client.keyspace(name));
    for keyspace in &twins {
        load::make_keyspace(&client, keyspace.name(), args).await?;
    }
    twins[1].alter_contract().schema(Schema::parse(&schema.to_string())?).await?;
    let put = async |keyspace: &Keyspace, number: u32| {
        keyspace.put(key_bytes(number.into(), 16), value.clone()).await.map(drop)
    };
    let update = async |keyspace: &Keyspace, number: u32| {
        let update = keyspace.update(key_bytes(number.into(), 16)).add("revision", 1);
        update.await.map(drop).map_err(ClientError::from)
    };
    for keyspace in &twins {
        each(CLIENTS * KEYS_PER_CLIENT, async |number| put(keyspace, number).await).await?;
    }
    let rates = [
        ("puts", compare(args, &twins, put).await?),
        ("updates", compare(args, &twins, update).await?),
    ];
    for (what, [without, with]) in rates {
        writeln!(report, "{what} of 1 kB without a schema: per second\t{without}")?;
        let title = format!("{what} of 1 kB with a schema of twenty fields: of that rate");
        writeln!(report, "{title}\t{}", with / without)?;
    }
    Ok(report)
}

/// The rate of a request in each keyspace. They take turns in an order that cancels a steady drift.
async fn compare(
    args: &LoadArgs,
    twins: &[Keyspace; 2],
    request: impl AsyncFn(&Keyspace, u32) -> Result<(), ClientError>,
) -> Outcome<[f64; 2]> {
    let mut rates = [0.0; 2];
    for turn in [0, 1, 1, 0] {
        let next = async |client: u32, round: u32| {
            request(&twins[turn], client * KEYS_PER_CLIENT + round % KEYS_PER_CLIENT).await
        };
        rates[turn] += rate(args, CLIENTS, next).await?.0 / 2.0;
    }
    Ok(rates)
}

/// The schema of an order with twenty fields, and a value of [`VALUE_SIZE`] bytes that has them all.
fn order() -> (Value, Bytes) {
    let text = |max: u32| json!({ "type": "string", "maxLength": max });
    let (count, amount) = (json!({ "type": "integer", "minimum": 0 }), json!({ "type": "number" }));
    let time = json!({ "type": "string", "format": "date-time" });
    let fields: [(&str, Value, Value); 20] = [
        ("id", json!({ "type": "string", "pattern": "^o-[0-9]+$" }), json!("o-1048576")),
        ("revision", count.clone(), json!(0)),
        ("state", json!({ "enum": ["placed", "paid", "shipped"] }), json!("paid")),
        ("customer", count.clone(), json!(271_828)),
        ("name", text(100), json!("Ada Lovelace")),
        ("email", text(254), json!("ada.lovelace@example.com")),
        ("street", text(200), json!("12 St James's Square")),
        ("city", text(100), json!("London")),
        ("postcode", text(10), json!("SW1Y 4JH")),
        ("country", text(2), json!("GB")),
        ("items", count, json!(3)),
        ("total", amount.clone(), json!(129.9)),
        ("tax", amount, json!(21.65)),
        ("currency", json!({ "enum": ["EUR", "GBP", "USD"] }), json!("GBP")),
        ("is_gift", json!({ "type": "boolean" }), json!(false)),
        ("coupon", json!({ "anyOf": [text(20), { "type": "null" }] }), Value::Null),
        ("tags", json!({ "type": "array", "items": text(20) }), json!(["books", "rush", "web"])),
        ("placed", time.clone(), json!("2026-11-02T09:30:00Z")),
        ("paid", time, json!("2026-11-02T09:31:12Z")),
        ("note", text(2000), json!("")),
    ];
    let (mut properties, mut value) = (Map::new(), json!({}));
    for (name, rule, example) in fields {
        properties.insert(name.to_owned(), rule);
        value[name] = example;
    }
    let words = "Leave the parcel with the porter. ".chars().cycle();
    value["note"] = words.take(VALUE_SIZE - value.to_string().len()).collect::<String>().into();
    let required: Vec<&String> = properties.keys().collect();
    let schema = json!({
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    });
    (schema, value.to_string().into())
}
