//! The page's named values and peer messages.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{AgeClock, DiskId, HybridTime, NodeId};

use super::page;
use crate::clock::time::{KeptClock, kept_jumped_ms};
use crate::keyspaces::{GROUPS, USERS};
use crate::topology::disks::{DiskTable, Installed, Stage};

#[test]
fn the_page_has_every_named_value() {
    let source = page::source("");
    let constants = page::constants(&source, "&str");
    let mut stored = BTreeSet::new();
    for request in source.split("StorageRequest::Meta {").skip(1) {
        let Some(name) = request.trim_start().strip_prefix("name: ") else { continue };
        let name = name.split('.').next().unwrap().rsplit("::").next().unwrap();
        // The voter chooses among its constants.
        let is_meant = |(constant, value): &&(&str, &str)| {
            *constant == name || (name == "name" && value.starts_with("keyspaces/"))
        };
        let values: Vec<_> = constants.iter().filter(is_meant).map(|(_, value)| *value).collect();
        assert!(!values.is_empty(), "{name} is not a constant");
        stored.extend(values);
    }
    assert_eq!(BTreeSet::from_iter(page::names("Named values", 0)), stored);
}

#[test]
fn the_page_has_every_system_keyspace() {
    let source = page::source("keyspaces");
    let names = page::constants(&source, "&str").into_iter().map(|(_, value)| value);
    let system: Vec<_> = names.filter(|name| name.starts_with('_')).collect();
    assert!(system.contains(&GROUPS) && system.contains(&USERS));
    assert!(system.iter().all(|name| !page::rows(&format!("`{name}`")).is_empty()));
}

#[test]
fn the_page_has_the_clock() {
    let ages = AgeClock::from_bytes([1000, 500, 30].map(u64::to_le_bytes).as_flattened()).unwrap();
    page::check(&["Clock"], &KeptClock { bound: HybridTime::new(2000, 0), ages }.to_bytes());
    let jumped = ("clock-jumped".to_owned(), page::example("Clock jumps").into());
    assert_eq!(kept_jumped_ms(&[jumped]), 500);
}

#[test]
fn the_page_has_the_disks() {
    let mut table = DiskTable::default();
    let disk = Installed { generation: 1, disk: DiskId(10), stage: Stage::Complete, changes: 300 };
    table.merge(NodeId(7), disk);
    let bytes = table.encode();
    page::check(&["Disks"], &bytes);
    page::check_variants("Disks", "stage", |stage| {
        DiskTable::decode(&[&bytes[..32], &[stage]].concat())?.stage(NodeId(7))
    });
}

/// The name of the type that `code` begins with, and its variants and fields as the page lists them.
fn describe(code: &str) -> (&str, String) {
    let mut lines = code.lines().skip_while(|line| !line.starts_with("pub"));
    let head: Vec<&str> = lines.next().unwrap().split(' ').collect();
    let mut items: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in lines.take_while(|line| *line != "}") {
        let rest = line.trim_start().trim_start_matches("pub ");
        match rest.split(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap() {
            "" => {}
            field if line.starts_with("        ") => items.last_mut().unwrap().1.push(field),
            item => items.push((item, Vec::new())),
        }
    }
    let items = items.iter().enumerate().map(|(number, (name, fields))| match head[1] {
        "struct" => (*name).to_owned(),
        _ if fields.is_empty() => format!("{number} `{name}`"),
        _ => format!("{number} `{name}` ({})", fields.join(", ")),
    });
    (head[2], items.collect::<Vec<_>>().join(", "))
}

#[test]
fn the_page_has_every_peer_message_and_field() {
    let source = page::source("peer") + &page::source("topology/format.rs");
    let mut types: BTreeMap<_, _> = source.split("\n#[bincode(").skip(1).map(describe).collect();
    // `client/PROTOCOL.md` has the greeting.
    types.remove("Hello");
    let messages: BTreeSet<_> = types["PeerMessage"].split('`').skip(1).step_by(2).collect();
    let explained = (0..2).flat_map(|column| page::names("Peer messages", column));
    assert_eq!(explained.collect::<BTreeSet<_>>(), messages);
    for row in page::rows("Numbers and fields") {
        assert_eq!(Some(row[1]), types.remove(row[0].trim_matches('`')).as_deref(), "{}", row[0]);
    }
    assert!(types.is_empty(), "the page lacks {types:?}");
}
