//! Requests of HTTP that come again under their `Idempotency-Key`.

use serde_json::{Value, json};

use crate::http_data::{ask, refused};
use crate::http_semantics::start;

const ONCE: &[&str] = &["Idempotency-Key: once"];

fn reused() -> (u16, String) {
    (422, "IdempotencyKeyReused".to_owned())
}

#[tokio::test]
async fn a_repeated_write_gets_its_first_answer_and_undoes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let send = async |method: &str, path: &str, headers: &[&str], body: &str| -> Value {
        let request = format!("{method} /v1/keyspaces/default/{path}");
        let (status, text) = ask(&node, &request, headers, body).await;
        assert_eq!(status, 200, "{request}: {text}");
        serde_json::from_str(&text).unwrap()
    };
    let batch = r#"{"operations": [
        {"action": "put", "key": "a", "payload": "1"},
        {"action": "delete", "key": "b"},
        {"action": "put", "key": "c", "payload": "1", "if_absent": true}
    ]}"#;
    let first = send("POST", "batch", ONCE, batch).await;
    for (at, key) in ["keys/a", "keys/b", "keys/c"].into_iter().enumerate() {
        send("PUT", key, &[], "2").await;
        let again = send("POST", "batch", ONCE, batch).await;
        assert_eq!(again["results"][at]["status"], 200);
        assert_eq!(again["results"][at]["stamp"], first["results"][at]["stamp"]);
        assert_eq!(send("GET", key, &[], "").await, 2);
    }

    let existing = [ONCE[0], "If-Match: *"];
    let first = send("PUT", "keys/a", &existing, "3").await;
    send("DELETE", "keys/a", &[], "").await;
    assert_eq!(send("PUT", "keys/a", &existing, "3").await["stamp"], first["stamp"]);
    let other = ["Idempotency-Key: other", "If-Match: *"];
    assert_eq!(refused(&node, "PUT /v1/keyspaces/default/keys/a", &other, "3").await.0, 412);

    let append = |count: usize| json!({"key": "d", "events": vec![json!({}); count]}).to_string();
    let first = send("POST", "append", ONCE, &append(2)).await;
    for count in [1, 3] {
        let request = "POST /v1/keyspaces/default/append";
        assert_eq!(refused(&node, request, ONCE, &append(count)).await, reused());
    }
    assert_eq!(send("POST", "append", ONCE, &append(2)).await, first);
    // A timeout would ask for another try.
    assert_eq!(refused(&node, "PUT /v1/keyspaces/none/keys/a", ONCE, "").await.0, 404);
}

#[tokio::test]
async fn a_repeated_drop_spares_the_next_keyspace_of_that_name() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let [get, put, delete] = ["GET", "PUT", "DELETE"].map(|it| format!("{it} /v1/keyspaces/shop"));
    assert_eq!(ask(&node, &delete, ONCE, "").await.0, 404, "a failure is not kept");
    let created = ask(&node, &put, ONCE, "").await;
    assert_eq!(refused(&node, &put, ONCE, r#"{"ttl_ms": 5}"#).await, reused());
    assert_eq!(ask(&node, &delete, ONCE, "").await.0, 204);
    assert_eq!(ask(&node, &put, ONCE, "").await, created);
    assert_eq!(ask(&node, &get, ONCE, "").await.0, 404);
    assert_eq!(ask(&node, &put, &[], "").await.0, 200);
    assert_eq!(ask(&node, &delete, ONCE, "").await.0, 204);
    assert_eq!(ask(&node, &get, &[], "").await.0, 200);
}
