//! Requests: answers out of order, retries with one id, routing, and pages.

use std::time::{Duration, SystemTime};

use starling_client::{Client, ClientError, ErrorCode, ErrorKind, Level, NodeId, RequestId};
use starling_wire::codec::{Blob, List};
use starling_wire::{Cursor, GroupRefusal, GroupResponse, Request, Response, Row, WireError};

use crate::support::{Cluster, LONG, PAYLOAD_SIZE_MAX, soon, stamp, value, version, written};

#[tokio::test]
async fn answers_find_their_requests_in_any_order() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let reads: Vec<_> =
        (0..50_u8).map(|key| tokio::spawn(keyspace.get(vec![key]).send())).collect();
    let mut asked = Vec::new();
    for _ in 0..reads.len() {
        asked.push(cluster.asked().await);
    }
    for request in asked.iter().rev() {
        request.answer(&value(1, request.key()));
    }
    for (key, read) in (0..50_u8).zip(reads) {
        let found = soon(read).await.unwrap().unwrap().unwrap();
        assert_eq!(found.payload, vec![key]);
    }
}

#[tokio::test]
async fn a_write_of_unknown_fate_is_repeated_under_its_id_elsewhere() {
    let mut cluster = Cluster::start(3, 3);
    let keyspace = cluster.connect().await.keyspace("k");
    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let first = cluster.asked().await;
    assert_eq!(first.header.attempt, 0);
    first.hang_up();
    let second = cluster.asked().await;
    assert_ne!(second.node, first.node);
    assert_eq!(second.header.request, first.header.request);
    assert_eq!(second.header.attempt, 1);
    assert_eq!(second.request, first.request);
    second.answer(&written(7));
    let written = soon(write).await.unwrap().unwrap();
    assert_eq!((written.stamp, written.attempts), (stamp(7), 2));
    assert_eq!(written.request, first.header.request);
}

#[tokio::test]
async fn a_node_that_says_timeout_leaves_the_fate_unknown() {
    let mut cluster = Cluster::start(2, 2);
    let keyspace = cluster.connect().await.keyspace("k");
    let write = tokio::spawn(keyspace.delete("key").send());
    let first = cluster.asked().await;
    first.answer(&Response::Error(WireError::new(ErrorCode::Timeout, "one of two")));
    let second = cluster.asked().await;
    assert_eq!((second.header.request, second.header.attempt), (first.header.request, 1));
    // The second node's refusal says nothing about what the first one did.
    second.answer(&Response::Error(WireError::new(ErrorCode::KeyspaceUnknown, "not here")));
    let error = soon(write).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unknown);
    assert_eq!(error.wire().unwrap().code, ErrorCode::KeyspaceUnknown);
}

#[tokio::test]
async fn what_did_not_happen_is_tried_elsewhere_as_new() {
    for code in [ErrorCode::Overloaded, ErrorCode::NotReady, ErrorCode::DiskFull] {
        let mut cluster = Cluster::start(3, 3);
        let keyspace = cluster.connect().await.keyspace("k");
        let write = tokio::spawn(keyspace.put("key", "payload").send());
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let asked = cluster.asked().await;
            assert_eq!(asked.header.attempt, 0, "nothing happened so far");
            nodes.push(asked.node);
            if nodes.len() < 3 {
                asked.answer(&Response::Error(WireError::new(code, "try elsewhere")));
            } else {
                asked.answer(&written(1));
            }
        }
        nodes.sort_unstable();
        assert_eq!(nodes, [1, 2, 3], "each is asked before one is asked again");
        assert_eq!(soon(write).await.unwrap().unwrap().attempts, 3);
    }
}

#[tokio::test]
async fn what_will_never_succeed_is_not_repeated() {
    let mut cluster = Cluster::start(2, 2);
    let keyspace = cluster.connect().await.keyspace("k");
    let write = tokio::spawn(keyspace.put("key", "payload").level(Level::Count(9)).send());
    let error = WireError::new(ErrorCode::LevelTooLarge, "nine of two");
    cluster.asked().await.answer(&Response::Error(error.clone()));
    match soon(write).await.unwrap() {
        Err(ClientError::Refused(refused)) => assert_eq!(refused, error),
        other => panic!("{other:?}"),
    }
    assert!(cluster.nobody_asked());
}

#[tokio::test]
async fn nonsense_is_refused_without_a_node() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let code = |error: ClientError| error.wire().unwrap().code;
    assert_eq!(code(keyspace.put("", "p").await.unwrap_err()), ErrorCode::KeyEmpty);
    let long = vec![0; 4097];
    assert_eq!(code(keyspace.get(long).await.unwrap_err()), ErrorCode::KeyTooLarge);
    let huge = vec![0; (64 << 20) + 1];
    assert_eq!(code(keyspace.put("k", huge).await.unwrap_err()), ErrorCode::PayloadTooLarge);
    for size in [0, 10_001] {
        let scan = keyspace.scan("").page_size(size).collect();
        assert_eq!(code(scan.await.unwrap_err()), ErrorCode::OutOfBounds);
    }
    assert!(cluster.nobody_asked());
}

#[tokio::test]
async fn when_time_is_up_the_error_says_what_is_known() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let timeout = Duration::from_millis(50);
    match keyspace.put("key", "payload").timeout(timeout).await {
        Err(ClientError::Unknown { request, .. }) => {
            let asked = cluster.asked().await;
            assert_eq!(request, asked.header.request);
            assert!(asked.header.timeout_ms <= 50, "the node may stop waiting as well");
        }
        other => panic!("{other:?}"),
    }
    let error = keyspace.get("key").timeout(timeout).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NothingHappened, "{error}");
}

#[tokio::test]
async fn a_write_that_surely_did_not_happen_is_not_made_unknown_at_the_end() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let put = keyspace.put("key", "payload").timeout(Duration::from_millis(1500));
    let mut write = tokio::spawn(put.send());
    let full = WireError::new(ErrorCode::DiskFull, "the disk is full");
    let ended = loop {
        tokio::select! {
            ended = &mut write => break ended.unwrap(),
            asked = cluster.asked() => {
                tokio::time::sleep(Duration::from_millis(200)).await;
                asked.answer(&Response::Error(full.clone()));
            }
        }
    };
    let error = ended.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NothingHappened, "{error}");
    assert_eq!(error.wire(), Some(&full));
}

#[tokio::test]
async fn a_call_that_waits_for_its_turn_has_done_nothing() {
    let mut cluster = Cluster::start(1, 1);
    let mut config = cluster.config();
    config.in_flight_max = 1;
    let client = soon(Client::connect(config)).await.unwrap();
    let keyspace = client.keyspace("k");
    let first = tokio::spawn(keyspace.get("first").send());
    let asked = cluster.asked().await;
    let second = keyspace.put("second", "").timeout(Duration::from_millis(20)).await;
    assert_eq!(second.unwrap_err().kind(), ErrorKind::NothingHappened);
    assert!(cluster.nobody_asked());
    asked.answer(&value(1, b"first"));
    assert!(soon(first).await.unwrap().unwrap().is_some());
}

#[tokio::test]
async fn a_node_that_only_describes_the_cluster_is_left_for_another() {
    let mut cluster = Cluster::start(3, 3);
    let client = cluster.connect().await;
    let get = tokio::spawn(client.keyspace("k").get("key").send());
    let unanswered = cluster.asked().await;
    let describing = async {
        loop {
            client.topology_of(NodeId(unanswered.node)).await.unwrap();
        }
    };
    let repeated = tokio::select! {
        asked = cluster.asked() => asked,
        () = describing => unreachable!(),
    };
    assert_ne!(repeated.node, unanswered.node);
    repeated.answer(&value(1, b"value"));
    assert!(soon(get).await.unwrap().unwrap().is_some());
}

#[tokio::test]
async fn a_silent_node_is_left_for_another() {
    let mut cluster = Cluster::start(2, 2);
    let mut config = cluster.config();
    config.silence_timeout = Duration::from_millis(50);
    let client = soon(Client::connect(config)).await.unwrap();
    let write = tokio::spawn(client.keyspace("k").put("key", "payload").send());
    let silent = cluster.asked().await;
    let second = cluster.asked().await;
    assert_ne!(second.node, silent.node);
    assert_eq!((second.header.request, second.header.attempt), (silent.header.request, 1));
    second.answer(&written(1));
    soon(write).await.unwrap().unwrap();
    // Nobody waits for the late answer, and it does no harm.
    silent.answer(&written(2));
    let read =
        tokio::spawn(client.keyspace("k").get("key").coordinator(NodeId(silent.node)).send());
    cluster.asked().await.answer(&value(1, b"payload"));
    soon(read).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_waiting_request_turns_to_a_node_that_is_no_longer_suspected() {
    let mut cluster = Cluster::start(2, 2);
    cluster.suspect(&[2]);
    let mut config = cluster.config();
    config.topology_refresh = Duration::from_hours(1);
    let client = soon(Client::connect(config)).await.unwrap();
    let read = tokio::spawn(client.keyspace("k").get("key").send());
    let silent = cluster.asked().await;
    assert_eq!(silent.node, 1);
    cluster.suspect(&[]);
    let second = cluster.asked().await;
    assert_eq!(second.node, 2);
    second.answer(&value(1, b"payload"));
    soon(read).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_node_that_takes_the_majority_for_dead_does_not_keep_its_clients() {
    for is_refusing in [true, false] {
        let mut cluster = Cluster::start(3, 3);
        cluster.cut_off(1);
        let mut config = cluster.config();
        config.topology_refresh = Duration::from_hours(1);
        let client = soon(Client::connect(config)).await.unwrap();
        let read = tokio::spawn(client.keyspace("k").get("key").send());
        let refusal = Response::Error(WireError::new(ErrorCode::Unavailable, "no majority"));
        soon(async {
            loop {
                let asked = cluster.asked().await;
                if asked.node != 1 {
                    break asked.answer(&value(1, b"payload"));
                } else if is_refusing {
                    asked.answer(&refusal);
                }
            }
        })
        .await;
        soon(read).await.unwrap().unwrap();
    }
}

/// Checks that a write goes to another node while its first node sends only this answer.
async fn assert_write_leaves_node_that_repeats(answer: Response) {
    let mut cluster = Cluster::start(2, 2);
    let keyspace = cluster.connect().await.keyspace("k");
    let home = cluster.home_of(b"key", 2)[0];
    let abandoned = tokio::spawn(keyspace.get("other").coordinator(home).send());
    let stuck = cluster.asked().await;
    abandoned.abort();
    let repeating = tokio::spawn(async move {
        loop {
            stuck.answer(&answer);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    assert_eq!(first.node, home.0);
    assert_ne!(second.node, home.0);
    second.answer(&written(1_000_100));
    soon(write).await.unwrap().unwrap();
    repeating.abort();
}

/// A node that is cut off from its peers keeps failing the requests that it had accepted.
#[tokio::test]
async fn failures_of_abandoned_requests_do_not_keep_another_request_at_their_node() {
    for code in [ErrorCode::ReadTimeout, ErrorCode::Overloaded] {
        let failure = Response::Error(WireError::new(code, "no quorum"));
        assert_write_leaves_node_that_repeats(failure).await;
    }
}

#[tokio::test]
async fn answers_that_need_no_other_node_do_not_keep_a_request_at_their_node() {
    for answer in [
        Response::Group(GroupResponse::Refused(GroupRefusal::Moved(None))),
        Response::KeyspaceStates { keyspaces: List::default(), time_ms: 0 },
        Response::KeyspaceDefinitions { keyspaces: List::default(), is_complete: true },
    ] {
        assert_write_leaves_node_that_repeats(answer).await;
    }
}

/// A node that is cut off from its peers still answers reads at ONE.
#[tokio::test]
async fn reads_at_level_one_do_not_keep_a_write_at_their_node() {
    let mut cluster = Cluster::start(2, 2);
    let keyspace = cluster.connect().await.keyspace("k");
    let home = cluster.home_of(b"key", 2)[0];
    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let stuck = cluster.asked().await;
    assert_eq!(stuck.node, home.0);
    let reading = tokio::spawn(async move {
        while keyspace.get("other").level(Level::One).coordinator(home).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    let answer_reads = async {
        loop {
            let asked = cluster.asked().await;
            if asked.key() == b"key" {
                break asked;
            }
            asked.answer(&value(1_000_000, b"local"));
        }
    };
    let second = soon(answer_reads).await;
    assert_ne!(second.node, home.0);
    second.answer(&written(1_000_100));
    soon(write).await.unwrap().unwrap();
    reading.abort();
}

/// Long before a node counts as silent.
#[tokio::test]
async fn another_node_is_asked_as_well_and_its_answer_counts() {
    let mut cluster = Cluster::start(3, 3);
    let keyspace = cluster.connect().await.keyspace("k");
    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    assert_ne!(first.node, second.node);
    assert_eq!(first.header.request, second.header.request);
    assert_eq!((first.header.attempt, second.header.attempt), (0, 1));
    assert!(first.header.observed < first.header.until, "it is not stamped later");
    assert_eq!(first.header.until, second.header.observed, "the second one has the later stamp");
    second.answer(&written(1_000_100));
    soon(write).await.unwrap().unwrap();
}

/// The second attempt's event would replace what others write after the first one's answer.
#[tokio::test]
async fn a_write_has_not_succeeded_while_it_may_be_written_again() {
    let mut cluster = Cluster::start(3, 3);
    let keyspace = cluster.connect().await.keyspace("k");
    let mut write = tokio::spawn(keyspace.put("key", "payload").send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    first.answer(&written(1_000_000));
    let early = tokio::time::timeout(Duration::from_millis(20), &mut write).await;
    assert!(early.is_err(), "the other attempt is open");
    second.answer(&written(1_000_150));
    assert_eq!(soon(write).await.unwrap().unwrap().stamp, stamp(1_000_150));

    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let (first, _second) = (cluster.asked().await, cluster.asked().await);
    first.answer(&written(1_000_300));
    // The second attempt is not answered, but its time passes.
    assert_eq!(soon(write).await.unwrap().unwrap().stamp, stamp(1_000_300));
}

/// Found by the chaos harness, after all clocks had been ahead.
#[tokio::test]
async fn a_write_waits_out_its_other_attempt_though_the_cluster_time_runs_slow() {
    let mut cluster = Cluster::start(3, 3);
    #[expect(clippy::disallowed_methods, reason = "the client under test reads the same clock")]
    let began = tokio::time::Instant::now();
    let keyspace = cluster.connect().await.keyspace("k");
    tokio::time::sleep(Duration::from_secs(3)).await;
    let write = tokio::spawn(keyspace.put("key", "payload").send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    first.answer(&written(1_000_000));
    soon(write).await.unwrap().unwrap();
    let slowest_ms = 1_000_000 + began.elapsed().as_millis() * 15 / 16;
    let until = starling_clock::HybridTime::from_packed(second.header.until).unwrap();
    assert!(u128::from(until.physical_ms()) <= slowest_ms, "{until} is after {slowest_ms}");
}

#[tokio::test]
async fn the_fate_of_a_write_is_unknown_if_time_is_up_before_its_other_attempt_is_over() {
    let mut cluster = Cluster::start(3, 3);
    let keyspace = cluster.connect().await.keyspace("k");
    // By then, the cluster's time may be behind by more than the timeout.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let write = keyspace.put("key", "payload").timeout(Duration::from_millis(300)).send();
    let nodes = async {
        let (first, _second) = (cluster.asked().await, cluster.asked().await);
        first.answer(&written(1_000_000));
        std::future::pending().await
    };
    let result = tokio::select! { result = write => result, never = nodes => never };
    assert!(matches!(result, Err(ClientError::Unknown { .. })), "{result:?}");
}

/// The key may be deleted before the second attempt is judged.
#[tokio::test]
async fn a_conditional_write_is_not_refused_while_it_may_yet_happen() {
    let mut cluster = Cluster::start(3, 3);
    let keyspace = cluster.connect().await.keyspace("k");
    let conflict = Response::Conflict { newest: Some(stamp(1).into()) };
    let mut write = tokio::spawn(keyspace.put("lock", "mine").if_absent().timeout(LONG).send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    first.answer(&conflict);
    let early = tokio::time::timeout(Duration::from_millis(20), &mut write).await;
    assert!(early.is_err(), "the other attempt is open");
    second.answer(&written(1_000_150));
    assert_eq!(soon(write).await.unwrap().unwrap().stamp, stamp(1_000_150));

    let write = tokio::spawn(keyspace.put("lock", "mine").if_absent().timeout(LONG).send());
    let (first, second) = (cluster.asked().await, cluster.asked().await);
    second.hang_up();
    first.answer(&conflict);
    let third = cluster.asked().await;
    assert!(second.header.until <= third.header.observed, "it is judged after both");
    third.answer(&written(1_000_450));
    assert_eq!(soon(write).await.unwrap().unwrap().stamp, stamp(1_000_450));
}

#[tokio::test]
async fn a_caller_may_repeat_by_itself() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let earlier = RequestId { client: 5, sequence: 6 };
    let write = tokio::spawn(keyspace.put("key", "payload").repeating(earlier).send());
    let asked = cluster.asked().await;
    assert_eq!((asked.header.request, asked.header.attempt), (earlier, 1));
    asked.answer(&written(1));
    soon(write).await.unwrap().unwrap();
}

#[tokio::test]
async fn requests_go_to_home_replicas() {
    let mut cluster = Cluster::start(5, 2);
    let mut keyspace = cluster.connect().await.keyspace("k");
    // A slow read proves nothing, so further keys are read until enough reads were quick.
    let mut judged = 0;
    for key in 0..=u8::MAX {
        #[expect(
            clippy::disallowed_methods,
            reason = "the client's own timer decides what is right"
        )]
        let began = std::time::Instant::now();
        let read = tokio::spawn(keyspace.get(vec![key]).send());
        let mut asked = cluster.asked().await;
        // On a busy machine, the client has also sent a slow read of an earlier key to other nodes.
        while matches!(&asked.request, Request::Get { key: earlier, .. } if earlier[0] < key) {
            asked = cluster.asked().await;
        }
        // After 40 ms without an answer, as during a slow handshake, any node may be asked.
        let is_slow = || 40 <= began.elapsed().as_millis();
        if !is_slow() {
            assert!(cluster.home_of(&[key], 2).contains(&NodeId(asked.node)), "key {key}");
            judged += 1;
        }
        assert_eq!(asked.header.epoch, 5);
        asked.answer(&Response::Value { version: None });
        assert_eq!(soon(read).await.unwrap().unwrap(), None);
        // The client avoids a slow node for a while, even if it is a home replica.
        if is_slow() {
            keyspace = cluster.connect().await.keyspace("k");
        }
        if judged == 40 {
            break;
        }
    }
    assert_eq!(judged, 40, "too few reads were quick enough to be judged");
}

#[tokio::test]
async fn what_was_seen_goes_with_what_is_asked() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let keyspace = client.keyspace("k");
    let mut ask = async |answer: Response| {
        let read = tokio::spawn(keyspace.get("key").send());
        let asked = cluster.asked().await;
        asked.answer(&answer);
        soon(read).await.unwrap().unwrap();
        asked.header.observed
    };
    assert_eq!(ask(value(70, b"new")).await, 0);
    assert_eq!(ask(value(30, b"old")).await, stamp(70).time.packed());
    assert_eq!(ask(value(30, b"old")).await, stamp(70).time.packed());
    assert_eq!(client.observed(), stamp(70).time);
}

#[tokio::test]
async fn deletes_are_nothing_unless_they_are_asked_for() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let mut deleted = version(3, b"");
    deleted.action = starling_client::Action::Delete;
    for (read, found) in [(keyspace.get("key"), false), (keyspace.get("key").with_deletes(), true)]
    {
        let read = tokio::spawn(read.send());
        cluster.asked().await.answer(&Response::Value { version: Some(deleted.clone()) });
        assert_eq!(soon(read).await.unwrap().unwrap().is_some(), found);
    }
}

#[tokio::test]
async fn large_values_travel_both_ways() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    // Around the size above which a frame gets a stream of its own, and far beyond.
    for size in [65_400, 65_450, 65_500, 65_536, 70_000, 9 << 20] {
        let payload: Vec<u8> = (0..size).map(|at: u32| at.to_le_bytes()[at as usize % 2]).collect();
        let write = tokio::spawn(keyspace.put("key", payload.clone()).send());
        let asked = cluster.asked().await;
        match &asked.request {
            Request::Write { payload: arrived, .. } => assert!(payload == arrived[..]),
            other => panic!("{other:?}"),
        }
        asked.answer(&written(1));
        soon(write).await.unwrap().unwrap();

        let read = tokio::spawn(keyspace.get("key").send());
        cluster.asked().await.answer(&value(1, &payload));
        assert!(soon(read).await.unwrap().unwrap().unwrap().payload == payload);
    }
}

#[tokio::test]
async fn the_first_request_to_a_node_may_be_large() {
    let mut cluster = Cluster::start(3, 1);
    for key in 0..12_u8 {
        let mut config = cluster.config();
        // Otherwise it goes to another node in the end.
        config.silence_timeout = Duration::from_mins(10);
        let keyspace = Client::connect(config).await.unwrap().keyspace("k");
        let write = tokio::spawn(keyspace.put(vec![key], vec![7; 100_000]).send());
        let asked = cluster.asked().await;
        assert_eq!([NodeId(asked.node)], cluster.home_of(&[key], 1)[..]);
        asked.answer(&written(1));
        soon(write).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn headers_and_time_travel_both_ways() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_517_363_399_650);
    let put = keyspace.put("key", "{}").header("content-type", "application/json");
    let put = put.header("a", "1").produced_at(time).header("a", "2");
    let write = tokio::spawn(put.clone().send());
    let asked = cluster.asked().await;
    let Request::Write { attributes, .. } = &asked.request else { panic!("{:?}", asked.request) };
    asked.answer(&written(1));
    soon(write).await.unwrap().unwrap();

    let read = tokio::spawn(keyspace.get("key").send());
    let version = starling_wire::Version { attributes: attributes.clone(), ..version(1, b"{}") };
    cluster.asked().await.answer(&Response::Value { version: Some(version) });
    let version = soon(read).await.unwrap().unwrap().unwrap();
    assert_eq!(version.produced_at(), Some(time));
    assert_eq!(version.header("content-type").unwrap(), "application/json");
    let names: Vec<_> = version.attributes.headers.iter().map(|(name, _)| &name[..]).collect();
    assert_eq!(
        (names, &version.header("a").unwrap()[..]),
        (vec!["content-type", "a", "a"], &b"2"[..])
    );

    let error = put.header("large", vec![0; 65_535]).await.unwrap_err();
    assert_eq!(error.wire().unwrap().code, ErrorCode::Malformed);
}

fn row(key: &str) -> Row {
    Row { key: Blob::from(key.as_bytes().to_vec()), version: version(1, key.as_bytes()) }
}

#[tokio::test]
async fn scans_go_on_at_the_cursor() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let all = tokio::spawn(keyspace.scan("").page_size(2).collect());
    let at = |partition, key: &str| Cursor {
        partition,
        after: Some(Blob::from(key.as_bytes().to_vec())),
    };
    let pages = [
        (None, vec![row("a"), row("b")], Some(at(1, "b"))),
        (Some(at(1, "b")), vec![], Some(at(7, "c"))),
        (Some(at(7, "c")), vec![row("d")], None),
    ];
    for (from, rows, cursor) in pages {
        let asked = cluster.asked().await;
        match &asked.request {
            Request::Scan { cursor, limit, .. } => assert_eq!((cursor, limit), (&from, &2)),
            other => panic!("{other:?}"),
        }
        asked.answer(&Response::Page { rows: List(rows), cursor });
    }
    let keys: Vec<_> = soon(all).await.unwrap().unwrap().into_iter().map(|row| row.key).collect();
    assert_eq!(keys, ["a", "b", "d"]);

    // A node that repeats a page would keep the client in a loop.
    let all = tokio::spawn(keyspace.scan("").collect());
    cluster.asked().await.answer(&Response::Page { rows: List(vec![]), cursor: Some(at(3, "a")) });
    cluster.asked().await.answer(&Response::Page { rows: List(vec![]), cursor: Some(at(3, "a")) });
    assert!(matches!(soon(all).await.unwrap(), Err(ClientError::Protocol { .. })));
}

#[tokio::test]
async fn histories_go_on_after_the_last_stamp() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    for newest_first in [false, true] {
        let history = keyspace.history("key").from(stamp(1)).to(stamp(9)).page_size(2);
        let history = if newest_first { history.newest_first() } else { history };
        let all = tokio::spawn(history.collect());
        let order = if newest_first { [8, 5, 2] } else { [2, 5, 8] };
        let mut from_to = Vec::new();
        for (page, more) in [(&order[..2], true), (&order[2..], false)] {
            let asked = cluster.asked().await;
            match &asked.request {
                Request::History { from, to, .. } => from_to.push((from.0, to.0)),
                other => panic!("{other:?}"),
            }
            let versions = page.iter().map(|&at| version(at, b"v")).collect();
            asked.answer(&Response::History { versions, more });
        }
        let (from, to) = from_to[1];
        if newest_first {
            assert!(from == stamp(1) && stamp(2) < to && to < stamp(5), "{to}");
        } else {
            assert!(stamp(5) < from && from < stamp(8) && to == stamp(9), "{from}");
        }
        let versions = soon(all).await.unwrap().unwrap();
        let stamps: Vec<_> = versions.into_iter().map(|version| version.stamp).collect();
        assert_eq!(stamps, order.map(stamp));
    }
}

#[tokio::test]
async fn an_answer_of_another_kind_is_a_breach_of_protocol() {
    let mut cluster = Cluster::start(1, 1);
    let keyspace = cluster.connect().await.keyspace("k");
    let write = tokio::spawn(keyspace.put("key", "payload").timeout(LONG).send());
    cluster.asked().await.answer(&Response::Value { version: None });
    let error = soon(write).await.unwrap().unwrap_err();
    assert!(matches!(error, ClientError::Protocol { node: NodeId(1), .. }), "{error}");
    assert_eq!(error.kind(), ErrorKind::Unknown);
}

#[tokio::test]
async fn a_payload_over_the_nodes_limit_is_refused_before_it_is_sent() {
    let mut cluster = Cluster::start(1, 1);
    let client = cluster.connect().await;
    let size = usize::try_from(PAYLOAD_SIZE_MAX).unwrap();
    let error = soon(client.keyspace("k").put("key", vec![7; size + 1]).send()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ChangeRequest);
    assert!(error.to_string().contains(&PAYLOAD_SIZE_MAX.to_string()), "{error}");
    assert!(cluster.nobody_asked());
    let write = tokio::spawn(client.keyspace("k").put("key", vec![7; size]).send());
    cluster.asked().await.answer(&written(1));
    soon(write).await.unwrap().unwrap();
}

#[tokio::test]
async fn nodes_that_do_not_know_all_keyspaces_deny_none() {
    let cluster = Cluster::start(2, 2);
    let mut forgotten = Vec::new();
    cluster.forget_keyspaces(&mut forgotten);
    let client = cluster.connect().await;
    let listing = tokio::spawn({
        let client = client.clone();
        async move { client.keyspaces().await }
    });
    let subscribing = tokio::spawn(client.keyspace("k").changes().subscribe());
    tokio::time::sleep(Duration::from_millis(150)).await;
    assert!(!listing.is_finished() && !subscribing.is_finished());
    cluster.forget_keyspaces(&mut forgotten);
    assert_eq!(soon(listing).await.unwrap().unwrap().len(), 1);
    subscribing.abort();
}
