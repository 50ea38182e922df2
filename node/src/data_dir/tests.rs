//! Who may open a data directory, and what it remembers.

use super::lock::{LOCK, try_lock};
use super::*;
use crate::{config, page};

const NODE: Option<NodeId> = Some(NodeId(3));

/// A cluster called `name`; members as in `cluster.members`, without addresses.
fn cluster(name: &str, partitions: u32, members: &[&str]) -> ClusterConfig {
    let member = |(port, text): (u32, &&str)| {
        let (id, rest) = text.split_at(text.find('@').unwrap_or(text.len()));
        format!("{id}@host:{port}{rest}").parse().unwrap()
    };
    let members = config::Members((1..).zip(members).map(member).collect());
    ClusterConfig { name: name.to_owned(), partitions, members, ..ClusterConfig::default() }
}

#[test]
fn a_drawn_id_stays() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path(), None, &cluster("a", 16, &[])).unwrap();
    let identity = first.identity().clone();
    let keys = first.transport_keys().unwrap();
    drop(first);
    let second = DataDir::open(dir.path(), None, &cluster("a", 16, &[])).unwrap();
    assert_eq!(*second.identity(), identity);
    assert_eq!(second.transport_keys().unwrap().reset, keys.reset);
    assert_eq!(second.transport_keys().unwrap().connection_id, keys.connection_id);
}

#[test]
fn another_storage_directory_is_noticed_once() {
    let dir = tempfile::tempdir().unwrap();
    let open = || DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
    let noted = [7, 7, 8, 8].map(|disk| open().note_disk(DiskId(disk)).unwrap());
    assert_eq!(noted, [false, false, true, false]);
}

#[test]
fn one_process_has_it() {
    let dir = tempfile::tempdir().unwrap();
    let _held = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
    let error = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
    assert!(matches!(error, DataDirError::Locked { .. }));
}

#[test]
fn a_process_that_is_about_to_end_is_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let held = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
    std::thread::scope(|scope| {
        let (begins, begun) = std::sync::mpsc::sync_channel(1);
        let next = scope.spawn(move || {
            begins.send(()).unwrap();
            DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).map(|_| ())
        });
        begun.recv().unwrap();
        // Several pauses of the waiting process.
        let file = File::open(held.root.join(LOCK)).unwrap();
        assert!(try_lock(5, || Ok(file.try_lock()?)).is_err());
        drop(held);
        next.join().unwrap().unwrap();
    });
}

#[test]
fn it_belongs_to_one_node_of_one_cluster() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap());
    let open = |node, name, partitions| {
        let cluster = cluster(name, partitions, &[]);
        DataDir::open(dir.path(), Some(NodeId(node)), &cluster).unwrap_err()
    };
    assert!(matches!(open(4, "a", 16), DataDirError::OtherNode { found: NodeId(3), .. }));
    assert!(matches!(open(3, "b", 16), DataDirError::OtherCluster { .. }));
    assert!(matches!(open(3, "a", 32), DataDirError::OtherPartitions { found: 16, .. }));
}

#[test]
fn it_remembers_the_members_but_not_where_they_are() {
    let open = |dir: &Path, members: &[&str]| {
        DataDir::open(dir, NODE, &cluster("a", 16, members)).map(drop)
    };
    let made = |members: &[&str]| {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), members).unwrap();
        dir
    };
    let three = made(&["1", "2@b", "3@c@5"]);
    // In another order the addresses differ too.
    open(three.path(), &["3@c@5", "1", "2@b"]).unwrap();
    for others in [
        &["1", "2@b", "3@c@5", "4"][..],
        &["1", "3@c@5"],
        &["1", "4@b", "3@c@5"],
        &["1", "2@c", "3@c@5"],
        &["1", "2@b", "3@c"],
        &[],
    ] {
        let error = open(three.path(), others).unwrap_err();
        assert!(matches!(error, DataDirError::OtherMembers { .. }), "{others:?}");
        let text = error.to_string();
        assert!(text.contains("nodes 1, 2 (zone b), 3 (zone c, weight 5),"), "{text}");
        assert!(text.contains("starling ring add"), "{text}");
    }
    let alone = made(&[]);
    open(alone.path(), &["3"]).unwrap();
    let text = open(alone.path(), &["1", "2", "3"]).unwrap_err().to_string();
    assert!(text.contains("a cluster of node 3 alone, but the configuration says nodes 1, 2, 3."));
}

#[test]
fn a_first_member_may_have_seeds_beside_its_list() {
    let check = |made_with: &[&str], members: &[&str]| {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open(dir.path(), NODE, &cluster("a", 16, made_with)).unwrap();
        let mut cluster = cluster("a", 16, members);
        cluster.join = vec!["127.0.0.1:7400".parse().unwrap()];
        DataDir::open(dir.path(), NODE, &cluster)?.check_members(&cluster, None)
    };
    let three = &["1", "2", "3"][..];
    check(three, three).unwrap();
    assert!(matches!(check(three, &["3", "4"]), Err(DataDirError::OtherMembers { .. })));
    assert!(matches!(check(three, &[]), Err(DataDirError::Founded { .. })));
    assert!(matches!(check(&[], &[]), Err(DataDirError::Founded { .. })));
}

#[test]
fn a_node_that_has_joined_needs_no_settings_about_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (node, value) = (NodeId(3), Bytes::from_static(b"agreed"));
    let joined = Joined { node, cluster: "a".into(), partitions: 16, format: RING, value };
    drop(LockedDir::new(dir.path()).unwrap().join(joined).unwrap());
    let open = |cluster: &ClusterConfig| DataDir::open(dir.path(), NODE, cluster);
    for cluster in [ClusterConfig::default(), cluster("a", 16, &["1", "2"])] {
        let data_dir = open(&cluster).unwrap();
        data_dir.check_members(&cluster, None).unwrap();
        assert_eq!(data_dir.joined().unwrap(), &b"agreed"[..]);
        assert_eq!((data_dir.identity().partitions, &*data_dir.identity().cluster), (16, "a"));
    }
    assert!(matches!(open(&cluster("b", 16, &[])), Err(DataDirError::OtherCluster { .. })));
    assert!(matches!(open(&cluster("a", 32, &[])), Err(DataDirError::OtherPartitions { .. })));
    fs::write(dir.path().join(JOINED), b"changed").unwrap();
    assert!(matches!(open(&ClusterConfig::default()), Err(DataDirError::Damaged { .. })));
}

#[test]
fn what_another_release_or_a_fault_wrote_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(IDENTITY);
    let open = || DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
    fs::write(&path, "format = 999\nsomething = \"else\"\n").unwrap();
    assert!(matches!(open(), DataDirError::NewerFormat { found: 999, .. }));
    fs::write(&path, "format = 1\nnode = 3\n").unwrap();
    assert!(matches!(open(), DataDirError::OlderFormat { found: 1, .. }));
    let advice = open().to_string();
    assert!(advice.contains("storage export") && advice.contains("import --keep-stamps"));
    for text in ["", "format = 2\n", "\u{1}", "format = -1\nnode = 3\n", "format = 2\nnode = \"3\""]
    {
        fs::write(&path, text).unwrap();
        assert!(matches!(open(), DataDirError::Damaged { .. }), "{text}");
    }
    fs::remove_file(&path).unwrap();
    fs::create_dir(dir.path().join(STORAGE)).unwrap();
    assert!(matches!(open(), DataDirError::Damaged { .. }));
}

#[test]
fn short_transport_keys_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(dir.path(), NODE, &cluster("a", 16, &[])).unwrap();
    fs::write(dir.path().join(TRANSPORT_KEY), [7; 71]).unwrap();
    assert!(matches!(data_dir.transport_keys(), Err(DataDirError::Damaged { .. })));
}

#[test]
fn what_is_no_directory_is_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = DataDir::open(file.path(), NODE, &cluster("a", 16, &[])).unwrap_err();
    assert!(error.to_string().contains(&file.path().display().to_string()));
}

#[test]
fn the_page_has_every_file() {
    let source = page::source("data_dir");
    // These constants name files inside `storage/`, and fields of `identity.toml`.
    let (witness, fields) = (page::source("data_dir/witness.rs"), page::names("identity.toml", 0));
    let inside = page::constants(&witness, "&str");
    let constants = page::constants(&source, "&str").into_iter();
    let mut files: Vec<_> = constants
        .filter(|it| !inside.contains(it) && !fields.contains(&it.1))
        .map(|it| it.1)
        .collect();
    let mut listed: Vec<_> =
        page::names("Data directory", 0).iter().map(|it| it.trim_end_matches('/')).collect();
    files.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, files);
    let sizes = format!("key ({RESET_KEY_SIZE}) and connection-id key ({CONNECTION_ID_KEY_SIZE})");
    assert!(page::rows("Data directory").iter().any(|row| row[1].contains(&sizes)));
}

#[test]
fn the_page_has_the_contents_of_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let members = vec![KeptMember { id: 1, zone: "a".to_owned(), weight: 1 }];
    let identity =
        Identity { node: NodeId(1), cluster: "orders".to_owned(), partitions: 1024, members };
    IdentityFile::create(dir.path(), identity, NEWEST).unwrap();
    let text = fs::read_to_string(dir.path().join(IDENTITY)).unwrap();
    assert_eq!(page::fenced("identity.toml"), text);
    let (fields, listed) = (text.parse::<toml::Table>().unwrap(), page::names("identity.toml", 0));
    assert!(fields.keys().all(|field| listed.contains(&field.as_str())), "{listed:?}");

    joined::write(dir.path(), b"value").unwrap();
    page::check(&["joined"], &fs::read(dir.path().join(JOINED)).unwrap());
}
