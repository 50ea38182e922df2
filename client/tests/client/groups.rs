//! Requests to the coordinator of a consumer group.

use std::time::Duration;

use starling_client::{Client, NodeId};
use starling_wire::{GroupRefusal, GroupRequest, GroupResponse, Request, Response};

use crate::support::{Cluster, soon};

#[tokio::test]
async fn a_commit_leaves_a_coordinator_that_another_node_no_longer_names() {
    let mut cluster = Cluster::start(3, 3);
    let mut config = cluster.config();
    config.silence_timeout = Duration::from_secs(4);
    let group = soon(Client::connect(config)).await.unwrap().group("g");
    let commit = tokio::spawn(async move { group.commit(Vec::new()).await });
    let unanswered = cluster.asked().await;

    let inquiry = cluster.asked().await;
    assert!(matches!(inquiry.request, Request::Group { request: GroupRequest::Describe, .. }));
    assert_ne!(inquiry.node, unanswered.node);
    let successor = (1..=3).find(|node| ![unanswered.node, inquiry.node].contains(node)).unwrap();
    let moved = GroupRefusal::Moved(Some(NodeId(successor).into()));
    inquiry.answer(&Response::Group(GroupResponse::Refused(moved)));

    let repeated = cluster.asked().await;
    assert_eq!((repeated.node, &repeated.request), (successor, &unanswered.request));
    repeated.answer(&Response::Group(GroupResponse::Done));
    soon(commit).await.unwrap().unwrap();
}
