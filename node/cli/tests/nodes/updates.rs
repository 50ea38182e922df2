//! Updates, and appends that check keys.

use std::time::Duration;

use futures_util::future::join_all;
use starling_client::{ClientError, RejectionReason, UpdateError};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;
use crate::http_data::{ask, refused};
use crate::http_semantics::{client, start};

#[tokio::test]
async fn an_update_keeps_headers_and_deadline() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create items --ttl 1d --conditional-only");
    let items = cluster.client().await.keyspace("items");
    let read = async || items.get("k").send_with_info().await.unwrap().unwrap();
    let put = items.put("k", r#"{"price":1.50,"n":2}"#).header("by", "ann");
    put.ttl(Duration::from_hours(1)).if_absent().await.unwrap();
    let (old, old_info) = read().await;
    let sale = r#"update -k items k --merge {"state":"paid"} --add n=-2 --min n=0"#;
    assert_eq!(cluster.succeeds(sale), "{\"price\":1.50,\"n\":0,\"state\":\"paid\"}\n");
    fails(&cluster.run(sale), 13, r#"field "n" would be less than 0"#);
    fails(&cluster.run("update -k items k --add state=1"), 13, "is not a number");
    fails(&cluster.run("update -k items other --add n=1 --if-exists"), 10, "other");
    let (new, info) = read().await;
    assert_eq!(
        (new.attributes, info.expires_at, info.revision),
        (old.attributes, old_info.expires_at, Some(1))
    );

    items.update("k").forever().await.unwrap();
    let (new, info) = read().await;
    assert_eq!((new.header("by").unwrap().as_ref(), info.expires_at), (&b"ann"[..], None));
    items.update("k").ttl(Duration::from_millis(1)).await.unwrap();
    until(async || items.get("k").await.unwrap().is_none()).await;
    assert_eq!(items.update("k").add("n", 1).await.unwrap().payload.unwrap(), r#"{"n":1}"#);
    assert!(Some(Duration::from_hours(2)) < read().await.1.time_left);
}

#[tokio::test]
async fn updates_of_more_than_a_cut_holds_all_count() {
    let cluster = Cluster::start(&[]);
    let keys = cluster.client().await.keyspace("default");
    let text = "x".repeat(300_000);
    keys.put("k", format!(r#"{{"text":"{text}"}}"#)).await.unwrap();
    for updated in join_all((0..12).map(|_| keys.update("k").add("n", 1).send())).await {
        updated.unwrap();
    }
    let grown = keys.update("k").merge(format!(r#"{{"more":"{}"}}"#, text.repeat(3))).await;
    assert!(
        matches!(grown, Err(UpdateError::Rejected(it)) if it.reason == RejectionReason::TooLarge)
    );
    assert!(keys.get("k").await.unwrap().unwrap().payload.ends_with(br#""n":12}"#));
}

#[tokio::test]
async fn a_patch_happens_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    let patch = "PATCH /v1/keyspaces/default/keys/k?add=n=1&max=n=2";
    assert_eq!(refused(&node, patch, &["If-Match: *"], "").await.0, 412);
    for (name, n) in [("a", 1), ("b", 2), ("a", 1)] {
        let answer = ask(&node, patch, &[&format!("Idempotency-Key: {name}")], r#"{"x":1}"#).await;
        assert_eq!(answer, (200, format!(r#"{{"x":1,"n":{n}}}"#)));
    }
    assert_eq!(refused(&node, patch, &[], "").await, (409, "AboveMaximum".to_owned()));
    assert_eq!(refused(&node, patch, &[], r#"[{"op":"add"}]"#).await.0, 400);
    let keys = client(&node).await.keyspace("default");
    let old = keys.get("k").await.unwrap().unwrap().stamp;
    keys.put("k", "text").await.unwrap();
    assert_eq!(refused(&node, patch, &[], "").await, (409, "NotJson".to_owned()));
    assert_eq!(refused(&node, patch, &[&format!("If-Match: {old}")], "").await.0, 412);
}

#[tokio::test]
async fn an_append_checks_keys_without_writing_them() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create shop --key-separator #");
    let shop = cluster.client().await.keyspace("shop");
    let open = shop.put("7#head", "open").await.unwrap().stamp;
    let append = shop.append("7#item").event("book").check("7#head", open).check("7#lock", None);
    let first = append.clone().await.unwrap();
    let closed = shop.put("7#head", "closed").await.unwrap().stamp;
    assert!(
        matches!(append.clone().await, Err(ClientError::Conflict { newest }) if newest == Some(closed))
    );
    assert_eq!(append.clone().repeating(first.request).await.unwrap().offsets, first.offsets);
    assert_eq!(append.conflict().await.unwrap().unwrap().key, "7#head");
    cluster.succeeds(&format!("append -k shop 7#item pen --check 7#head={closed}"));
    fails(&cluster.run("append -k shop 7#item pen --check 8#head=absent"), 13, "separator");
    assert_eq!(shop.history("7#head").collect().await.unwrap().len(), 2);

    // Each of these excludes the other, also within one cut.
    let claim = |own, other| shop.append(own).event("taken").check(other, None).send();
    let claims = join_all([claim("9#a", "9#b"), claim("9#b", "9#a")]).await;
    assert_eq!(claims.iter().flatten().count(), 1, "{claims:?}");
}

#[test]
fn the_command_has_conditions_on_fields_and_changes_arrays() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    let place = r#"update o --initial {"state":"placed"} --initial-ttl 1h --append tags=a=b --include tags=7"#;
    assert_eq!(cluster.succeeds(place), "{\"state\":\"placed\",\"tags\":[\"a=b\",7]}\n");
    let pay = r#"update o --merge {"state":"paid"} --if-equal state=placed --remove tags=a=b"#;
    assert_eq!(cluster.succeeds(pay), "{\"state\":\"paid\",\"tags\":[7]}\n");
    fails(&cluster.run(pay), 13, r#"field "state" is not "placed""#);
    fails(&cluster.run("update o --add n=1 --if-not-equal tags=[7.0]"), 13, "is [7.0]");
    fails(&cluster.run("update o --append tags={a}"), 2, "malformed JSON");
}
