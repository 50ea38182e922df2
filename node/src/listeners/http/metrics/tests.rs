//! Values of metrics, and the format of the text.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_wire::codec::List;
use starling_wire::{
    CertificateStatus, DamageStatus, DiskStage, DiskStatus, MemberInfo, PeerHints, Response,
    StorageStatus,
};

use super::*;
use crate::handle::metrics::{Asked, Metrics};

fn status() -> NodeStatus {
    let member = |node, liveness| MemberInfo {
        node: NodeId(node).into(),
        address: "192.0.2.1:7400".into(),
        zone: "a".into(),
        weight: 1,
        liveness,
    };
    NodeStatus {
        node: NodeId(1).into(),
        version: "0.1.0".into(),
        cluster: "my \"own\"".into(),
        uptime_ms: 1_500,
        clock: 0,
        wall_ms: 0,
        wall_ahead_ms: -250,
        members: vec![member(1, Liveness::Alive), member(2, Liveness::Dead)].into(),
        storage: StorageStatus { tables: 3, table_bytes: 4_096, ..StorageStatus::default() },
        hints: vec![PeerHints { target: NodeId(2).into(), pending: 5, bytes: 640 }].into(),
        writes: 1,
        reads: 1,
        read_repairs: 2,
        hints_delivered: 3,
        hints_lost: 4,
        anti_entropy_events: 5,
        overloaded: 6,
        in_flight: 7,
        subscriptions: 8,
        log_delay_ms: 9,
        certificate: CertificateStatus { until_s: 1_800_000_000, authorities: 1 },
        disk: DiskStatus {
            id: 9,
            stage: DiskStage::CatchingUp,
            percent: 40,
            waits_for: vec![NodeId(2).into(), NodeId(3).into()].into(),
            lost: List::default(),
        },
        damage: DamageStatus::default(),
    }
}

fn observed(status: Result<Box<NodeStatus>, String>) -> Observed {
    let mut requests = RequestMetrics::default();
    let get = Asked { kind: "get", level: "quorum" };
    for took_us in [90, 2_000, 20_000_000] {
        requests.answered(get, &Response::Value { version: None }, took_us);
    }
    let metrics = Metrics { requests, client_connections: [2, 3], peers: 1, ..Metrics::default() };
    Observed {
        metrics,
        status,
        health: NodeHealth::default(),
        has_given_up_duties: false,
        usage: None,
        memory_bytes_max: Some(512 << 20),
        backups: vec![("orders".to_owned(), 1500)],
        standbys: vec![("stock".to_owned(), 2500)],
    }
}

/// Samples by name and labels. Checks that each metric appears once, with its samples after its
/// type.
fn parse(text: &str) -> BTreeMap<&str, f64> {
    let (mut metrics, mut samples) = (BTreeSet::new(), BTreeMap::new());
    let mut current = ("", "");
    for line in text.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').unwrap();
            assert!(help.ends_with('.'), "{line}");
            assert!(metrics.insert(name), "{name} is there twice");
            current = (name, "");
            continue;
        }
        if let Some(of) = line.strip_prefix("# TYPE ") {
            let (name, of) = of.split_once(' ').unwrap();
            assert_eq!(current, (name, ""));
            assert_eq!(of == "counter", name.ends_with("_total"), "{name}");
            current = (name, of);
            continue;
        }
        let (sample, value) = line.rsplit_once(' ').unwrap();
        let name = sample.split('{').next().unwrap();
        let suffix = name.strip_prefix(current.0).unwrap();
        let suffixes: &[&str] =
            if current.1 == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
        assert!(suffixes.contains(&suffix), "{line}");
        assert!(
            samples.insert(sample, value.parse().unwrap()).is_none(),
            "{sample} is there twice"
        );
    }
    samples
}

#[test]
fn metrics_are_in_base_units_and_histograms_add_up() {
    let lags = Lags::from([(("g".to_owned(), "orders".to_owned()), 12)]);
    let text = render(&observed(Ok(Box::new(status()))), &lags, &Lags::new());
    let samples = parse(&text);
    for (sample, value) in [
        (r#"starling_requests_total{kind="get",level="quorum",outcome="ok"}"#, 3.0),
        (r#"starling_request_duration_seconds_bucket{kind="get",le="0.0001"}"#, 1.0),
        (r#"starling_request_duration_seconds_bucket{kind="get",le="0.0025"}"#, 2.0),
        (r#"starling_request_duration_seconds_bucket{kind="get",le="10"}"#, 2.0),
        (r#"starling_request_duration_seconds_bucket{kind="get",le="+Inf"}"#, 3.0),
        (r#"starling_request_duration_seconds_count{kind="get"}"#, 3.0),
        (r#"starling_request_duration_seconds_sum{kind="get"}"#, 20.002_09),
        (r#"starling_node_info{cluster="my \"own\"",node="1",version="0.1.0"}"#, 1.0),
        (r#"starling_members{state="dead"}"#, 1.0),
        (r#"starling_hints_pending{target="2"}"#, 5.0),
        (r#"starling_disk_bytes{holds="tables"}"#, 4_096.0),
        (r#"starling_disk_bytes{holds="hints"}"#, 640.0),
        ("starling_clock_offset_seconds", -0.25),
        ("starling_uptime_seconds", 1.5),
        ("starling_disk_complete_ratio", 0.4),
        ("starling_certificate_expiry_timestamp_seconds", 1_800_000_000.0),
        (r#"starling_client_connections{protocol="kafka"}"#, 3.0),
        (r#"starling_group_lag_events{group="g",keyspace="orders"}"#, 12.0),
        ("starling_ready", 0.0),
    ] {
        let found = samples.get(sample).unwrap_or_else(|| panic!("{sample} is missing:\n{text}"));
        assert!((found - value).abs() < 1e-9, "{sample} is {found}");
    }
}

#[test]
fn requests_are_counted_even_if_the_node_tells_nothing() {
    let text =
        render(&observed(Err("the node is stopping".to_owned())), &Lags::new(), &Lags::new());
    let samples = parse(&text);
    assert!(samples.contains_key(r#"starling_request_duration_seconds_count{kind="get"}"#));
    assert!(!samples.contains_key("starling_tables"), "{text}");
}

#[test]
fn a_node_is_ready_if_its_disk_is_complete_and_works() {
    let ready = |change: fn(&mut NodeStatus)| {
        let mut status = status();
        change(&mut status);
        observed(Ok(Box::new(status))).ready()
    };
    let why = ready(|_| ()).unwrap_err();
    assert_eq!(why, "the node copies what its disk lacks: 40 %; it waits for nodes 2, 3");
    assert_eq!(ready(|status| status.disk.stage = DiskStage::Complete), Ok(()));
    let poisoned = ready(|status| {
        status.disk.stage = DiskStage::Complete;
        status.storage.poisoned = true;
    });
    assert!(poisoned.unwrap_err().contains("restart the node"));
    let full = ready(|status| {
        status.disk.stage = DiskStage::Complete;
        status.storage.full = true;
    });
    assert_eq!(full.unwrap_err(), "the disk is full: free some space");
    let stopping = observed(Err("the node is stopping".to_owned())).ready();
    assert_eq!(stopping.unwrap_err(), "the node is stopping");
}

#[test]
fn a_node_whose_logs_lack_records_is_ready_and_says_what_it_keeps() {
    let mut status = status();
    (status.disk.percent, status.disk.waits_for) = (99, List::default());
    let mut observed = observed(Ok(Box::new(status)));
    assert!(observed.ready().is_err());
    let (mut usage, mut kept) = (NodeUsage::default(), KeyspaceUsage::default());
    (kept.name, kept.lacking_logs, kept.age_ms_max) = ("orders".into(), 2, Some(1500));
    let mut dropped = kept.clone();
    dropped.is_hidden = true;
    usage.keyspaces = vec![dropped, kept].into();
    observed.usage = Some(usage);
    let text = render(&observed, &Lags::new(), &Lags::new());
    let samples = parse(&text);
    for (sample, value) in [
        ("starling_ready", 1.0),
        (r#"starling_keyspace_lacking_logs{keyspace="orders"}"#, 2.0),
        (r#"starling_keyspace_retention_seconds{keyspace="orders"}"#, 1.5),
    ] {
        assert!((samples[sample] - value).abs() < 1e-9, "{text}");
    }
}

#[test]
fn a_node_is_not_ready_with_an_expired_certificate_a_stalled_disk_or_without_logins() {
    let ready = |change: fn(&mut Observed)| {
        let mut status = NodeStatus { wall_ms: 100_000, ..status() };
        status.disk.stage = DiskStage::Complete;
        let mut observed = observed(Ok(Box::new(status)));
        change(&mut observed);
        observed.ready().err().unwrap_or_default()
    };
    assert_eq!(ready(|it| it.health.certificates = [("node".into(), 100)].into()), "");
    assert_eq!(ready(|it| it.health.certificates = [("authority".into(), 99)].into()), "");
    assert!(ready(|it| it.health.certificates = [("node".into(), 99)].into()).contains("expired"));
    assert!(ready(|it| it.health.certificates = [("http".into(), 99)].into()).contains("tls_cert"));
    assert!(ready(|it| it.has_given_up_duties = true).contains("stalled"));
    assert_eq!(ready(|it| it.health.status_overdue_ms = 1500), "");
    assert!(ready(|it| it.health.status_overdue_ms = 4000).contains("not answered for 4 s"));
    assert_eq!(ready(|it| it.health.refusal = Some("no logins".to_owned())), "no logins");
}

#[test]
fn the_health_is_shown_and_the_old_figures_of_a_stalled_disk_are_not() {
    let mut observed = observed(Ok(Box::new(status())));
    let health = &mut observed.health;
    health.stalled = [NodeId(1)].into();
    health.status_overdue_ms = 1000;
    health.cut_links = [NodeId(2), NodeId(3)].into();
    health.standstill = Some("it waits".to_owned());
    health.certificates = [("authority".into(), 7), ("http".into(), 9)].into();
    let text = render(&observed, &Lags::new(), &Lags::new());
    let samples = parse(&text);
    for (sample, value) in [
        ("starling_disk_stalled", 1.0),
        ("starling_links_cut", 2.0),
        ("starling_ring_standstill", 1.0),
        ("starling_certificate_expiry_timestamp_seconds", 7.0),
        (r#"starling_certificate_kind_expiry_timestamp_seconds{certificate="http"}"#, 9.0),
    ] {
        assert!((samples[sample] - value).abs() < 1e-9, "{text}");
    }
    assert!(!samples.contains_key("starling_disk_free_bytes"), "{text}");
}
