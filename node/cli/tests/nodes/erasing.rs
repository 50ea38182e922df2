//! Erasing. The simulator and `starling-chaos life` cross it with faults and ring changes.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use starling_client::{ErrorCode, Row};
use starling_wire::{ERASED_PUT_HEADER, EraseRequest, Request, Response};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::until;
use crate::http::metrics;
use crate::http_data::ask;
use crate::support::Stream;

/// No four of their bytes come twice, so compression keeps the middle of the first one in each block.
pub(crate) const SECRET: &str = "q8ZxK2mVw7RbT4nLc9YdH3sJ";
pub(crate) const PUBLIC: &str = "e5GuA1pXf6NkW0yDo3MiS8vB";

/// The files that have a text, as it is or as the key of an index has it.
pub(crate) fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|it| files_with(&it.unwrap().path(), text)).collect();
    }
    let (bytes, middle) = (fs::read(path).unwrap_or_default(), &text[4..20]);
    let (contents, in_index): (_, String) =
        (String::from_utf8_lossy(&bytes), middle.bytes().map(|it| char::from(it + 1)).collect());
    Vec::from_iter(
        (contents.contains(middle) || contents.contains(&in_index)).then(|| path.to_owned()),
    )
}

#[tokio::test]
async fn a_value_leaves_every_answer_and_then_every_file() {
    let mut cluster = Cluster::start(&[
        "--set",
        "storage.memtable_bytes=262144",
        "--set",
        "storage.reserve_bytes=100000",
    ]);
    cluster.join(2);
    cluster.join(3);
    cluster.succeeds("ring add 2 3 --wait");
    cluster.succeeds("keyspace create t -p 2");
    cluster.succeeds("index create -k t i --field street");
    let client = cluster.client().await;
    let table = client.keyspace("t");
    let put = async |key: &'static str, text: &'static str| {
        let value = format!(r#"{{"street":"{text}","pad":"{:30000}"}}"#, "");
        table.put(key, value).header("to", text).await.unwrap().stamp
    };
    let first = put("ada", SECRET).await;
    for _ in 0..4 {
        for (key, text) in [("ada/1", SECRET), ("ada/2", SECRET), ("adam", PUBLIC)] {
            put(key, text).await;
        }
    }
    assert_eq!(cluster.succeeds(&format!("query -k t i {SECRET} --keys")), "ada\nada/1\nada/2\n");
    table.delete("ada/2").await.unwrap();
    let mut away = cluster.nodes.remove(&3).unwrap();
    away.terminate();
    put("ada", SECRET).await;

    fails(&cluster.run("erase -k t --prefix ada/"), 2, "confirm with --yes");
    assert_eq!(cluster.succeeds("erase -k t ada"), "erased 1 key\n");
    assert_eq!(cluster.succeeds("erase -k t --prefix ada/ --yes"), "erased 2 keys\n");
    fails(&cluster.run("erase --now --timeout 1s"), 11, "node 3 does not answer");
    assert!(!files_with(&cluster.data_dir(3), SECRET).is_empty());
    cluster.start_node(3, &["--join", &cluster.seed(), "--listen", &away.address.to_string()]);
    for command in [
        "changes --node 3",
        "changes t",
        "scan -k t --level all",
        "query -k t i",
        "export -k t --history",
    ] {
        let output = cluster.succeeds(&format!("--json {command}"));
        assert!(!output.contains(SECRET) && output.contains(PUBLIC), "{command}");
    }
    assert!(
        matches!(&table.history("ada").collect().await.unwrap()[..], [only] if only.is_erased())
    );
    assert!(table.get("ada").at(first).await.is_err());
    let entries = client
        .keyspaces()
        .await
        .unwrap()
        .into_iter()
        .map(|it| it.settings.name.0)
        .find(|it| it.starts_with("_index."))
        .unwrap();
    fails(&cluster.run(&format!("changes {entries}")), 13, "only its current entries");
    assert_eq!(metrics(&cluster.nodes[&3]).await["starling_erasures_on_disk"].to_string(), "6");

    assert_eq!(cluster.succeeds("erase --now"), "no erased value is on any disk\n");
    assert_eq!(files_with(cluster.dir.path(), SECRET), [""; 0].map(PathBuf::from));
    assert!(!files_with(&cluster.data_dir(3), PUBLIC).is_empty());
    let changes = cluster.succeeds("--json changes t");
    assert_eq!(
        (changes.matches(r#""erased":true"#).count(), changes.matches(r#""put""#).count()),
        (14, 4)
    );
    put("ada", PUBLIC).await;
    assert_eq!(cluster.succeeds("query -k t i --keys"), "ada\nadam\n");
}

#[tokio::test]
async fn no_restore_or_undrop_brings_a_value_back() {
    let cluster = Cluster::start(&[]);
    let is_erased = |cluster: &Cluster, name: &str| {
        let changes = cluster.succeeds(&format!("changes {name}"));
        !changes.contains(SECRET) && changes.contains(PUBLIC)
    };
    for command in [
        "keyspace create t -p 1",
        &format!("put -k t a {SECRET}"),
        &format!("put -k t b {PUBLIC}"),
        "backup create saved",
        "keyspace drop t --yes",
        "keyspace create t",
        "erase -k t a",
        "backup restore saved -k t --as copy",
        "backup create saved -k default",
    ] {
        cluster.succeeds(command);
    }
    assert!(is_erased(&cluster, "copy"));
    cluster.succeeds("erase --now");
    assert!(files_with(&cluster.data_dir(1), SECRET).is_empty());

    let (other, saved) = (Cluster::start(&[]), cluster.dir.path().join("saved"));
    other.succeeds(&format!("backup restore {} -k t", saved.display()));
    assert!(is_erased(&other, "t") && files_with(other.dir.path(), SECRET).is_empty());
    fails(&other.run("get -k t a"), 10, "no such key");
    other.succeeds("put -k t a new --if-absent");

    let object = fs::read_dir(saved.join("erasures")).unwrap().next().unwrap().unwrap().path();
    fs::write(&object, "").unwrap();
    for command in ["backup verify saved", "backup restore saved -k t --as again"] {
        fails(&cluster.run(command), 1, "Delete it, and take a backup");
    }
    fs::remove_file(&object).unwrap();
    cluster.succeeds("backup create saved");
    assert!(object.exists());
}

#[tokio::test]
async fn an_erasure_says_how_many_of_its_keys_existed() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    let table = cluster.client().await.keyspace("t");
    table.put("long", vec![0; 500_000]).await.unwrap();
    table.put("deleted", "v").await.unwrap();
    table.delete("deleted").await.unwrap();
    assert_eq!(cluster.succeeds("erase long"), "found nothing to erase in keyspace default\n");
    assert_eq!(
        cluster.succeeds("erase -k t long deleted never"),
        "erased 2 of 3 keys: keyspace t had nothing of the rest\n"
    );
    assert_eq!(table.erase("long").await.unwrap().existed, Some(0));
}

/// For each key, whether its last event is the delete of an erasure, and not just an erased put.
async fn told_of_erasure(cluster: &Cluster, name: &str) -> Vec<bool> {
    assert!(!cluster.succeeds(&format!("changes {name}")).contains(SECRET));
    let scan = cluster.client().await.keyspace(name).scan("").with_deletes();
    let is_told =
        |row: &Row| row.version.is_erased() && row.version.header(ERASED_PUT_HEADER).is_none();
    scan.collect().await.unwrap().iter().map(is_told).collect()
}

#[tokio::test]
async fn keys_of_a_dropped_keyspace_are_erased_and_its_consumers_are_told() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 1");
    cluster.succeeds("index create -k t i --field street");
    for (key, text) in [("ada", SECRET), ("bob/1", SECRET), ("eve", PUBLIC)] {
        cluster.succeeds(&format!(r#"put -k t {key} {{"street":"{text}"}}"#));
    }
    assert_eq!(cluster.succeeds("query -k t i --keys").lines().count(), 3);
    cluster.client().await.drop_keyspace("t").await.unwrap();
    assert_eq!(cluster.succeeds("erase -k t ada"), "erased 1 key\n");
    assert_eq!(
        cluster.succeeds("erase -k t --prefix bob/ -y"),
        "erased the prefix in keyspace t\n"
    );
    cluster.succeeds("erase --now");
    assert_eq!(files_with(&cluster.data_dir(1), SECRET), [""; 0].map(PathBuf::from));
    cluster.succeeds("keyspace undrop t");
    assert_eq!(told_of_erasure(&cluster, "t").await, [true, true, false]);
    assert_eq!(cluster.succeeds("query -k t i --keys"), "eve\n");
}

#[tokio::test]
async fn a_restore_applies_the_erasures_of_both_names_and_prune_warns_of_them() {
    let cluster = Cluster::start(&[]);
    for command in [
        "keyspace create people -p 1",
        &format!("put -k people ada {SECRET}"),
        &format!("put -k people bob {SECRET}"),
        &format!("put -k people eve {PUBLIC}"),
        "keyspace create other -p 1",
        "put -k other ada unrelated",
        "backup create saved",
        "backup restore saved -k people --as customers",
        "erase -k people ada",
        "erase -k customers bob",
    ] {
        cluster.succeeds(command);
    }
    cluster.succeeds("keyspace drop customers --yes");
    cluster.succeeds("backup restore saved -k people --as customers --repeat-erasures");
    assert_eq!(told_of_erasure(&cluster, "customers").await, [true, true, false]);
    cluster.succeeds("keyspace drop customers --yes");
    cluster.succeeds("backup restore saved -k other --as customers");
    assert!(cluster.succeeds("get -k customers ada").starts_with("unrelated"));

    let with_erased_values = |command: &str| {
        let pruned: Value = serde_json::from_str(&cluster.succeeds(command)).unwrap();
        pruned["with_erased_values"].as_array().unwrap().len()
    };
    cluster.succeeds("backup create saved --full");
    assert_eq!(with_erased_values("--json backup prune saved --keep 30d"), 1);
    assert_eq!(with_erased_values("--json backup prune saved --keep 1ms --dropped"), 0);
}

#[tokio::test]
async fn restore_drills_do_not_pile_up_erasures() {
    let cluster = Cluster::start(&[]);
    for command in [
        "keyspace create people -p 1",
        &format!("put -k people ada {SECRET}"),
        &format!("put -k people eve {PUBLIC}"),
        "backup create saved",
        "erase -k people ada b c d e f g h i j",
        "backup restore saved -k people --as copy",
        "backup create saved",
    ] {
        cluster.succeeds(command);
    }
    assert!(!cluster.succeeds("changes copy").contains(SECRET));
    let saved = cluster.dir.path().join("saved");
    // Returns how many erasures the cluster has afterwards.
    let drill = async |cluster: &Cluster, source: &str, name: &str| {
        cluster.succeeds(&format!("backup restore {} -k {source} --as {name}", saved.display()));
        let changes = cluster.succeeds(&format!("changes {name}"));
        assert!(!changes.contains(SECRET) && changes.contains(PUBLIC), "{changes}");
        if source == "copy" {
            // This backup has the erased put, but not the erasure's delete.
            fails(&cluster.run(&format!("history -k {name} ada")), 10, "no such key");
        }
        cluster.succeeds(&format!("keyspace drop {name} --yes"));
        cluster.client().await.erasure_status().await.unwrap().erasures.unwrap()
    };
    assert_eq!(drill(&cluster, "people", "monday").await, 12);
    assert_eq!(drill(&cluster, "copy", "tuesday").await, 13);

    let other = Cluster::start(&[]);
    assert_eq!(drill(&other, "people", "monday").await, 10);
    assert_eq!(drill(&other, "copy", "tuesday").await, 11);

    let held_back = Cluster::start(&["--set", "cluster.format_max=4"]);
    assert_eq!(drill(&held_back, "people", "monday").await, 10);
    assert_eq!(drill(&held_back, "copy", "tuesday").await, 20);
}

#[tokio::test]
async fn the_nodes_clear_an_index_if_the_client_of_an_erasure_dies_first() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    cluster.succeeds("index create -k t i --field street");
    cluster.succeeds(&format!(r#"put -k t ada {{"street":"{SECRET}"}}"#));
    assert_eq!(cluster.succeeds("query -k t i --keys"), "ada\n");
    let request = EraseRequest::Keys(vec![b"ada".to_vec().into()].into());
    let connection = cluster.nodes[&1].client().await;
    let mut stream = Stream::open(&connection).await;
    let erased = stream.ask(1, Request::Erase { keyspace: "t".into(), request }).await;
    assert!(matches!(erased, Response::Erase(_)), "{erased:?}");
    let client = cluster.client().await;
    until(async || client.erasure_status().await.unwrap().erasures == Some(2)).await;
    cluster.succeeds("erase --now");
    assert_eq!(files_with(&cluster.data_dir(1), SECRET), [""; 0].map(PathBuf::from));
}

#[tokio::test]
async fn a_stream_goes_on_after_its_erasure_and_bad_requests_erase_nothing() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create s -p 1 --conditional-only");
    let (streams, long) = (cluster.client().await.keyspace("s"), "k".repeat(4096));
    let appended = streams.append(long.clone()).expect(None).events([SECRET; 3]).await.unwrap();
    for erase in [streams.erase_prefix(""), streams.erase_keys([long.clone(), String::new()])] {
        assert_eq!(erase.await.unwrap_err().wire().unwrap().code, ErrorCode::KeyEmpty);
    }
    let post =
        async |body: &str| ask(&cluster.nodes[&1], "POST /v1/keyspaces/s/erase", &[], body).await;
    for body in ["", "{}", r#"{"prefix":""}"#, r#"{"keys":"k"}"#, r#"{"keys":[],"prefix":"k"}"#] {
        assert_eq!(post(body).await.0, 400, "{body}");
    }
    assert_eq!(streams.history(long.clone()).collect().await.unwrap().len(), 3);

    let erased = r#"{"keys":1,"existed":1}"#;
    assert_eq!(post(&format!(r#"{{"keys":["{long}"]}}"#)).await, (200, erased.to_owned()));
    assert!(streams.append(long.clone()).expect(appended.version).event("stale").await.is_err());
    assert_eq!(
        streams.append(long.clone()).expect(None).event("new").await.unwrap().revision,
        Some(4)
    );
    let many = (0..2500).map(|it| format!("{it:100}"));
    let none = streams.erase_keys(many).await.unwrap();
    assert_eq!((none.keys, none.existed), (2500, Some(0)));
    assert_eq!(post(r#"{"prefix":"k"}"#).await.1, erased);
}

#[tokio::test]
async fn no_index_keeps_a_value_because_it_or_its_keyspace_was_dropped() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    let rows = (0..3000).map(|it| format!("{it},{}\n", if it == 7 { SECRET } else { PUBLIC }));
    fs::write(
        cluster.dir.path().join("rows.csv"),
        format!("id,street\n{}", rows.collect::<Vec<_>>().concat()),
    )
    .unwrap();
    for command in [
        "import -k t rows.csv --key id",
        "index create -k t kept --field street",
        "index create -k t gone --field street",
        "index drop -k t gone",
    ] {
        cluster.succeeds(command);
    }
    cluster.client().await.drop_keyspace("t").await.unwrap();
    for command in ["keyspace create t", "erase -k t 7", "erase --now"] {
        cluster.succeeds(command);
    }
    assert_eq!(files_with(&cluster.data_dir(1), SECRET), [""; 0].map(PathBuf::from));
    for command in
        ["keyspace drop t --yes", "keyspace undrop t", "index create -k t kept --field street"]
    {
        cluster.succeeds(command);
    }
    assert_eq!(cluster.succeeds("query -k t kept --keys").lines().count(), 2999);
}

/// The purge leaves holes in the logs of the index, which the new node must copy.
#[tokio::test]
async fn a_node_takes_over_an_index_that_was_purged() {
    let mut cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 8");
    cluster.succeeds("index create -k t by-n --field n");
    let keyspace = cluster.client().await.keyspace("t");
    for n in 1..=16 {
        keyspace.put(format!("k{n}"), format!(r#"{{"n":{n}}}"#)).await.unwrap();
    }
    assert_eq!(cluster.succeeds("query -k t by-n --keys").lines().count(), 16);
    cluster.succeeds("erase -k t k1 k2 k3 k4 k5 k6 k7 k8");
    cluster.succeeds("erase -k t --prefix k1 --yes");
    for n in 1..=8 {
        keyspace.put(format!("k{n}"), format!(r#"{{"n":10{n}}}"#)).await.unwrap();
    }
    let expected = ["k9", "k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8"];
    let query = "query -k t by-n --keys";
    assert_eq!(cluster.succeeds(query).lines().collect::<Vec<_>>(), expected);
    cluster.succeeds("erase --now");

    cluster.join(2);
    cluster.succeeds("ring replace 1 2 --wait");
    cluster.exit_of(1).await;
    assert_eq!(cluster.succeeds(query).lines().collect::<Vec<_>>(), expected);
}
