//! The files of `scripts/deploy` and of `starling setup` start a cluster, and keep data and keys to
//! those who need them.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use starling_client::{Client, ClientConfig, Credentials, NodeId, TlsFiles};
use starling_node::config::Member;
use starling_node::tls::Authority;

use crate::harness::cluster::fails;
use crate::harness::{DEADLINE, Node, command, free_ports, in_time};
use crate::http_data::ask;
use crate::rotation::starling;

#[test]
fn the_unit_keeps_data_private() {
    let unit = include_str!("../../../../scripts/deploy/starling@.service");
    for setting in ["StateDirectoryMode=0700", "UMask=0077"] {
        assert!(unit.lines().any(|line| line == setting), "{setting}");
    }
}

#[test]
fn the_unit_leaves_a_node_stopped_that_is_no_member() {
    let unit = include_str!("../../../../scripts/deploy/starling@.service");
    let final_codes = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    let error =
        starling_node::NodeError::from(starling_core::StartError::Removed { is_dead: true });
    assert!(final_codes.unwrap().split(' ').any(|code| code == error.exit_code().to_string()));
    // One that has just been removed exits with 0.
    assert!(unit.lines().any(|line| line == "Restart=on-failure"));
}

#[test]
fn no_node_of_compose_mounts_the_volume_of_the_authority() {
    let compose = include_str!("../../../../scripts/deploy/compose.yaml");
    let (before, nodes) = compose.split_once("\n  node-1:").unwrap();
    assert!(before.contains("[ tls:/tls,") && before.contains("cert ca --dir /tls/ca"));
    assert!(!nodes.contains("tls:/"), "{nodes}");
}

#[test]
fn the_pods_start_together_as_the_user_of_the_image() {
    let image = include_str!("../../../../scripts/deploy/Containerfile");
    let user = image.lines().find_map(|line| line.strip_prefix("USER ")).unwrap();
    let user = format!("runAsUser: {}", user.parse::<u32>().unwrap());
    let pods = include_str!("../../../../scripts/deploy/kubernetes.yaml");
    for setting in ["podManagementPolicy: Parallel", "publishNotReadyAddresses: true", &user] {
        assert!(pods.lines().any(|line| line.trim() == setting), "{setting}");
    }
}

#[test]
fn each_member_of_kubernetes_has_a_service_and_can_get_a_certificate() {
    let pods = include_str!("../../../../scripts/deploy/kubernetes.yaml");
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create(dir.path(), "test", 0).unwrap();
    let members = pods.lines().find(|line| line.contains("value: 1@")).unwrap();
    for member in members.trim().trim_start_matches("value: ").split(',') {
        let member: Member = member.parse().unwrap();
        let (host, _) = member.address.as_str().split_once(':').unwrap();
        assert!(authority.issue_node(NodeId(member.id), &[host], 0).is_ok(), "{host}");
        assert!(pods.contains(&format!("kind: Service\nmetadata: {{ name: {host} }}")), "{host}");
    }
}

#[tokio::test]
async fn the_files_of_setup_start_a_node_that_is_closed_to_strangers() {
    let folder = tempfile::tempdir().unwrap();
    let (files, data) = (folder.path().join("files"), folder.path().join("data"));
    let host = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let setup = |flags: &[&str]| {
        let mut setup = Command::new(env!("CARGO_BIN_EXE_starling"));
        setup.args(["setup", "--dir", "files", "--config-dir", "files/node-1", host.as_str()]);
        setup.args(flags).current_dir(folder.path()).output().unwrap()
    };
    fails(&setup(&["--admin", "no name"]), 5, "not a valid client name");
    assert!(!files.exists());
    assert!(setup(&[]).status.success());
    fails(&setup(&[]), 2, "never overwritten");
    for secret in ["ca/ca.key", "admin/client.key", "node-1/tls/node.key", "metrics.token"] {
        assert_eq!(files.join(secret).metadata().unwrap().mode() & 0o777, 0o600, "{secret}");
    }
    assert!(!files.join("node-1/tls/ca.key").exists());

    let settings = files.join("node-1/node.toml");
    let node = Node::start_by(&data, command(&data, &["--config", settings.to_str().unwrap()]));
    starling(&files, &["cert", "client", "--ca", "ca", "--name", "guest", "--dir", "guest"]);
    for (name, is_allowed) in [("admin", true), ("guest", false)] {
        let credentials = Credentials::from_files(&TlsFiles::of_client(&files.join(name))).unwrap();
        let mut config = ClientConfig::new([host.clone()], credentials);
        config.request_timeout = DEADLINE;
        let client = in_time(Client::connect(config)).await.unwrap();
        let written = client.keyspace("default").put("key", "value").await;
        assert_eq!(written.is_ok(), is_allowed, "{name}: {written:?}");
    }
    assert_eq!(ask(&node, "GET /v1/keyspaces", &[], "").await.0, 403);
    assert_eq!(ask(&node, "GET /metrics", &[], "").await.0, 401);
    let token = std::fs::read_to_string(files.join("metrics.token")).unwrap();
    let header = format!("Authorization: Bearer {token}");
    assert_eq!(ask(&node, "GET /metrics", &[header.as_str()], "").await.0, 200);
}
