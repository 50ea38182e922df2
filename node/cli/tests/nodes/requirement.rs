//! A cluster that has required logins is not opened by a node that lacks the setting.

use starling_client::{Client, NodeId};

use crate::harness::cluster::Cluster;
use crate::harness::{Node, until};
use crate::http_data::ask;

const ACCESS: [&str; 4] = ["--set", "access.enabled=true", "--set", "access.admins=development"];
const GET: &str = "GET /v1/keyspaces/default/keys/secret";

async fn requires_logins(client: &Client) -> Option<bool> {
    client.health(NodeId(1)).await.ok()??.requires_logins
}

async fn is_ready(node: &Node) -> bool {
    ask(node, "GET /health/ready", &[], "").await.0 == 200
}

#[tokio::test]
async fn a_node_without_the_setting_serves_nobody_until_an_admin_lifts_the_requirement() {
    let mut cluster = Cluster::start(&[]);
    let listen = cluster.seed();
    cluster.succeeds("put secret 42");
    assert_eq!(cluster.nodes.get_mut(&1).unwrap().terminate(), Some(0));
    let token_file = cluster.dir.path().join("token");
    std::fs::write(&token_file, "sesame\n").unwrap();
    let token = format!("http.metrics_token_file={}", token_file.display());
    let own = ["--cluster", "shop", "--set", "cluster.partitions=64", "--listen", listen.as_str()];
    cluster.start_node(1, &[&own[..], &ACCESS[..], &["--set", token.as_str()][..]].concat());
    let client = cluster.client().await;
    until(async || requires_logins(&client).await == Some(true)).await;
    let first = &cluster.nodes[&1];
    assert_eq!(ask(first, "GET /metrics", &[], "").await.0, 401);
    assert_eq!(ask(first, "GET /metrics", &["Authorization: Bearer sesame"], "").await.0, 200);

    cluster.join(2);
    let spare = &cluster.nodes[&2];
    for request in [GET, "GET /v1/status"] {
        let (code, why) = ask(spare, request, &[], "").await;
        assert!(code == 503 && why.contains("lacks access.enabled"), "{request}: {code} {why}");
    }
    until(async || ask(spare, "GET /health/ready", &[], "").await.1.contains("access.enabled"))
        .await;
    until(async || {
        let status = cluster.run("status");
        let printed = String::from_utf8_lossy(&status.stdout);
        status.status.code() == Some(15) && printed.contains("node 2 serves no clients")
    })
    .await;

    cluster.succeeds("user logins optional");
    until(async || is_ready(spare).await && ask(spare, GET, &[], "").await.0 == 200).await;
    assert_eq!(requires_logins(&client).await, Some(false));
}
