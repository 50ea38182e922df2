//! A sample of every message between clients and nodes. Releases have frozen their bytes: add
//! samples, and change none.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Marks;
use starling_wire::codec::bincode;
use starling_wire::{
    Action, Attributes, CertificateStatus, Change, ChangesCursor, ChangesFrom, ChangesItem,
    ChangesRequest, Condition, Cursor, DamageStatus, DamagedPlace, DiskStage, DiskStatus,
    Durability, ErrorCode, Expectation, FoundBy, GroupMember, GroupOffset, GroupProtocol,
    GroupRefusal, GroupRequest, GroupResponse, GroupState, Header, ImportRequest, ImportState,
    KeyEvents, KeyspaceInfo, KeyspaceSetting, KeyspaceSettings, Level, Liveness, LogBatch,
    LogEvent, LogFrom, LogItem, LogRequest, LogRetention, MemberInfo, NewEvent, NodeStatus,
    PeerHints, Provenance, ReleaseInfo, Request, RequestId, Response, RingTable, Row,
    StorageStatus, Topology, UsersStatus, Version, WireAttributes, WireError,
};

use crate::{contracts, ring, selections, standbys};
use starling_wire::{Demand, KeyspaceLoad, LoadSample, NodeLoad, Served};
use starling_wire::{KeyspaceUsage, Layout, NodeProcess, NodeUsage, Topic};

/// Is shown each sample, with the name of its type.
pub(crate) trait Visitor {
    fn visit<T: bincode::Encode + std::fmt::Debug>(&mut self, name: &'static str, message: &T);
}

const NUMBERS: [u64; 5] = [7, 250, 251, 70_000, u64::MAX];

/// A time and a header.
fn attributes() -> WireAttributes {
    let headers = vec![("content-type".to_owned(), Some("text/csv".into()))];
    let attributes = Attributes { produced_ms: Some(NUMBERS[3]), headers };
    WireAttributes(attributes.encode().expect("they are short"))
}

fn stamp(ms: u64) -> Stamp {
    Stamp::new(HybridTime::new(ms, 1), NodeId(300))
}

fn version() -> Version {
    Version {
        stamp: stamp(5).into(),
        request: RequestId { client: NUMBERS[3], sequence: NUMBERS[2] },
        action: Action::Put,
        attributes: attributes(),
        payload: b"paid".to_vec().into(),
    }
}

fn layout_requests() -> Vec<Request> {
    let key = || b"order/7".to_vec().into();
    let range = Request::Range {
        keyspace: "orders".into(),
        prefix: key(),
        from: key(),
        before: Some(key()),
        descending: true,
        limit: 1000,
        deletes: false,
        level: None,
    };
    let creates =
        layouts().map(|layout| Request::KeyspaceCreateWith { settings: settings(), layout });
    let expiring =
        Request::KeyspaceCreateExpiring { settings: settings(), layout: layouts()[0], ttl_ms: 300 };
    creates.into_iter().chain([Request::KeyspaceLayouts, range, expiring, Request::Usage]).collect()
}

fn layouts() -> [Layout; 2] {
    let topic =
        Topic { first_partitions: 6, compaction_lag_ms: Some(NUMBERS[3]), ..Topic::new(300) };
    [Layout { separator: Some(b'#'), topic: None }, Layout { separator: None, topic: Some(topic) }]
}

fn settings() -> KeyspaceSettings {
    let name = "orders".into();
    KeyspaceSettings { name, history_versions_max: Some(300), ..KeyspaceSettings::default() }
}

fn writes() -> Vec<Request> {
    let levels = [
        None,
        Some(Level::One),
        Some(Level::Two),
        Some(Level::Quorum),
        Some(Level::All),
        Some(Level::Count(3)),
        Some(Level::Any),
    ];
    let write = |level: Option<Level>| Request::Write {
        keyspace: "orders".into(),
        key: b"order/7".to_vec().into(),
        action: if level == Some(Level::One) { Action::Delete } else { Action::Put },
        attributes: level.map_or_else(WireAttributes::default, |_| attributes()),
        payload: vec![1; 300].into(),
        level,
        durability: level.map(|_| Durability::Interval),
        condition: match level {
            Some(Level::Two) => Some(Condition::Absent),
            Some(Level::All) => Some(Condition::Version(stamp(1).into())),
            _ => None,
        },
    };
    levels.into_iter().map(write).collect()
}

fn requests() -> Vec<Request> {
    let (keyspace, key) = (|| "orders".into(), || b"order/7".to_vec().into());
    let cursor = Some(Cursor { partition: 3, after: Some(key()) });
    let changes = vec![
        KeyspaceSetting::Replication(3),
        KeyspaceSetting::WriteLevel(Level::All),
        KeyspaceSetting::ReadLevel(Level::Count(1)),
        KeyspaceSetting::Durability(Durability::Sync),
        KeyspaceSetting::HistoryVersionsMax(None),
        KeyspaceSetting::HistoryAgeMsMax(Some(NUMBERS[3])),
        KeyspaceSetting::LogRetention(LogRetention::Node),
        KeyspaceSetting::LogRetention(LogRetention::AgeMs(NUMBERS[3])),
        KeyspaceSetting::LogRetention(LogRetention::Forever),
        KeyspaceSetting::LogBytes(Some(NUMBERS[3])),
    ];
    let mut requests: Vec<Request> = writes();
    requests.extend([
        Request::Get { keyspace: keyspace(), key: key(), at: Some(stamp(1).into()), level: None },
        Request::History {
            keyspace: keyspace(),
            key: key(),
            from: stamp(1).into(),
            to: stamp(2).into(),
            descending: true,
            limit: 1000,
            level: None,
        },
        Request::Scan {
            keyspace: keyspace(),
            prefix: key(),
            cursor,
            limit: 1000,
            deletes: false,
            level: None,
        },
        Request::Topology { tables: true },
        Request::Status,
        Request::KeyspaceCreate { settings: settings() },
        Request::KeyspaceList,
        Request::KeyspaceAlter { name: keyspace(), settings: changes.into() },
        Request::KeyspaceDrop { name: keyspace(), id: Some(NUMBERS[4]) },
    ]);
    let (source, events) = (NUMBERS[3], vec![Row { key: key(), version: version() }].into());
    let steps = [
        ImportRequest::State,
        ImportRequest::Begin { source },
        ImportRequest::Events { source, events },
        ImportRequest::End { source },
    ];
    requests.push(Request::Release);
    requests.extend(steps.map(|request| Request::Import { keyspace: keyspace(), id: 7, request }));
    let group = |request| Request::Group { group: "billing".into(), request };
    requests.extend(group_requests().into_iter().map(group));
    requests.extend(ring::requests().into_iter().map(Request::Ring));
    requests.extend([Request::Users, Request::Load, Request::Process]);
    requests.extend(requests_of_protocol_4());
    requests.extend(crate::transactions::requests_of_protocol_5());
    requests.extend(layout_requests());
    requests.extend(crate::backup::requests(&Row { key: key(), version: version() }));
    let (action, payload) = (Action::Put, b"paid".to_vec().into());
    let events = vec![NewEvent { action, attributes: attributes(), payload }];
    let of_key =
        |expected| KeyEvents { key: b"k".to_vec().into(), expected, events: events.clone().into() };
    let version = Expectation::Version(stamp(5).into());
    let keys =
        [Expectation::Any, Expectation::Absent, version, Expectation::Revision(7)].map(of_key);
    requests.push(Request::Append { keyspace: "orders".into(), keys: keys.to_vec().into() });
    requests.extend(crate::erasing::requests(self::version().stamp));
    requests.extend(crate::fields::requests(&self::version()));
    requests.extend([crate::retries::request(), crate::counts::request()]);
    [requests, selections::requests(), contracts::requests(), standbys::requests()].concat()
}

fn requests_of_protocol_4() -> Vec<Request> {
    [
        &crate::facts::requests()[..],
        &crate::options::requests(),
        &crate::queues::requests(),
        &crate::transactions::requests(),
    ]
    .concat()
}

fn responses_of_protocol_4() -> Vec<Response> {
    [
        &crate::facts::responses()[..],
        &crate::options::responses(),
        &crate::queues::responses(),
        &crate::transactions::responses(),
    ]
    .concat()
}

fn group_offset() -> GroupOffset {
    let (keyspace, note) = ("orders".into(), "checked".into());
    GroupOffset { keyspace, id: NUMBERS[4], partition: 300, offset: NUMBERS[3], note }
}

fn group_requests() -> Vec<GroupRequest> {
    let (member, instance) = (|| "ann-1".into(), || Some("ann".into()));
    let protocol = GroupProtocol { name: "range".into(), metadata: vec![1, 2].into() };
    vec![
        GroupRequest::Join {
            member: member(),
            instance: instance(),
            client: "ann".into(),
            kind: "consumer".into(),
            protocols: vec![protocol].into(),
            session_ms: 10_000,
            rebalance_ms: 60_000,
        },
        GroupRequest::Sync {
            member: member(),
            generation: 300,
            assignments: vec![(member(), vec![3].into())].into(),
        },
        GroupRequest::Heartbeat { member: member(), generation: 3 },
        GroupRequest::Leave { member: member(), instance: instance() },
        GroupRequest::Commit {
            member: Some((member(), 3)),
            offsets: vec![group_offset(), group_offset()].into(),
        },
        GroupRequest::Offsets,
        GroupRequest::Describe,
        GroupRequest::Delete,
        GroupRequest::List,
        GroupRequest::Introduce { client: "ann".into(), session_ms: 300 },
    ]
}

fn group_responses() -> Vec<GroupResponse> {
    use GroupRefusal::{
        Full, Moved, NotEmpty, OldGeneration, OtherProtocol, Rebalancing, Replaced, UnknownGroup,
        UnknownMember,
    };
    let member = || GroupMember {
        member: "ann-1".into(),
        instance: None,
        client: "ann".into(),
        metadata: vec![1, 2].into(),
        assignment: vec![3].into(),
    };
    let described = |state| GroupResponse::Described {
        state,
        kind: "consumer".into(),
        protocol: "range".into(),
        members: vec![member(), member()].into(),
    };
    let states =
        [GroupState::Empty, GroupState::Joining, GroupState::Assigning, GroupState::Stable];
    let refusals = [
        Moved(Some(NodeId(300).into())),
        UnknownMember,
        OldGeneration,
        Rebalancing,
        OtherProtocol,
        Replaced,
        NotEmpty,
        UnknownGroup,
        Full,
    ];
    let mut responses: Vec<_> = states.map(described).into();
    responses.extend(refusals.map(GroupResponse::Refused));
    responses.extend([
        GroupResponse::Joined {
            member: "ann-1".into(),
            generation: 300,
            leader: "ann-1".into(),
            protocol: "range".into(),
            members: vec![member()].into(),
        },
        GroupResponse::Assigned(vec![3].into()),
        GroupResponse::Done,
        GroupResponse::Introduced("ann-1".into()),
        GroupResponse::Groups(vec!["billing".into()].into()),
        GroupResponse::Offsets(vec![group_offset()].into()),
    ]);
    responses
}

fn members() -> Vec<MemberInfo> {
    use Liveness::{Alive, Dead, Left, Suspect, Unknown};
    let member = |liveness| MemberInfo {
        node: NodeId(NUMBERS[2]).into(),
        address: "127.0.0.1:7400".into(),
        zone: "".into(),
        weight: 1,
        liveness,
    };
    [Alive, Suspect, Dead, Left, Unknown].map(member).into()
}

fn status(stage: DiskStage) -> NodeStatus {
    let place = |found_by| DamagedPlace {
        file: "tables/7".into(),
        offset: 4096,
        what: "crc".into(),
        found_by,
    };
    let found = [FoundBy::Start, FoundBy::Request, FoundBy::Work, FoundBy::Scrub];
    let hints = PeerHints { target: NodeId(2).into(), pending: NUMBERS[1], bytes: NUMBERS[4] };
    let waits_for = vec![NodeId(2).into()].into();
    NodeStatus {
        node: NodeId(1).into(),
        version: "0.1.0".into(),
        cluster: "starling".into(),
        uptime_ms: NUMBERS[0],
        clock: NUMBERS[1],
        wall_ms: NUMBERS[2],
        wall_ahead_ms: -1,
        members: members().into(),
        storage: StorageStatus { memtable_bytes: NUMBERS[3], ..StorageStatus::default() },
        hints: vec![hints].into(),
        writes: 1,
        reads: 2,
        read_repairs: 3,
        hints_delivered: 4,
        hints_lost: 5,
        anti_entropy_events: 6,
        overloaded: 7,
        in_flight: 8,
        subscriptions: 9,
        log_delay_ms: NUMBERS[2],
        certificate: CertificateStatus { until_s: NUMBERS[3], authorities: 1 },
        disk: DiskStatus {
            id: NUMBERS[4],
            stage,
            percent: 43,
            waits_for,
            lost: vec!["orders".into()].into(),
        },
        damage: DamageStatus {
            latest: found.map(place).into_iter().collect(),
            ..DamageStatus::default()
        },
    }
}

fn usage() -> NodeUsage {
    let (mut usage, mut kept) = (NodeUsage::default(), KeyspaceUsage::default());
    kept.name = "orders".into();
    [kept.lacking_logs, kept.table_bytes, kept.change_bytes, kept.archive_bytes, kept.id] = NUMBERS;
    (kept.oldest_ms, kept.age_ms_max, kept.node_bytes_max) = (Some(1 << 40), Some(300), Some(9));
    (kept.has_unenforced_bound, kept.files_given_up) = (true, 300);
    usage.files = vec![("tables".into(), NUMBERS[3])].into();
    usage.keyspaces = vec![kept].into();
    usage.missing_topics = vec!["clicks".into()].into();
    usage
}

fn responses() -> Vec<Response> {
    let tables = vec![RingTable { replication: 3, homes: vec![0, 0, 1, 0].into() }];
    let topology = Topology {
        cluster: "starling".into(),
        node: NodeId(1).into(),
        epoch: 1,
        epoch_digest: NUMBERS[4],
        partitions: 1024,
        members: members().into(),
        payload_size_max: 16 << 20,
        time_ms: NUMBERS[4],
        tables: tables.into(),
    };
    let row = Row { key: b"order/7".to_vec().into(), version: version() };
    let info = KeyspaceInfo { id: NUMBERS[4], settings: settings(), ring_partition: 7 };
    let stages = [
        DiskStage::Asking,
        DiskStage::New,
        DiskStage::CatchingUp,
        DiskStage::Complete,
        DiskStage::WithoutVotes,
    ];
    let statuses = stages.map(|stage| Response::Status(Box::new(status(stage))));
    let mut responses = Vec::from(statuses);
    responses.extend([
        Response::Written { stamp: stamp(1).into(), superseded: true, acks: 2, late: true },
        Response::Value { version: Some(version()) },
        Response::History { versions: vec![version(), version()].into(), more: false },
        Response::Page { rows: vec![row].into(), cursor: None },
        Response::Topology(topology),
        Response::KeyspaceCreated { nodes: 3 },
        Response::Usage(usage()),
        Response::KeyspaceLayouts {
            keyspaces: layouts().map(|it| (info.clone(), it, Some(300))).to_vec().into(),
            is_complete: true,
        },
        Response::Keyspaces { keyspaces: vec![info].into(), is_complete: true },
        Response::Error(WireError::new(ErrorCode::Overloaded, "later")),
        Response::NotKept { oldest: stamp(3).into() },
        Response::KeyspaceAltered { settings: settings(), nodes: 3 },
        Response::KeyspaceDropped { nodes: 3 },
        Response::Conflict { newest: Some(stamp(1).into()) },
        Response::Release(ReleaseInfo {
            version: "0.3.0".into(),
            commit: "1a2b3c4".into(),
            protocol: 2,
            format: 3,
            directory_format: 4,
            format_max: 5,
            format_newest: 6,
            waits_for: vec![NodeId(300).into()].into(),
        }),
        Response::Import {
            import: Some(ImportState { source: 7, began: NUMBERS[3], is_complete: true }),
            nodes: 3,
        },
    ]);
    responses.extend(group_responses().into_iter().map(Response::Group));
    responses.extend(ring::responses().into_iter().map(|it| Response::Ring(Box::new(it))));
    let users = UsersStatus { partitions: 16, unread: 1, stale: 2, age_ms: NUMBERS[3] };
    let mut process = NodeProcess::default();
    (process.http_url, process.memory_bytes) = (Some("http://db-1:7400".into()), Some(NUMBERS[3]));
    responses.extend([Response::Users(users), Response::Load(load()), Response::Process(process)]);
    let saved = Row { key: b"k".to_vec().into(), version: version() };
    responses.extend(crate::backup::responses(&saved));
    let (offset, revision) = (Some(NUMBERS[3]), None);
    responses.push(Response::Appended { partition: 3, stamp: stamp(5).into(), offset, revision });
    responses.extend(crate::erasing::responses(version().stamp));
    responses.extend(responses_of_protocol_4());
    [responses, responses_about_values()].concat()
}

fn responses_about_values() -> Vec<Response> {
    [
        crate::fields::responses(version()),
        selections::responses(version()),
        contracts::responses(),
        standbys::responses(),
        crate::retries::responses(version().stamp),
        crate::counts::responses(),
    ]
    .concat()
}

fn load() -> NodeLoad {
    let served = Served { count: 300, p50_us: 250, p99_us: 70_000 };
    let demand = Demand { reads: 300, writes: 2, refused: 1 };
    let keyspace = KeyspaceLoad {
        name: "orders".into(),
        partitions: vec![(5, demand)].into(),
        keys: vec![(5, b"order/7".to_vec().into(), demand)].into(),
    };
    NodeLoad {
        interval_ms: 2000,
        samples: vec![LoadSample { reads: served, writes: served, errors: 3 }].into(),
        window_ms: 7500,
        keyspaces: vec![keyspace].into(),
    }
}

fn items() -> Vec<ChangesItem> {
    use Provenance::{AntiEntropy, Expiry, Forgotten, Hint, Log, ReadRepair, Transfer, Write};
    let change = |provenance| Change {
        sequence: 7,
        keyspace: "orders".into(),
        key: b"order/7".to_vec().into(),
        partition: 5,
        version: version(),
        provenance,
        previous: Some(stamp(1).into()),
        again: None,
    };
    let (log, sequence) = (NUMBERS[4], NUMBERS[3]);
    let at = ChangesCursor { log, sequence };
    let ways = [Write, Hint, ReadRepair, AntiEntropy, Transfer, Expiry, Log, Forgotten];
    let changes = ways.map(change);
    vec![
        ChangesItem::Batch { changes: changes.into_iter().collect(), next: at, end: 9 },
        ChangesItem::Gap { from: at, to: at },
        ChangesItem::End { next: at },
        ChangesItem::Error(WireError::new(ErrorCode::Gap, "gone")),
    ]
}

fn log_items() -> Vec<LogItem> {
    let marks = Marks::LATE.with(Marks::AGAIN).into();
    let event =
        |offset| LogEvent { offset, key: b"order/7".to_vec().into(), version: version(), marks };
    let batch = |partition| LogBatch {
        partition,
        events: NUMBERS.map(event).into_iter().collect(),
        next: NUMBERS[3],
        end: NUMBERS[4],
        up_to: stamp(5).into(),
    };
    vec![
        LogItem::Batches(vec![batch(1), batch(300)].into()),
        LogItem::Gap { partition: 300, from: NUMBERS[1], to: NUMBERS[3] },
        LogItem::Refused { partition: 300, error: WireError::new(ErrorCode::NotHome, "no") },
        LogItem::End,
        LogItem::Error(WireError::new(ErrorCode::KeyspaceDropped, "gone")),
    ]
}

pub(crate) fn show_all(visitor: &mut impl Visitor) {
    let request = RequestId { client: 1, sequence: 2 };
    let header =
        Header { request, attempt: 0, timeout_ms: 5000, epoch: 1, observed: NUMBERS[4], until: 0 };
    visitor.visit("Header", &header);
    for request in &requests() {
        visitor.visit("Request", request);
    }
    for response in &responses() {
        visitor.visit("Response", response);
    }
    for item in &items() {
        visitor.visit("ChangesItem", item);
    }
    let cursor = ChangesCursor { log: 1, sequence: 2 };
    let froms = [
        ChangesFrom::Oldest,
        ChangesFrom::Now,
        ChangesFrom::Cursor(cursor),
        ChangesFrom::Stamp(stamp(1).into()),
    ];
    for from in froms {
        let (keyspace, prefix) = (Some("orders".into()), Vec::new().into());
        let partitions = Some((1, 300));
        let request = ChangesRequest { keyspace, prefix, partitions, from, follow: true };
        visitor.visit("ChangesRequest", &request);
    }
    for item in &log_items() {
        visitor.visit("LogItem", item);
    }
    let froms =
        [LogFrom::Earliest, LogFrom::Latest, LogFrom::Offset(300), LogFrom::Stamp(stamp(1).into())];
    let request = LogRequest {
        keyspace: NUMBERS[4],
        partitions: (0..).zip(froms).collect(),
        prefix: b"order/".to_vec().into(),
        action: Some(Action::Delete),
        hidden: false,
        watermarks: true,
        follow: true,
    };
    visitor.visit("LogRequest", &request);
    let (offset, newest_ms) = (300, 2);
    for from in [LogFrom::Checked { offset, newest_ms }, LogFrom::Stored { offset, newest_ms }] {
        visitor.visit(
            "LogRequest",
            &LogRequest { partitions: vec![(1, from)].into(), ..request.clone() },
        );
    }
}

/// Shows each error with its name as the text, so that no two codes can swap their numbers.
pub(crate) fn show_codes(visitor: &mut impl Visitor) {
    let codes = [
        ErrorCode::KeyEmpty,
        ErrorCode::KeyTooLarge,
        ErrorCode::PayloadTooLarge,
        ErrorCode::KeyspaceUnknown,
        ErrorCode::KeyspaceExists,
        ErrorCode::KeyspaceNameInvalid,
        ErrorCode::KeyspaceSettingsInvalid,
        ErrorCode::LevelTooLarge,
        ErrorCode::LevelNotForReads,
        ErrorCode::Malformed,
        ErrorCode::OutOfBounds,
        ErrorCode::ClockSkew,
        ErrorCode::WrongEpoch,
        ErrorCode::NotReady,
        ErrorCode::Overloaded,
        ErrorCode::Unavailable,
        ErrorCode::Timeout,
        ErrorCode::ReadTimeout,
        ErrorCode::Failed,
        ErrorCode::DiskFull,
        ErrorCode::StoragePoisoned,
        ErrorCode::Damaged,
        ErrorCode::Gap,
        ErrorCode::SubscriptionsMax,
        ErrorCode::KeyspaceDropped,
        ErrorCode::Incomplete,
        ErrorCode::NotHome,
        ErrorCode::ConditionalOnly,
        ErrorCode::Forbidden,
    ];
    for code in codes {
        visitor.visit("WireError", &WireError::new(code, format!("{code:?}")));
    }
}
