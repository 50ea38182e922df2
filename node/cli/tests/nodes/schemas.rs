//! Schemas, where they meet other features.

use starling_client::Schema;

use crate::harness::cluster::{Cluster, fails};

#[tokio::test]
async fn values_from_before_the_schema_do_not_stop_the_others_from_being_published_again() {
    let cluster = Cluster::start(&[]);
    let keys = cluster.client().await.keyspace("default");
    keys.put("old", "no JSON").await.unwrap();
    let schema = Schema::parse(r#"{"type":"object"}"#).unwrap();
    keys.alter_contract().schema(schema).force().await.unwrap();
    keys.put("new", "{}").await.unwrap();
    let output = cluster.run("republish");
    assert!(output.stdout.starts_with(b"published 1 key again"), "{output:?}");
    fails(&output, 11, "left out 1 key with a value that does not fit the schema");
}
