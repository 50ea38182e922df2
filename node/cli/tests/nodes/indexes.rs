//! Secondary indexes. `starling-chaos life` crosses them with faults, ring changes and restores.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use starling_client::{
    ChangesEvent, Client, ErrorCode, HybridTime, Keyspace, KeyspaceSettings, Query, Start, TlsFiles,
};

use crate::harness::cluster::{Cluster, fails};
use crate::harness::{in_time, until};
use crate::http_data::ask;
use crate::http_semantics;

async fn keys(query: Query) -> Vec<String> {
    query
        .collect()
        .await
        .unwrap()
        .iter()
        .map(|row| String::from_utf8_lossy(&row.key).into_owned())
        .collect()
}

async fn set(keyspace: &Keyspace, key: &str, field: &str) {
    keyspace.put(key.to_owned(), format!(r#"{{"f":{field}}}"#)).await.unwrap();
}

/// The name and the replication of each keyspace of entries.
async fn entries(client: &Client) -> Vec<(String, u8)> {
    let all = client
        .keyspaces()
        .await
        .unwrap()
        .into_iter()
        .map(|it| (it.settings.name.0, it.settings.replication));
    all.filter(|(name, _)| name.starts_with("_index.")).collect()
}

#[tokio::test]
async fn queries_go_by_type_and_value() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 4");
    let (table, long) = (cluster.client().await.keyspace("t"), "z".repeat(4095));
    let fields = [
        "true",
        "-2.5",
        "1",
        "1.0",
        "9",
        "1e1",
        r#""1""#,
        r#""Os""#,
        r#""Osl\u006f""#,
        "null",
        "[1]",
        "oops",
    ];
    for (key, field) in ('a'..).zip(fields) {
        set(&table, &key.to_string(), field).await;
    }
    assert_eq!(
        cluster.succeeds("index create -k t i --field f"),
        "i on f: ready, 9 keys, 3 without the field, 0 events behind\n"
    );
    for (options, expected) in [
        ("1", "cd"),
        (r#""1""#, "g"),
        ("Oslo", "i"),
        ("true", "a"),
        ("--after 1", "ef"),
        ("--before 9", "bcd"),
        ("--from -2.5 --to 9 --descending", "edcb"),
        ("--after Os", "i"),
        ("--from 5 --to 2", ""),
        ("-n 3", "abc"),
    ] {
        assert_eq!(
            cluster.succeeds(&format!("query -k t i --keys {options}")).replace('\n', ""),
            expected,
            "{options}"
        );
    }
    let index = table.index("i");
    assert_eq!(keys(index.query().page_size(1)).await.concat(), "abcdefghi");
    assert_eq!(keys(index.query().page_size(2).descending()).await.concat(), "ihgfedcba");
    fails(&cluster.run("query -k t i --from 1 --to Oslo"), 13, "different types");
    fails(&cluster.run("query -k t other 1"), 10, "no such index");
    fails(&cluster.run("index create -k t i --field g"), 13, "exists");

    let [one, two] = ["1", "2"].map(|end| format!("{long}{end}"));
    for key in [&one, &two] {
        set(&table, key, &format!("{key:?}")).await;
    }
    assert_eq!(keys(index.query().after(&*one)).await, [two]);
    assert_eq!(keys(index.query().equal_to(&*one)).await, [one]);

    table.put("c", r#"{"f":1}"#).ttl(Duration::from_millis(1)).await.unwrap();
    until(async || table.get("c").await.unwrap().is_none()).await;
    for number in 1..10 {
        table.update("d").add("f", 100).await.unwrap();
        assert!(keys(index.query().from(1).to(1).wait(false)).await.is_empty());
        assert_eq!(keys(index.query().equal_to(100 * number + 1)).await, ["d"]);
    }
}

#[tokio::test]
async fn a_row_that_moved_before_the_query_comes_once_although_its_stamp_is_ahead() {
    let mut cluster = Cluster::start(&[]);
    (2..=3).for_each(|id| cluster.join(id));
    cluster.succeeds("ring add 2 3 --wait");
    // With one replica, the other nodes do not advance their clocks to the stamp of the last write.
    cluster.succeeds("keyspace create t -p 1 -r 1");
    let client = cluster.client().await;
    let table = client.keyspace("t");
    table.index("i").create("f").await.unwrap();
    for (key, field) in [("a", "1"), ("b", "2"), ("c", "3")] {
        set(&table, key, field).await;
    }
    let read_slowly = async |node| {
        let (mut keys, mut cursor) = (String::new(), String::new());
        loop {
            let request = format!("GET /v1/keyspaces/t/indexes/i/keys?from=0&limit=2{cursor}");
            let (status, text) = ask(node, &request, &[], "").await;
            assert_eq!(status, 200, "{text}");
            let page: serde_json::Value = serde_json::from_str(&text).unwrap();
            let rows = page["keys"].as_array().unwrap();
            keys.extend(rows.iter().map(|row| row["key"].as_str().unwrap()));
            let Some(next) = page["cursor"].as_str() else { return keys };
            cursor = format!("&cursor={next}");
            // The last write is stamped 300 ms ahead. Wait until that time falls within the query.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    client.observe(HybridTime::new(client.observed().physical_ms() + 300, 0));
    set(&table, "c", "0").await;
    assert_eq!(join_all(cluster.nodes.values().map(read_slowly)).await, ["cab"; 3]);
}

#[tokio::test]
async fn a_query_goes_on_after_a_growth_but_not_after_a_restore() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 1");
    let table = cluster.client().await.keyspace("t");
    table.index("i").create("f").await.unwrap();
    for (key, field) in [("a", "1"), ("b", "2"), ("c", "3")] {
        set(&table, key, field).await;
    }
    cluster.succeeds("backup create backups");
    // The restore moves this row back behind the cursor, and leaves no trace of that in the log.
    set(&table, "a", "9").await;
    let query = || table.index("i").query().from(0).page_size(1);
    let after_first_page = async || {
        let mut pages = query().pages();
        pages.next().await.unwrap();
        pages.cursor().unwrap()
    };

    let cursor = after_first_page().await;
    cluster.succeeds("keyspace grow t -p 4");
    assert_eq!(keys(query().resume(cursor)).await, ["c", "a"]);

    let cursor = after_first_page().await;
    cluster.succeeds("keyspace drop t --yes");
    cluster.succeeds("backup restore backups -k t");
    let refusal = query().resume(cursor).collect().await.unwrap_err();
    assert!(refusal.to_string().contains("start the query again"), "{refusal}");
    assert_eq!(keys(query()).await, ["a", "b", "c"]);
}

#[tokio::test]
async fn a_row_that_moves_within_the_range_is_not_missed() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 1");
    let client = cluster.client().await;
    let (table, index) = (client.keyspace("t"), client.keyspace("t").index("i"));
    index.create("f").await.unwrap();
    for (query, first, last, behind, rest) in [
        (index.query().from(0), "a", "d", "0", "bcd"),
        (index.query().from(0).descending(), "d", "a", "9", "cba"),
    ] {
        for (key, field) in [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")] {
            set(&table, key, field).await;
        }
        let query = query.page_size(1);
        let mut pages = query.clone().pages();
        let row = pages.next().await.unwrap().unwrap().remove(0);
        assert_eq!(row.key, first);
        // Of these three, only the row that moves is owed to the query.
        set(&table, last, behind).await;
        set(&table, "new", behind).await;
        table.put(row.key, row.version.payload).await.unwrap();
        assert_eq!(keys(index.query()).await.len(), 5, "the index has caught up");
        assert_eq!(keys(query.resume(pages.cursor().unwrap())).await.concat(), rest);
        table.delete("new").await.unwrap();
    }

    // The indexer stands still while it cannot read its state, so the entry of `b` stays outdated.
    assert_eq!(keys(index.query()).await.concat(), "bcda");
    client.keyspace(entries(&client).await.remove(0).0).put("0#at", "").await.unwrap();
    set(&table, "b", "5").await;
    assert_eq!(keys(index.query().from(0).wait(false)).await.concat(), "cdba");
}

#[tokio::test]
async fn long_rows_among_short_ones_are_read_by_queries_and_batches() {
    let dir = tempfile::tempdir().unwrap();
    let node = http_semantics::start(&dir, &[]);
    let table = http_semantics::client(&node).await.keyspace("default");
    let all: Vec<String> = (100..140).map(|number| number.to_string()).collect();
    for (at, key) in all.iter().enumerate() {
        let padding = "x".repeat(if at % 3 == 2 { 200_000 } else { 10 });
        set(&table, key, &format!(r#"1,"padding":"{padding}""#)).await;
    }
    table.index("i").create("f").await.unwrap();
    let query = table.index("i").query().equal_to(1);
    let first = query.clone().pages().next().await.unwrap().unwrap();
    assert!(first.len() <= 18, "{} rows have much more than 1 MiB", first.len());
    assert_eq!(keys(query).await, all);

    let gets: Vec<_> =
        all.iter().map(|key| format!(r#"{{"action":"get","key":"{key}"}}"#)).collect();
    let batch = format!(r#"{{"operations":[{}]}}"#, gets.join(","));
    let (status, text) = ask(&node, "POST /v1/keyspaces/default/batch", &[], &batch).await;
    assert_eq!((status, text.matches("padding").count()), (200, all.len()));
    assert!(13 * 200_000 < text.len());
}

#[tokio::test]
async fn an_index_is_built_under_load_and_again_after_a_gap() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    let client = cluster.client().await;
    let (table, index) = (client.keyspace("t"), client.keyspace("t").index("i"));
    let write = async |numbers: std::ops::Range<u32>, field: u32| {
        let puts = numbers
            .map(|number| table.put(number.to_string(), format!(r#"{{"f":{field}}}"#)).send());
        try_join_all(puts).await.unwrap();
    };
    let counts = async || {
        let found = try_join_all((1..4).map(|field| index.query().equal_to(field).collect()))
            .await
            .unwrap();
        (found.iter().map(Vec::len).collect::<Vec<_>>(), index.info().await.unwrap().indexed)
    };
    write(0..800, 1).await;
    index.create("f").await.unwrap();
    write(700..900, 2).await;
    assert_eq!(counts().await, (vec![700, 200, 0], 900));

    // The indexers stand still while they cannot read their states.
    let entries = client.keyspace(entries(&client).await.remove(0).0);
    let mut states = Vec::new();
    for key in ["0#at", "1#at"] {
        states.push((key, entries.get(key).await.unwrap().unwrap().payload));
        entries.put(key, "").await.unwrap();
    }
    write(0..100, 3).await;
    table.delete("899").await.unwrap();
    let behind = index.query().timeout(Duration::from_secs(2)).collect().await.unwrap_err();
    assert!(behind.to_string().contains("behind"), "{behind}");
    assert!(101 <= index.info().await.unwrap().lag);
    assert_eq!(keys(index.query().equal_to(1).wait(false)).await.len(), 600);
    cluster.succeeds("keyspace alter t --log-age 1ms");
    until(async || {
        table
            .changes()
            .from(Start::Earliest)
            .follow(false)
            .await
            .unwrap()
            .next()
            .await
            .unwrap()
            .is_none()
    })
    .await;
    for (key, state) in states {
        entries.put(key, state).await.unwrap();
    }
    assert_eq!(counts().await, (vec![600, 199, 100], 899));
}

#[tokio::test]
async fn an_index_follows_its_keyspace() {
    let mut cluster = Cluster::start(&[]);
    cluster.succeeds("keyspace create t -p 2");
    let client = cluster.client().await;
    let (table, index) = (client.keyspace("t"), client.keyspace("t").index("i"));
    set(&table, "a", "1").await;
    index.create("f").await.unwrap();
    cluster.succeeds("backup create saved -k t");
    cluster.succeeds("backup restore saved -k t --as copy");
    assert_eq!(cluster.succeeds("query -k copy i --keys"), "a\n");
    cluster.succeeds("index drop -k copy i");

    client.drop_keyspace("t").await.unwrap();
    client.undrop_keyspace("t").await.unwrap();
    for node in [2, 3] {
        cluster.join(node);
    }
    cluster.succeeds("ring add 2 3 --wait");
    cluster.succeeds("keyspace alter t --replication 3 --wait");
    assert!(matches!(entries(&client).await[..], [(_, 3)]));
    let indexer = client.homes("t").await.unwrap()[0][0];
    cluster.nodes.remove(&indexer.0);
    for key in ["b", "c", "d", "e"] {
        set(&table, key, "1").await;
    }
    assert_eq!(keys(index.query()).await.concat(), "abcde");

    client.drop_keyspace("t").await.unwrap();
    cluster.succeeds("keyspace create t");
    assert_eq!(index.info().await.unwrap_err().wire().unwrap().code, ErrorCode::KeyspaceUnknown);
    client.purge_keyspace("t").await.unwrap();
    until(async || entries(&client).await.is_empty()).await;
}

#[tokio::test]
async fn a_row_comes_once_for_all_its_elements() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 5");
    cluster.succeeds("keyspace create t -p 1");
    let table = cluster.client().await.keyspace("t");
    let numbers = |from: usize| format!("{:?}", (from..from + 101).collect::<Vec<_>>());
    // One batch of the indexer has more entries than an append takes.
    for row in 10..22 {
        set(&table, &row.to_string(), &numbers(row)).await;
    }
    assert!(cluster.succeeds("index create -k t i --field $.f[*] --field g").contains("12 keys"));
    let all: Vec<_> = (10..22).map(|row| row.to_string()).collect();
    let index = table.index("i");
    assert_eq!(keys(index.query().to(40).page_size(50)).await, all);
    assert_eq!(cluster.succeeds("query -k t i --keys 120"), "21\n", "only the first 100 count");

    // The row gains an element behind the cursor, and so would be taken for a duplicate at its
    // other one.
    set(&table, "a", "[1001]").await;
    set(&table, "b", "[1005]").await;
    let mut pages = index.query().from(1000).page_size(1).pages();
    let mut found = pages.next().await.unwrap().unwrap();
    set(&table, "b", "[1000,1005]").await;
    while let Some(page) = pages.next().await.unwrap() {
        found.extend(page);
    }
    assert_eq!(found.iter().map(|row| &row.key[..]).collect::<Vec<_>>(), [b"a", b"b"]);
    fails(&cluster.run("index create -k t j --field $.f[*] --field $.g[*]"), 13, "only one field");
}

#[tokio::test]
async fn only_the_indexes_of_live_keyspaces_count_towards_the_limit() {
    let cluster = Cluster::start(&[]);
    let client = cluster.client().await;
    cluster.succeeds("keyspace create t -p 64");
    for name in ["a", "b", "c", "d"] {
        client.keyspace("t").index(name).create("f").await.unwrap();
    }
    let further = client.keyspace("default").index("i");
    assert!(further.create("f").await.unwrap_err().to_string().contains("the limit is 256"));
    client.drop_keyspace("t").await.unwrap();
    further.create("f").await.unwrap();
}

/// Indexers subscribe like this client, which still knows the earlier keyspace of the name.
#[tokio::test]
async fn a_subscription_to_a_keyspace_that_was_made_anew_begins_without_an_event() {
    let cluster = Cluster::start(&[]);
    let admin = cluster.client().await;
    let make_anew = async |partitions| {
        admin.drop_keyspace("t").await.unwrap();
        let settings = KeyspaceSettings { name: "t".into(), partitions, ..Default::default() };
        admin.create_keyspace(settings).await.unwrap();
    };
    cluster.succeeds("keyspace create t -p 1");
    let mut config = cluster.client_config(&TlsFiles::of_client(&cluster.nodes[&1].tls()));
    config.topology_refresh = Duration::from_hours(1);
    let table = in_time(Client::connect(config)).await.unwrap().keyspace("t");
    // A stream that waits for news gets some after 10 s. A busy machine only needs more attempts.
    until(async || {
        drop(table.changes().await.unwrap());
        make_anew(1).await;
        tokio::time::timeout(Duration::from_secs(3), table.changes()).await.is_ok()
    })
    .await;

    make_anew(8).await;
    for key in 0..40 {
        admin.keyspace("t").put(key.to_string(), "").await.unwrap();
    }
    let first_partition = async |table: &Keyspace| {
        let changes = table.changes().partitions([0]).from(Start::Snapshot);
        let mut changes = changes.await.unwrap();
        let mut keys = Vec::new();
        while let Some(ChangesEvent::Snapshot(row)) = changes.next().await.unwrap() {
            keys.push(row.key);
        }
        keys
    };
    let expected = first_partition(&cluster.client().await.keyspace("t")).await;
    assert!((1..40).contains(&expected.len()));
    assert_eq!(first_partition(&table).await, expected, "rows are placed as in the new keyspace");
}

#[tokio::test]
async fn an_index_says_which_arrays_it_leaves_out() {
    let cluster = Cluster::start(&[]);
    cluster.succeeds("status --wait-complete --wait-format 6");
    cluster.succeeds("keyspace create t -p 2");
    let table = cluster.client().await.keyspace("t");
    let get = async |path: &str| {
        ask(&cluster.nodes[&1], &format!("GET /v1/keyspaces/t/indexes{path}"), &[], "").await.1
    };
    table.put("a", r#"{"tags":["gift"],"items":[{"sku":"gift"}]}"#).await.unwrap();
    for (name, field) in ('a'..).zip(["tags", "tags[*]", "items.sku", "items[*].sku", "$.items[*]"])
    {
        table.index(name).create(field).await.unwrap();
        let answer = get(&format!("/{name}/keys?value=gift")).await;
        assert!(answer.contains("as in $.tags[*]"), "{field}: {answer}");
    }
    // One row that is found does not hide that others are not.
    table.put("b", r#"{"tags":"gift"}"#).await.unwrap();
    let output = cluster.run("query --timeout 1m -k t a --keys gift");
    assert_eq!(output.stdout, b"b\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("1 key has an array"), "{output:?}");

    let index = table.index("long");
    index.create("$.f[*]").await.unwrap();
    for (length, is_cut) in [(100, false), (101, true), (3, false)] {
        set(&table, "c", &format!("{:?}", (0..length).collect::<Vec<_>>())).await;
        assert_eq!(keys(index.query().equal_to(1)).await, ["c"]);
        for path in ["", "/long", "/long/keys?value=100"] {
            let is_told = async || get(path).await.contains("only the first 100");
            until(async || is_told().await == is_cut).await;
        }
    }
}
