//! Keys that share a partition key: ranges and appends, by the library, commands and HTTP.

use serde_json::{Value, json};
use starling_client::{ClientError, Row, Scan};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::in_time;
use crate::http_data::{ask, refused};

async fn keys(scan: Scan) -> Vec<String> {
    let key = |row: Row| String::from_utf8(row.key.into()).unwrap();
    in_time(scan.page_size(2).collect()).await.unwrap().into_iter().map(key).collect()
}

#[tokio::test]
async fn keys_of_a_partition_key_change_together_and_are_read_in_order() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create orders --key-separator #");
    assert!(cluster.succeeds("keyspace show orders").contains("partition keys end at #"));
    let orders = cluster.client().await.keyspace("orders");
    let order = |id: u32| {
        let head = orders.append(format!("{id}#head")).expect(None).event("placed").event("paid");
        head.key(format!("{id}#item/1")).event("a").key(format!("{id}#item/2")).event("b")
    };
    let first = in_time(order(7)).await.unwrap();
    assert_eq!((first.offsets, &first.versions[..]), (Some(0..4), &first.stamps[1..]));
    in_time(order(8)).await.unwrap();
    let stale = orders.append("7#note").event("x").key("7#head").expect(first.stamps[0]).event("x");
    assert!(matches!(in_time(stale).await, Err(ClientError::Conflict { .. })));
    let apart = orders.append("7#note").event("x").key("8#note").event("x");
    assert!(matches!(in_time(apart).await, Err(ClientError::Refused(_))));

    let all = ["7#head", "7#item/1", "7#item/2", "8#head", "8#item/1", "8#item/2"];
    assert_eq!(keys(orders.scan("7#")).await, all[..3]);
    assert_eq!(keys(orders.scan("").from("7#item/1").before("8#item/2")).await, all[1..5]);
    assert!(keys(orders.scan("").descending()).await.iter().eq(all.iter().rev()));
    let listed = cluster.succeeds("scan -k orders 8# --keys --from 8#i --descending");
    assert_eq!(listed, "8#item/2\n8#item/1\n");
    let placed: Value =
        serde_json::from_str(&cluster.succeeds("--json ring -k orders 7#any")).unwrap();
    assert_eq!(placed["partition"], first.partition);

    cluster.succeeds("export -k orders --history -o orders.jsonl");
    cluster.succeeds("import --keep-stamps -k copy orders.jsonl");
    assert!(cluster.succeeds("keyspace show copy").contains("partition keys end at #"));
    assert_eq!(
        cluster.succeeds("--json scan -k copy 7#"),
        cluster.succeeds("--json scan -k orders 7#")
    );
    fails(&cluster.run("keyspace create bad --key-separator ab"), 2, "one character");
}

#[tokio::test]
async fn http_has_layouts_ranges_and_appends_of_several_keys() {
    let cluster = Cluster::start(&[]);
    let node = &cluster.nodes[&1];
    let json = async |request: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, text) = ask(node, request, &[], &body).await;
        assert_eq!(status, 200, "{request}: {text}");
        serde_json::from_str::<Value>(&text).unwrap()
    };
    let topic = json(
        "PUT /v1/keyspaces/log",
        json!({ "topic": true, "partitions": 6, "key_index": false }),
    )
    .await;
    assert_eq!([&topic["partitions"], &topic["key_index"]], [&json!(6), &json!(false)]);
    assert_eq!(json("PUT /v1/keyspaces/log", topic.clone()).await, topic);
    assert_eq!(refused(node, "PUT /v1/keyspaces/log", &[], r#"{"topic":false}"#).await.0, 409);

    json("PUT /v1/keyspaces/orders", json!({ "key_separator": "/" })).await;
    assert_eq!(json("GET /v1/keyspaces/orders", Value::Null).await["key_separator"], "/");
    let of = |key: &str| json!({ "key": key, "if_absent": true, "events": [{ "payload": key }] });
    let mut append = of("7/a");
    append["more_keys"] = json!([of("7/b"), of("7/c")]);
    assert_eq!(
        json("POST /v1/keyspaces/orders/append", append.clone()).await["offsets"],
        json!([0, 1, 2])
    );
    append["key"] = json!("7/d");
    assert_eq!(
        refused(node, "POST /v1/keyspaces/orders/append", &[], &append.to_string()).await.0,
        412
    );
    for key in ["8/a", "70", "7/b"] {
        append["key"] = json!(key);
        let request = "POST /v1/keyspaces/orders/append";
        assert_eq!(refused(node, request, &[], &append.to_string()).await.0, 409, "{key}");
    }
    let request = "GET /v1/keyspaces/orders/keys?prefix=7/&from=7/b&descending=true&limit=1";
    let first = json(request, Value::Null).await;
    let second =
        json(&format!("{request}&cursor={}", first["cursor"].as_str().unwrap()), Value::Null).await;
    assert_eq!([&first["keys"][0]["key"], &second["keys"][0]["key"]], ["7/c", "7/b"]);

    // A partition key is one of its own keys, and a conflict says which key it means.
    let request = "POST /v1/keyspaces/orders/append";
    (append["key"], append["more_keys"]) = (json!("9"), json!([of("9/a")]));
    let written = json(request, append.clone()).await;
    append["key"] = json!("9/b");
    let (status, text) = ask(node, request, &[], &append.to_string()).await;
    let problem: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((status, &problem["key"]), (412, &json!("9/a")));
    assert_eq!(problem["newest"], written["stamp"]);
}
