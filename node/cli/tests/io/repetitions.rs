//! Writes that come again under their request id, at nodes that have not seen them.

use serde_json::Value;
use starling_client::{IfDiffers, NodeId};

use crate::harness::cluster::Cluster;
use crate::http_data::Answer;
use crate::http_semantics::start;

const ONCE: &[&str] = &["Idempotency-Key: once"];

fn cluster_with_bank() -> Cluster {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    cluster.succeeds("keyspace create bank --key-separator #");
    cluster
}

#[tokio::test]
async fn http_tells_that_a_request_differs() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, &[]);
    // The ETag, and whether the request has differed.
    let send = async |request: &str, headers: &[&str], body: &str| {
        let request = request.replace(' ', " /v1/keyspaces/default/");
        let answer = Answer::to(node.address, &request, headers, body).await;
        assert_eq!(answer.status, 200, "{request}");
        let tag = answer.headers.get("etag").cloned();
        let has_header =
            answer.headers.get("starling-request-differs").is_some_and(|it| it == "true");
        let json: Value = serde_json::from_str(&answer.text().await).unwrap();
        (tag, has_header || json["results"][0]["differs"] == true)
    };
    let absent = [ONCE[0], "If-None-Match: *", "Starling-Ttl: 1h"];
    for (request, headers, body) in [
        ("PUT keys/plain", ONCE, "N"),
        ("PUT keys/conditional", &absent[..], "N"),
        ("PATCH keys/update", ONCE, r#"{"n":N}"#),
        ("POST append", ONCE, r#"{"key":"append","events":[{},{"json":N}]}"#),
        ("POST batch", ONCE, r#"{"operations":[{"action":"put","key":"batch","json":N}]}"#),
    ] {
        let (tag, differs) = send(request, headers, &body.replace('N', "1")).await;
        assert!(!differs, "{request}");
        for (number, differs) in [("2", true), ("1", false)] {
            let again = send(request, headers, &body.replace('N', number)).await;
            assert_eq!(again, (tag.clone(), differs), "{request} with {number}");
        }
    }
}

#[tokio::test]
async fn every_node_compares_a_repetition_with_the_first_request() {
    let cluster = cluster_with_bank();
    let bank = cluster.client().await.keyspace("bank");
    let debit = bank.update("7").add("cents", -30).await.unwrap();
    let put = bank.put("8", "paid").await.unwrap();
    for node in cluster.nodes.keys().copied().map(NodeId) {
        let update = |cents: i32| {
            bank.update("7").add("cents", cents).repeating(debit.request).coordinator(node)
        };
        assert!(!update(-30).if_differs(IfDiffers::Fail).await.unwrap().differs);
        let credit = update(30).await.unwrap();
        assert!(credit.differs && credit.stamp == debit.stamp);
        let other = bank.put("8", "shipped").repeating(put.request).coordinator(node);
        assert!(other.if_differs(IfDiffers::Fail).await.unwrap_err().is_id_reused());
    }
    assert_eq!(bank.get("7").await.unwrap().unwrap().payload, r#"{"cents":-30}"#);
    assert_eq!(bank.get("8").await.unwrap().unwrap().payload, "paid");
}
