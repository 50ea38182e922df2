//! The table of ordinary clusters, and of those with the longest names and the worst troubles.

use std::collections::BTreeMap;

use starling_client::{KeyspaceUsage, Liveness, NodeHealth, NodeUsage, Topology};
use starling_node::status::disk_text;
use starling_wire::codec::List;
use starling_wire::{
    CertificateStatus, DamageStatus, DamagedPlace, DiskStatus, FoundBy, PeerHints, StorageStatus,
};

use super::*;

const IPV6: &str = "[2001:db8a:85a3:1234:5678:8a2e:1370:7334]:17400";

fn member(node: u64, address: &str, zone: &str) -> MemberInfo {
    let (node, address, zone) = (NodeId(node).into(), address.into(), zone.into());
    MemberInfo { node, address, zone, weight: 1, liveness: Liveness::Alive }
}

fn healthy(member: &MemberInfo) -> NodeStatus {
    NodeStatus {
        node: member.node,
        version: "1.0.0".into(),
        cluster: "shop".into(),
        uptime_ms: 3_725_000,
        clock: 0,
        wall_ms: 0,
        wall_ahead_ms: 0,
        members: vec![member.clone(); 2].into(),
        storage: StorageStatus {
            changes_end: 1707,
            wal_bytes: 3 << 20,
            cache_bytes: 2048,
            ..StorageStatus::default()
        },
        hints: List::default(),
        writes: 0,
        reads: 0,
        read_repairs: 0,
        hints_delivered: 0,
        hints_lost: 0,
        anti_entropy_events: 0,
        overloaded: 0,
        in_flight: 0,
        subscriptions: 0,
        log_delay_ms: 0,
        certificate: CertificateStatus { until_s: 2_000_000_000, authorities: 1 },
        disk: DiskStatus {
            id: 1,
            stage: DiskStage::Complete,
            percent: 0,
            waits_for: List::default(),
            lost: List::default(),
        },
        damage: DamageStatus::default(),
    }
}

/// A node with every trouble, and `name` wherever it reports a text.
fn troubled(member: &MemberInfo, name: &str) -> NodeStatus {
    let place =
        DamagedPlace { file: name.into(), offset: 7, what: name.into(), found_by: FoundBy::Scrub };
    let healthy = healthy(member);
    NodeStatus {
        uptime_ms: u64::MAX,
        wall_ahead_ms: 1500,
        hints_lost: 3,
        log_delay_ms: 60_000,
        storage: StorageStatus {
            changes_end: u64::MAX,
            table_bytes: u64::MAX,
            memtable_bytes: u64::MAX,
            pressure: 1,
            poisoned: true,
            full: true,
            ..healthy.storage
        },
        hints: vec![PeerHints { target: member.node, pending: 2, bytes: 0 }].into(),
        certificate: CertificateStatus { until_s: 1, authorities: 2 },
        disk: DiskStatus { lost: vec![name.into()].into(), ..healthy.disk.clone() },
        damage: DamageStatus { places: 1, latest: vec![place].into(), ..DamageStatus::default() },
        ..healthy
    }
}

fn table(cluster: &str, members: &[MemberInfo], statuses: Vec<NodeStatus>) -> String {
    render(&seen(cluster, members, statuses))
}

fn seen(cluster: &str, members: &[MemberInfo], statuses: Vec<NodeStatus>) -> Seen {
    let topology = Topology {
        cluster: cluster.into(),
        node: members[0].node,
        epoch: 1,
        epoch_digest: 0,
        partitions: 1024,
        members: members.to_vec().into(),
        payload_size_max: 0,
        time_ms: 0,
        tables: List::default(),
    };
    let (releases, users, usage) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    let health = BTreeMap::new();
    Seen {
        topology,
        members: members.to_vec(),
        statuses,
        releases,
        users,
        usage,
        health,
        ring: None,
        processes: [].into(),
        imbalances: Vec::new(),
    }
}

#[test]
fn each_member_has_a_row_and_common_remarks_share_a_line() {
    let mut members = [1, 2, 3].map(|node| member(node, &format!("10.0.0.{node}:7400"), ""));
    members[1].liveness = Liveness::Dead;
    let expected = "\
cluster shop, epoch 1, 1024 ring partitions, 3 members

NODE  ADDRESS        STATE         UP     SEES  CHANGES   ON DISK    MEMORY
1     10.0.0.1:7400  complete   1h 2m  2 alive     1707  3.00 MiB  2.00 KiB
2     10.0.0.2:7400  NO ANSWER
3     10.0.0.3:7400  complete   1h 2m  2 alive     1707  3.00 MiB  2.00 KiB

nodes 1, 3: certificate until 2033-05-18
node 2: does not answer (dead)
";
    assert_eq!(table("shop", &members, vec![healthy(&members[0]), healthy(&members[2])]), expected);
}

#[test]
fn a_column_that_does_not_fit_moves_below_its_row() {
    let members = [member(1, IPV6, "eu-central-1a")];
    let text = table("shop", &members, vec![healthy(&members[0])]);
    assert!(text.contains("\n1     eu-central-1a  complete  "), "{text}");
    assert!(text.contains(&format!("KiB\n    address {IPV6}\n")), "{text}");
}

#[test]
fn any_names_and_numbers_fit_and_no_warning_is_lost() {
    let squeezed = |text: &str| text.replace([' ', '\n'], "");
    for part in ["z", "東", "a b", " ", "\u{1b}[2J\u{9b}\r\n"] {
        for name in (0..120).step_by(7).map(|times| part.repeat(times)) {
            let members = [member(u64::MAX, IPV6, &name), member(2, &name, "")];
            let status = troubled(&members[0], &name);
            let text = table(&name, &members, vec![status.clone()]);
            for line in text.split('\n') {
                assert!(columns::width(line) <= columns::WIDTH, "{text}");
                assert!(!line.contains(char::is_control), "{text:?}");
            }
            assert!(text.contains(IPV6), "{text}");
            let (all, lost) = (squeezed(&text), printable(disk_text(&status.disk).as_bytes()));
            for warning in text::remarks(&status).into_iter().chain([lost]) {
                assert!(all.contains(&squeezed(&warning)), "{warning}\n{text}");
            }
        }
    }
}

#[test]
fn the_warnings_keep_the_words_and_the_order_that_programs_read() {
    assert_eq!(
        text::remarks(&troubled(&member(1, "", ""), "x")).join(", "),
        "slows writes down until compaction has caught up, holds 2 hints, had no room for 3 hints, \
         clock 1.5 s ahead of the cluster: correct it, REFUSES WRITES after a failed sync: check \
         its disk and restart it, DISK FULL, 0 B free: free some space, its change stream is 1m \
         behind, CERTIFICATE EXPIRES on 1970-01-01: replace it (`starling cert node`), trusts 2 \
         authorities, DAMAGED in 1 place, the latest x at 7 (x): damaged data is not served; stop \
         the node and run `starling storage verify`"
    );
}

#[test]
fn logs_that_lack_records_or_stand_still_are_serious_and_those_that_gave_way_are_not() {
    let members = [member(1, "192.0.2.1:7400", "")];
    let mut status = NodeStatus { log_delay_ms: 61_000, ..healthy(&members[0]) };
    (status.disk.stage, status.disk.percent) = (DiskStage::CatchingUp, 99);
    let (mut usage, mut kept) = (NodeUsage::default(), KeyspaceUsage::default());
    (kept.name, kept.lacking_logs, kept.files_given_up) = ("orders".into(), 1, 2);
    usage.keyspaces = vec![kept].into();
    let mut seen = seen("shop", &members, vec![status]);
    seen.usage.insert(NodeId(1), usage);
    let findings = seen.findings(0);
    let found: Vec<_> = findings.iter().map(|it| (it.is_serious, it.problem.as_str())).collect();
    let expected = [
        (true, "node 1 is fetching records that the logs of orders lack"),
        (true, "a log of node 1 has stood still for 61 s"),
        (false, "node 1 has removed old records of orders early, because its disk was full"),
    ];
    assert_eq!(found, expected);
    let table = render(&seen);
    assert!(table.contains("fetching records") && table.contains("has removed old"), "{table}");
}

#[test]
fn the_health_is_told_also_of_a_silent_node_and_of_a_spare() {
    let members = [1, 2].map(|node| member(node, "192.0.2.1:7400", ""));
    let mut seen = seen("shop", &members, vec![healthy(&members[0])]);
    let mut first = NodeHealth::default();
    first.stalled = [NodeId(2)].into();
    first.cut_links = [NodeId(3)].into();
    first.sync_mean_us = 250_000;
    first.certificates = [("authority".to_owned(), 86_400)].into();
    first.settings = [("access.enabled".to_owned(), "true".to_owned())].into();
    let mut spare = NodeHealth::default();
    spare.standstill = Some("it waits\u{1b}".to_owned());
    spare.settings = [("access.enabled".to_owned(), "false".to_owned())].into();
    seen.health = [(NodeId(1), first), (NodeId(3), spare)].into();
    let findings = seen.findings(0);
    let found: Vec<_> = findings.iter().map(|it| (it.is_serious, it.problem.as_str())).collect();
    let expected = [
        (false, "node 1 has slow syncs, of 250 ms on average"),
        (true, "node 1 cannot reach node 3, although other nodes can"),
        (false, "node 1 trusts an authority whose certificate expires on 1970-01-02"),
        (true, "node 2 has a stalled disk"),
        (true, "node 2 does not answer"),
        (true, "node 3 holds up the change of the ring, because it waits\u{1b}"),
        (true, "node 3 differs from node 1 in access.enabled (false, not true)"),
    ];
    assert_eq!(found, expected);
    for text in [render(&seen), text::render(&seen)] {
        for words in ["slow syncs", "cannot reach", "expired on", "stalled disk", "access.enabled"]
        {
            assert!(text.contains(words), "{words}\n{text}");
        }
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }
}

#[test]
fn a_node_that_exceeds_its_memory_gets_a_warning() {
    let members = [member(1, "192.0.2.1:7400", "")];
    let mut seen = seen("shop", &members, vec![healthy(&members[0])]);
    for (bytes, is_warned) in [(512 << 20, false), (513 << 20, true)] {
        let mut process = starling_wire::NodeProcess::default();
        (process.memory_bytes, process.memory_bytes_max) = (Some(bytes), Some(512 << 20));
        seen.processes.insert(NodeId(1), process);
        assert_eq!(render(&seen).contains("more memory than node.memory_bytes"), is_warned);
    }
}
