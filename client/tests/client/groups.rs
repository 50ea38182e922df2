//! Requests to the coordinator of a consumer group.

use std::time::Duration;

use starling_client::{Client, ErrorCode, NodeId};
use starling_wire::{GroupRefusal, GroupRequest, GroupResponse, Request, Response, WireError};

use crate::support::{Cluster, soon};

fn moved_to(node: u64) -> Response {
    Response::Group(GroupResponse::Refused(GroupRefusal::Moved(Some(NodeId(node).into()))))
}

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
    inquiry.answer(&moved_to(successor));

    let repeated = cluster.asked().await;
    assert_eq!((repeated.node, &repeated.request), (successor, &unanswered.request));
    repeated.answer(&Response::Group(GroupResponse::Done));
    soon(commit).await.unwrap().unwrap();
}

/// Starts a leave, which waits for its coordinator as a join does, and refers it to another node.
/// Returns the node that was asked first, and the other one.
async fn leave_at_another_node(cluster: &mut Cluster, stops: bool) -> (u64, u64) {
    let mut config = cluster.config();
    config.silence_timeout = Duration::from_secs(if stops { 1 } else { 4 });
    let group = soon(Client::connect(config)).await.unwrap().group("g");
    tokio::spawn(async move { group.leave("member".to_owned()).await });
    let first = cluster.asked().await;
    let coordinator = first.node % 3 + 1;
    if stops {
        cluster.stop(coordinator).await;
    }
    first.answer(&moved_to(coordinator));
    (first.node, coordinator)
}

#[tokio::test]
async fn a_member_gives_up_a_silent_coordinator_before_the_cluster_calls_it_dead() {
    let mut cluster = Cluster::start(3, 3);
    let (first, coordinator) = leave_at_another_node(&mut cluster, true).await;

    let inquiry = cluster.asked().await;
    assert!(matches!(inquiry.request, Request::Group { request: GroupRequest::Describe, .. }));
    assert_ne!(inquiry.node, coordinator);
    inquiry.answer(&moved_to(first));

    let repeated = cluster.asked().await;
    assert_eq!(repeated.node, first);
    assert!(matches!(repeated.request, Request::Group { request: GroupRequest::Leave { .. }, .. }));
}

#[tokio::test]
async fn a_member_stays_with_a_coordinator_that_answers_other_requests() {
    let mut cluster = Cluster::start(3, 3);
    let (_, coordinator) = leave_at_another_node(&mut cluster, false).await;
    let waiting = cluster.asked().await;
    assert_eq!(waiting.node, coordinator);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(cluster.nobody_asked());
}

#[tokio::test]
async fn a_member_looks_for_another_coordinator_once_the_named_one_sends_it_away() {
    for code in [ErrorCode::NotReady, ErrorCode::DiskFull, ErrorCode::StoragePoisoned] {
        let mut cluster = Cluster::start(3, 3);
        let (_, coordinator) = leave_at_another_node(&mut cluster, false).await;
        let mut asked = cluster.asked().await;
        assert_eq!(asked.node, coordinator);
        let leave = asked.request.clone();

        // The search may begin at the same node.
        for _ in 0..2 {
            if asked.node == coordinator {
                asked.answer(&Response::Error(WireError::new(code, "try another node")));
                asked = cluster.asked().await;
            }
        }
        assert_ne!(asked.node, coordinator, "after {code:?}");
        assert_eq!((&asked.request, asked.header.attempt), (&leave, 0));
    }
}
