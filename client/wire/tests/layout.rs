//! Tests `PROTOCOL.md` against the code: messages are decoded by the document alone, which must
//! give the same fields and variants as the code's own values.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Marks;
use starling_wire::codec::{self, bincode};
use starling_wire::{
    Action, Attributes, CertificateStatus, Change, ChangesCursor, ChangesFrom, ChangesItem,
    ChangesRequest, Condition, Cursor, DamageStatus, DamagedPlace, DiskStage, DiskStatus,
    Durability, ErrorCode, FoundBy, GroupMember, GroupOffset, GroupProtocol, GroupRefusal,
    GroupRequest, GroupResponse, GroupState, Header, KeyspaceInfo, KeyspaceSetting,
    KeyspaceSettings, Level, Liveness, LogBatch, LogEvent, LogFrom, LogItem, LogRequest,
    LogRetention, MemberInfo, NodeStatus, PeerHints, Provenance, Request, RequestId, Response,
    RingTable, Row, StorageStatus, Topology, Version, WireAttributes, WireError,
};

const DOCUMENT: &str = include_str!("../../PROTOCOL.md");

/// A type as the document defines it.
#[derive(Clone, Debug)]
enum Type {
    Named(String),
    Optional(Box<Type>),
    List(Box<Type>),
    Tuple(Vec<Type>),
}

type Fields = Vec<(String, Type)>;

#[derive(Debug)]
enum Definition {
    Record(Fields),
    /// Variants by number.
    Choice(BTreeMap<u64, (String, Fields)>),
}

/// Parses the document's notation for types.
struct Parser<'a> {
    tokens: std::iter::Peekable<std::vec::IntoIter<&'a str>>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        let mut tokens = Vec::new();
        let mut rest = text.trim_start();
        while let Some(first) = rest.chars().next() {
            let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let end = if is_word(first) {
                rest.find(|c| !is_word(c)).unwrap_or(rest.len())
            } else {
                first.len_utf8()
            };
            tokens.push(&rest[..end]);
            rest = rest[end..].trim_start();
        }
        Self { tokens: tokens.into_iter().peekable() }
    }

    fn next(&mut self) -> &'a str {
        self.tokens.next().expect("the layout goes on")
    }

    fn take(&mut self, token: &str) -> bool {
        self.tokens.next_if_eq(&token).is_some()
    }

    fn expect(&mut self, token: &str) {
        assert_eq!(self.next(), token);
    }

    fn definition(&mut self) -> Definition {
        let is_choice = |token: &&str| token.starts_with(|c: char| c.is_ascii_digit());
        if !self.tokens.peek().is_some_and(is_choice) {
            return Definition::Record(self.fields());
        }
        let mut variants = BTreeMap::new();
        loop {
            let number = self.next().parse().expect("a variant's number");
            let name = self.next().to_owned();
            let fields = if self.take("(") { self.fields() } else { Vec::new() };
            if !fields.is_empty() {
                self.expect(")");
            }
            assert!(variants.insert(number, (name, fields)).is_none(), "{number} is there twice");
            if !self.take("|") {
                return Definition::Choice(variants);
            }
        }
    }

    fn fields(&mut self) -> Fields {
        let mut fields = Vec::new();
        loop {
            let mut ahead = self.tokens.clone();
            let is_named = ahead.nth(1) == Some(":");
            let name = if is_named { self.next() } else { "" };
            if is_named {
                self.expect(":");
            }
            fields.push((name.to_owned(), self.type_of()));
            if !self.take(",") {
                return fields;
            }
        }
    }

    fn type_of(&mut self) -> Type {
        let found = match self.next() {
            "[" => {
                let element = self.type_of();
                self.expect("]");
                Type::List(Box::new(element))
            }
            "(" => {
                let mut elements = vec![self.type_of()];
                while self.take(",") {
                    elements.push(self.type_of());
                }
                self.expect(")");
                Type::Tuple(elements)
            }
            name => Type::Named(name.to_owned()),
        };
        if self.take("?") { Type::Optional(Box::new(found)) } else { found }
    }
}

/// The types in the document, and the parts of them that were used.
struct Layout {
    definitions: BTreeMap<String, Definition>,
    errors: BTreeMap<u64, String>,
    met: BTreeSet<(String, u64)>,
}

impl Layout {
    fn of_document() -> Self {
        let (_, block) = DOCUMENT.split_once("```layout\n").expect("the document has a layout");
        let (block, _) = block.split_once("```").expect("the layout ends");
        let mut texts: Vec<(String, String)> = Vec::new();
        for line in block.lines() {
            match line.split_once(" =") {
                Some((name, rest)) if !line.starts_with([' ', '|']) => {
                    texts.push((name.to_owned(), rest.to_owned()));
                }
                _ => {
                    let (_, text) = texts.last_mut().expect("a name comes first");
                    *text = format!("{text} {line}");
                }
            }
        }
        let definition = |(name, text): (String, String)| {
            let mut parser = Parser::new(&text);
            let definition = parser.definition();
            assert!(parser.tokens.next().is_none(), "{name}: something is left over");
            (name, definition)
        };
        let definitions = texts.into_iter().map(definition).collect();
        let cells = |line: &str| -> Option<(u64, String)> {
            let mut cells = line.trim_matches('|').split('|').map(str::trim);
            let number = cells.next()?.parse().ok()?;
            let name = cells.next()?.to_owned();
            (cells.count() == 2).then_some((number, name))
        };
        let errors = DOCUMENT.lines().filter(|line| line.starts_with('|')).filter_map(cells);
        Self { definitions, errors: errors.collect(), met: BTreeSet::new() }
    }

    /// Decodes a value, and appends the names of its fields and variants to `names`.
    fn read(&mut self, wanted: &Type, bytes: &mut &[u8], names: &mut Vec<String>) {
        match wanted {
            Type::Optional(inner) => match take(bytes, 1) {
                [0] => {}
                [1] => self.read(inner, bytes, names),
                other => panic!("{other:?} is neither there nor missing"),
            },
            Type::List(inner) => {
                for _ in 0..number(bytes) {
                    self.read(inner, bytes, names);
                }
            }
            Type::Tuple(elements) => {
                for element in elements {
                    self.read(element, bytes, names);
                }
            }
            Type::Named(name) => self.read_named(name, bytes, names),
        }
    }

    fn read_named(&mut self, name: &str, bytes: &mut &[u8], names: &mut Vec<String>) {
        match name {
            "byte" => _ = take(bytes, 1),
            "bool" => assert!(take(bytes, 1)[0] <= 1),
            "number" | "signed" => _ = number(bytes),
            "stamp" => _ = take(bytes, 16),
            "text" | "bytes" => {
                let size = number(bytes);
                take(bytes, usize::try_from(size).expect("it is here"));
            }
            "ErrorCode" => names.push(self.errors[&number(bytes)].clone()),
            _ => {
                let definition = self.definitions.remove(name);
                let definition = definition.unwrap_or_else(|| panic!("{name} is not explained"));
                let fields = match &definition {
                    Definition::Record(fields) => {
                        names.push(name.to_owned());
                        fields
                    }
                    Definition::Choice(variants) => {
                        let number = number(bytes);
                        self.met.insert((name.to_owned(), number));
                        let (variant, fields) = &variants[&number];
                        names.push(variant.clone());
                        fields
                    }
                };
                for (field, wanted) in fields {
                    if !field.is_empty() {
                        names.push(field.clone());
                    }
                    self.read(wanted, bytes, names);
                }
                self.definitions.insert(name.to_owned(), definition);
            }
        }
    }

    /// Decodes a message by the document, and asserts that it has the fields and variants of the
    /// code's value and uses all bytes.
    fn check<T: bincode::Encode + std::fmt::Debug>(&mut self, name: &str, message: &T) {
        let mut bytes = Vec::new();
        codec::encode(message, &mut bytes);
        let (mut rest, mut names) = (&bytes[..], Vec::new());
        self.read(&Type::Named(name.to_owned()), &mut rest, &mut names);
        assert_eq!(names, names_in(&format!("{message:?}")), "{message:?}");
        assert!(rest.is_empty(), "{} bytes of {message:?} are not explained", rest.len());
    }
}

fn take<'a>(bytes: &mut &'a [u8], size: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(size);
    *bytes = rest;
    taken
}

fn number(bytes: &mut &[u8]) -> u64 {
    let size = match take(bytes, 1)[0] {
        0xfb => 2,
        0xfc => 4,
        0xfd => 8,
        small => return small.into(),
    };
    let mut number = [0; 8];
    number[..size].copy_from_slice(take(bytes, size));
    u64::from_le_bytes(number)
}

/// A time and a header.
fn attributes() -> WireAttributes {
    let headers = vec![("content-type".to_owned(), Some("text/csv".into()))];
    let attributes = Attributes { produced_ms: Some(NUMBERS[3]), headers };
    WireAttributes(attributes.encode().expect("they are short"))
}

/// The words in a value's `Debug` output, without those of its texts and of wrapper types.
fn names_in(debug: &str) -> Vec<String> {
    const WRAPPERS: [&str; 13] = [
        "Text",
        "Blob",
        "Some",
        "None",
        "WireAttributes",
        "WireStamp",
        "WireNode",
        "WireMarks",
        "Marks",
        "NodeId",
        "true",
        "false",
        "b",
    ];
    let outside = debug.split('"').step_by(2).collect::<Vec<_>>().join(" ");
    // A request is called the same.
    let outside = outside.replace("List([", "([");
    let words = outside.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let words = words.filter(|word| word.starts_with(|c: char| c.is_ascii_alphabetic()));
    words.filter(|word| !WRAPPERS.contains(word)).map(str::to_owned).collect()
}

const NUMBERS: [u64; 5] = [7, 250, 251, 70_000, u64::MAX];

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

fn settings() -> KeyspaceSettings {
    let name = "orders".into();
    KeyspaceSettings { name, history_versions_max: Some(300), ..KeyspaceSettings::default() }
}

fn requests() -> Vec<Request> {
    let (keyspace, key) = (|| "orders".into(), || b"order/7".to_vec().into());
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
        keyspace: keyspace(),
        key: key(),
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
    let mut requests: Vec<Request> = levels.into_iter().map(write).collect();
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
    let group = |request| Request::Group { group: "billing".into(), request };
    requests.extend(group_requests().into_iter().map(group));
    requests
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
        Response::Keyspaces { keyspaces: vec![info].into(), is_complete: true },
        Response::Error(WireError::new(ErrorCode::Overloaded, "later")),
        Response::NotKept { oldest: stamp(3).into() },
        Response::KeyspaceAltered { settings: settings(), nodes: 3 },
        Response::KeyspaceDropped { nodes: 3 },
        Response::Conflict { newest: Some(stamp(1).into()) },
    ]);
    responses.extend(group_responses().into_iter().map(Response::Group));
    responses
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

#[test]
fn messages_are_laid_out_as_documented() {
    let mut layout = Layout::of_document();
    let request = RequestId { client: 1, sequence: 2 };
    let header =
        Header { request, attempt: 0, timeout_ms: 5000, epoch: 1, observed: NUMBERS[4], until: 0 };
    layout.check("Header", &header);
    for request in &requests() {
        layout.check("Request", request);
    }
    for response in &responses() {
        layout.check("Response", response);
    }
    for item in &items() {
        layout.check("ChangesItem", item);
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
        layout.check("ChangesRequest", &request);
    }
    for item in &log_items() {
        layout.check("LogItem", item);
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
    layout.check("LogRequest", &request);
    let all = layout.definitions.iter().flat_map(|(name, definition)| {
        let variants = match definition {
            Definition::Record(_) => Vec::new(),
            Definition::Choice(variants) => variants.keys().copied().collect(),
        };
        variants.into_iter().map(|number| (name.clone(), number))
    });
    assert_eq!(all.collect::<BTreeSet<_>>(), layout.met, "variants without an example here");
}

#[test]
fn there_are_no_more_variants_than_documented() {
    let layout = Layout::of_document();
    let next = |name: &str| match &layout.definitions[name] {
        Definition::Choice(variants) => u8::try_from(variants.len()).unwrap(),
        Definition::Record(_) => panic!("{name} has no variants"),
    };
    let refused = [
        codec::decode::<Request>(&[next("Request")]).unwrap_err(),
        codec::decode::<Response>(&[next("Response")]).unwrap_err(),
        codec::decode::<ChangesItem>(&[next("ChangesItem")]).unwrap_err(),
        codec::decode::<LogItem>(&[next("LogItem")]).unwrap_err(),
        codec::decode::<Level>(&[next("Level")]).unwrap_err(),
        codec::decode::<KeyspaceSetting>(&[next("KeyspaceSetting")]).unwrap_err(),
    ];
    for error in refused {
        assert!(error.to_string().contains("UnexpectedVariant"), "{error}");
    }
}
