//! Tests `starling storage` on the data directories that earlier releases wrote
//! (`scripts/releases`): what it exports, and what it refuses to touch.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use starling_cli::export_format::{self, Entry, Head, Line};
use starling_node::json;
use tempfile::TempDir;

const FORMAT_1: &str = "4cc9b0f";
const FORMAT_2: &str = "b07531b";
const ALL: [&str; 3] = ["node-1/data", "node-2/data", "node-3/data"];

/// The unpacked directories of a release's cluster.
struct Stopped {
    dir: TempDir,
    expected: PathBuf,
}

/// What a command has printed.
#[derive(Debug)]
struct Said {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Said {
    #[track_caller]
    fn has(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        assert!(words.iter().all(|word| self.stderr.contains(word)), "{words:?}: {self:?}");
    }

    /// The keyspaces of an export that may lack writes.
    fn doubtful(&self) -> Vec<String> {
        let doubtful = lines(&self.stdout).into_iter().filter(|line| line["complete"] != true);
        doubtful.map(|line| line["keyspace"].as_str().unwrap().to_owned()).collect()
    }
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn release(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/releases").join(name)
}

fn unpack(name: &str, to: &Path) {
    fs::create_dir_all(to).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("--no-same-owner").arg("-xzf").arg(release(name).join("cluster.tar.gz"));
    assert!(tar.current_dir(to).status().unwrap().success());
}

/// Every file below `dir`, with its contents.
fn snapshot(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let contents = |path: PathBuf| {
        if path.is_dir() {
            snapshot(&path)
        } else {
            [(path.clone(), fs::read(path).unwrap())].into()
        }
    };
    paths.flat_map(contents).collect()
}

impl Stopped {
    fn of(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        unpack(name, dir.path());
        Self { dir, expected: release(name).join("expected") }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn run(&self, arguments: &[&str]) -> Said {
        let mut command = Command::new(env!("CARGO_BIN_EXE_starling"));
        let output = command.args(arguments).current_dir(&self.dir).output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        Said { code: output.status.code().unwrap(), stdout, stderr }
    }

    fn export(&self, dirs: &[&str], to: &str) -> Said {
        let dirs: Vec<&str> = dirs.iter().flat_map(|dir| ["--data-dir", dir]).collect();
        self.run(&[&["--json", "storage", "export", "-o", to], &dirs[..]].concat())
    }

    fn edit(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path(path)).unwrap();
        change(&mut bytes);
        fs::write(self.path(path), bytes).unwrap();
    }

    fn replace(&self, path: &str, from: &str, to: &str) {
        self.edit(path, |bytes| *bytes = str::from_utf8(bytes).unwrap().replace(from, to).into());
    }

    /// Flips a bit in the first block of each table of a directory.
    fn damage_tables(&self, dir: &str) {
        for path in snapshot(&self.path(dir).join("storage/tables")).into_keys() {
            if !path.ends_with("MANIFEST") {
                self.edit(path.to_str().unwrap(), |bytes| bytes[100] ^= 1);
            }
        }
    }

    /// The first line and the events of an export, whose order and count are checked.
    fn read(&self, path: &str) -> (Head, Vec<Entry>) {
        let text = fs::read_to_string(self.path(path)).unwrap();
        let mut rest = text.lines().map(|line| export_format::decode(line.as_bytes()).unwrap());
        let (Some(Line::Head(head)), Some(Line::End(rows))) = (rest.next(), rest.next_back())
        else {
            panic!("{path} is cut off")
        };
        let entry = |line| if let Line::Entry(entry) = line { entry } else { panic!("{line:?}") };
        let entries: Vec<Entry> = rest.map(entry).collect();
        assert!(head.history && rows == entries.len() as u64);
        let mut keys = BTreeSet::new();
        for versions in entries.chunk_by(|one, next| one.key == next.key) {
            assert!(keys.insert(&versions[0].key), "the events of a key are adjacent");
            assert!(versions.is_sorted_by(|one, next| one.stamp < next.stamp));
        }
        (*head, entries)
    }

    fn expected(&self, name: &str) -> Option<Vec<Value>> {
        fs::read_to_string(self.expected.join(name)).ok().map(|text| lines(&text))
    }

    /// Compares the exports in `dir` with what the release showed, except for some keyspaces.
    #[track_caller]
    fn check(&self, dir: &str, except: &[&str]) {
        for settings in self.expected("keyspaces.jsonl").unwrap() {
            let name = settings["name"].as_str().unwrap();
            if name == "_groups" || except.contains(&name) {
                continue;
            }
            let (head, entries) = self.read(&format!("{dir}/{name}.jsonl"));
            assert_same(&[json!(head.settings)], std::slice::from_ref(&settings), name);
            let keys = || entries.chunk_by(|one, next| one.key == next.key);
            if let Some(values) = self.expected(&format!("{name}.values.jsonl")) {
                let newest = keys().filter_map(<[_]>::last).filter(|it| it.value.is_some());
                assert_same(&newest.map(shown).collect::<Vec<_>>(), &values, name);
            }
            let Some(mut history) = self.expected(&format!("{name}.history.jsonl")) else {
                continue;
            };
            // Merges may have dropped all but the newest three.
            let kept = if name == "limited" { 3 } else { usize::MAX };
            let mut versions: Vec<Value> =
                keys().flat_map(|versions| versions.iter().rev().take(kept)).map(shown).collect();
            if history[0].get("action").is_some() {
                // The first release recorded only the histories of some keys.
                versions.retain(|it| history.iter().any(|line| line["key"] == it["key"]));
            } else {
                // These went through `jq`, which rewrites JSON values.
                let is_delete =
                    |line: &Value| if line["deleted"] == true { "delete" } else { "put" };
                history = history
                    .iter()
                    .map(|it| json!({ "stamp": it["stamp"], "action": is_delete(it) }))
                    .collect();
            }
            assert_same(&versions, &history, name);
        }
    }
}

/// An event as `scan` and `history` print it.
fn shown(entry: &Entry) -> Value {
    use starling_client::{Action, Row, Version};
    let version = Version {
        stamp: entry.stamp.unwrap(),
        request: entry.request.unwrap(),
        action: if entry.value.is_some() { Action::Put } else { Action::Delete },
        attributes: entry.attributes.clone(),
        payload: entry.value.clone().unwrap_or_default(),
    };
    json::row(&Row { key: entry.key.clone(), version }).into()
}

/// Compares the fields that the expected lines have, in any order of lines.
#[track_caller]
fn assert_same(found: &[Value], expected: &[Value], name: &str) {
    let fields = expected[0].as_object().unwrap();
    let project = |lines: &[Value]| {
        let project = |line: &Value| fields.keys().map(|field| line[field].to_string()).collect();
        let mut lines: Vec<Vec<String>> = lines.iter().map(project).collect();
        lines.sort();
        lines
    };
    let (found, expected) = (project(found), project(expected));
    assert_eq!(found.iter().zip(&expected).find(|(one, other)| one != other), None, "{name}");
    assert_eq!(found.len(), expected.len(), "{name}");
}

#[test]
fn the_export_has_what_each_release_showed_and_changes_nothing() {
    for name in [FORMAT_1, FORMAT_2] {
        let cluster = Stopped::of(name);
        fs::remove_file(cluster.path("node-2/data/storage/lock")).unwrap();
        let before = ALL.map(|dir| snapshot(&cluster.path(dir)));
        let said = cluster.export(&ALL, "out");
        said.has(0, &[]);
        assert!(!said.stderr.contains("missing"), "{said:?}");
        cluster.check("out", &[]);
        assert!(before == ALL.map(|dir| snapshot(&cluster.path(dir))));

        let settings = cluster.expected("keyspaces.jsonl").unwrap();
        let names = settings.iter().map(|it| it["name"].as_str().unwrap());
        let files = names.filter(|name| *name != "_groups").map(|name| format!("out/{name}.jsonl"));
        let files: BTreeSet<PathBuf> = files.map(|file| cluster.path(&file)).collect();
        assert_eq!(snapshot(&cluster.path("out")).into_keys().collect::<BTreeSet<_>>(), files);
        assert_eq!(lines(&said.stdout).len(), files.len());
        for line in lines(&said.stdout) {
            assert_eq!(line["rows"], cluster.read(line["file"].as_str().unwrap()).1.len());
        }
    }
}

#[test]
fn users_are_exported_for_the_owner_alone_and_groups_not_at_all() {
    let cluster = Stopped::of(FORMAT_2);
    cluster.replace("node-1/data/identity.toml", "format = 2", "format = 3");
    cluster.export(&ALL, "out").has(0, &["consumer groups are not exported"]);
    assert!(cluster.read("out/_users.jsonl").1.iter().any(|it| it.key.ends_with(b"reports")));
    let mode = fs::metadata(cluster.path("out/_users.jsonl")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0);
}

#[test]
fn two_directories_of_three_are_enough_for_quorum_writes() {
    for (absent, node) in ALL.into_iter().zip(1..) {
        let two: Vec<&str> = ALL.into_iter().filter(|dir| *dir != absent).collect();
        let warning = format!("1 member: node {node}");
        let cluster = Stopped::of(FORMAT_1);
        cluster.export(&two, "out").has(0, &[&warning, "ONE or ANY"]);
        cluster.check("out", &[]);

        let cluster = Stopped::of(FORMAT_2);
        let said = cluster.export(&two, "out");
        // The four partitions of the keyspace with one replica are all on the other two nodes.
        if node == 3 {
            said.has(0, &[&warning]);
            cluster.check("out", &[]);
        } else {
            said.has(1, &[&warning, "may be missing in: single\n"]);
            cluster.check("out", &["single"]);
        }
    }
}

#[test]
fn one_directory_of_three_is_not() {
    for name in [FORMAT_1, FORMAT_2] {
        let said = Stopped::of(name).export(&ALL[2..], "out");
        said.has(1, &["2 members: node 1, node 2"]);
        assert!(said.doubtful().contains(&"orders".to_owned()), "{said:?}");
    }
}

#[test]
fn damage_is_reported_and_filled_by_the_other_replicas() {
    let cluster = Stopped::of(FORMAT_1);
    cluster.damage_tables(ALL[0]);
    let place = "damaged: node-1/data/storage/tables/0000000000000012.table at 0: ";
    cluster.export(&ALL, "one").has(0, &[place]);
    cluster.check("one", &[]);

    cluster.damage_tables(ALL[1]);
    cluster.damage_tables(ALL[2]);
    cluster.export(&ALL, "all").has(1, &[place, "node-3/data", "may be missing in: "]);
    let rows = |dir| {
        let rows = |name| cluster.read(&format!("{dir}/{name}.jsonl")).1.len();
        ["default", "limited", "orders"].map(rows).iter().sum::<usize>()
    };
    assert!((rows("one") / 2..rows("one")).contains(&rows("all")));

    let cluster = Stopped::of(FORMAT_2);
    for file in ["identity.toml", "storage/state", "storage/tables/MANIFEST"] {
        cluster.edit(&format!("node-1/data/{file}"), |bytes| bytes.truncate(30));
    }
    let said = cluster.export(&ALL, "out");
    said.has(1, &["node-1/data/storage/state at 0", "node-1/data/storage/tables/MANIFEST at "]);
    assert_eq!(said.doubtful(), ["single"]);
    cluster.check("out", &[]);
}

#[test]
fn keyspaces_whose_names_are_lost_are_exported_by_id() {
    let cluster = Stopped::of(FORMAT_1);
    fs::remove_file(cluster.path("node-1/data/storage/state")).unwrap();
    let said = cluster.export(&ALL[..1], "out");
    said.has(1, &["whose name and settings are lost"]);
    let orders = format!("out/unnamed-{:016x}.jsonl", xxhash_rust::xxh3::xxh3_64(b"orders"));
    let (head, entries) = cluster.read(&orders);
    assert!(head.settings.is_none() && 400 < entries.len());
}

#[test]
fn directories_that_do_not_belong_together_are_refused() {
    let cluster = Stopped::of(FORMAT_2);
    unpack(FORMAT_1, &cluster.path("old"));
    unpack(FORMAT_2, &cluster.path("copy"));
    cluster.replace("copy/node-2/data/identity.toml", "zone-3", "elsewhere");
    fs::remove_file(cluster.path("copy/node-3/data/storage/identity")).unwrap();
    cluster.replace("copy/node-3/data/identity.toml", "local", "other");
    for (second, words) in [
        ("./node-1/data/", "are the same directory"),
        ("copy/node-1/data", "both belong to node 1"),
        ("copy/node-2/data", "different clusters: their members differ"),
        ("copy/node-3/data", "different clusters: 'local' and 'other'"),
        ("old/node-2/data", "different clusters: only one of them has data format 1"),
        ("nowhere", "nowhere is not a node's data directory"),
    ] {
        cluster.export(&[ALL[0], second], "out").has(2, &[words]);
    }
    cluster.export(&ALL, "node-2/data/out").has(2, &["within the data directory"]);
    assert!(!cluster.path("out").exists() && !cluster.path("node-2/data/out").exists());
}

#[test]
fn an_export_replaces_no_other_and_clears_what_a_killed_one_left() {
    let cluster = Stopped::of(FORMAT_1);
    fs::create_dir(cluster.path("out")).unwrap();
    fs::write(cluster.path("out/orders.jsonl"), "precious").unwrap();
    let before = snapshot(&cluster.path("out"));
    cluster.export(&ALL, "out").has(2, &["out/orders.jsonl exists already"]);
    assert_eq!(snapshot(&cluster.path("out")), before);

    fs::create_dir_all(cluster.path("next/unfinished-export")).unwrap();
    let partial = format!("{:016x}.partial", xxhash_rust::xxh3::xxh3_64(b"orders"));
    fs::write(cluster.path("next/unfinished-export").join(partial), "half").unwrap();
    cluster.export(&ALL, "next").has(0, &[]);
    cluster.check("next", &[]);
    assert!(!cluster.path("next/unfinished-export").exists());
}

/// Checks that `verify`, `dump` and `repair` refuse a directory and leave no trace in it.
#[track_caller]
fn check_untouched(cluster: &Stopped, dir: &str, words: &[&str]) {
    let before = snapshot(cluster.dir.path());
    let repair = ["repair", "--write", "--cut-log", "--drop-state"];
    for command in [&["verify"][..], &["dump", "wal"], &repair] {
        let said = cluster.run(&[&["storage"], command, &["--data-dir", dir]].concat());
        said.has(2, words);
        assert_eq!(said.stdout, "");
    }
    assert!(snapshot(cluster.dir.path()) == before);
}

#[test]
fn the_other_tools_do_not_touch_format_1() {
    let cluster = Stopped::of(FORMAT_1);
    let words = ["data format 1", "starling storage export", "starling import --keep-stamps"];
    fs::remove_file(cluster.path("node-1/data/storage/lock")).unwrap();
    check_untouched(&cluster, ALL[0], &words);
    check_untouched(&cluster, "node-1/data/storage", &["name the directory above it"]);
    cluster.replace("node-1/data/identity.toml", "format = 1", "format = 2");
    check_untouched(&cluster, ALL[0], &words);
    cluster.edit("node-1/data/identity.toml", |bytes| bytes.fill(0));
    check_untouched(&cluster, ALL[0], &words);
    for file in ["identity.toml", "storage/identity"] {
        fs::remove_file(cluster.path(ALL[0]).join(file)).unwrap();
        check_untouched(&cluster, ALL[0], &words);
    }
    fs::remove_file(cluster.path("node-1/data/storage/state")).unwrap();
    check_untouched(&cluster, ALL[0], &["cannot tell the data format"]);
}

#[test]
fn no_tool_touches_a_newer_format() {
    let cluster = Stopped::of(FORMAT_2);
    fs::remove_file(cluster.path("node-1/data/storage/lock")).unwrap();
    cluster.replace("node-1/data/identity.toml", "format = 2", "format = 1000");
    let words = ["data format 1000", "use the newer release"];
    check_untouched(&cluster, ALL[0], &words);
    cluster.export(&ALL, "out").has(2, &words);
    // Without `identity.toml`, the storage shows that it is in today's layout.
    fs::remove_file(cluster.path("node-1/data/identity.toml")).unwrap();
    cluster.run(&["storage", "verify", "--data-dir", ALL[0]]).has(0, &[]);
}
