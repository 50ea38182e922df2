//! The files of `scripts/deploy` start a cluster, and keep data and keys to those who need them.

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
