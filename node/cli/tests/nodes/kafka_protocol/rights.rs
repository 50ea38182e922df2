//! Rights as Kafka's clients meet them: in groups, and as ACLs and credentials.

use std::time::Duration;

use serde_json::{Value, json};
use starling_client::{Client, ClientConfig, Credentials, KeyspaceSettings, TlsFiles};
use starling_node::access::{Password, Right, USERS, User};

use super::broker::{Broker, items};
use super::{Rig, commit, each};
use crate::harness::founders::{Founders, write_to_all};
use crate::harness::{DEADLINE, free_ports, in_time};

/// `None` until the node has read the user.
async fn try_login(rig: &Rig, name: &str) -> Option<Broker> {
    let mut broker = Broker::at(rig.address).await;
    broker.ask("SaslHandshake", 0, json!({ "Mechanism": "PLAIN" })).await;
    broker.send_frame(format!("\0{name}\0pencil").as_bytes()).await;
    broker.take_frame().await.map(|_| broker)
}

/// A node with grants for groups, an admin of all, and a user who may read `t` and use `billing*`.
async fn start() -> (Rig, Broker, Broker) {
    let settings = [
        "kafka.security=sasl_plaintext",
        "kafka.create_topics_on_use=true",
        "access.enabled=true",
        "access.admins=development",
        "access.group_grants=true",
    ];
    let (rig, _) = Rig::start(&settings.map(|it| ["--set", it]).concat()).await;
    let admin = rig.client().await;
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    in_time(admin.create_keyspace(settings)).await.unwrap();
    let mut brokers = Vec::new();
    let users = [
        ("eve", vec![("*", Right::Admin)]),
        ("ann", vec![("t", Right::Read), ("new*", Right::Write), ("group:billing*", Right::Read)]),
    ];
    for (name, grants) in &users {
        let grants = grants.iter().map(|it| (it.0.to_owned(), [it.1].into())).collect();
        let user =
            User { grants, password: Some(Password::new("pencil", [7; 16])), ..User::default() };
        let user = serde_json::to_vec(&user).unwrap();
        in_time(admin.keyspace(USERS).put(*name, user)).await.unwrap();
    }
    in_time(async {
        while let Some((name, _)) = users.get(brokers.len()) {
            brokers.extend(try_login(&rig, name).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    (rig, brokers.remove(0), brokers.remove(0))
}

#[tokio::test]
async fn a_user_has_only_the_groups_and_topics_that_it_was_granted() {
    let (_rig, mut eve, mut ann) = start().await;
    assert_eq!(commit(&mut eve, "audit", &[(0, 1)]).await, json!([0]));
    assert_eq!(commit(&mut ann, "audit", &[(0, 2)]).await, json!([30]));
    assert_eq!(commit(&mut ann, "billing.eu", &[(0, 2)]).await, json!([0]));
    for (user, groups) in
        [(&mut eve, json!(["audit", "billing.eu"])), (&mut ann, json!(["billing.eu"]))]
    {
        assert_eq!(each(&user.ask("ListGroups", 4, json!({})).await["Groups"], "GroupId"), groups);
    }
    let delete = json!({ "GroupsNames": ["billing.eu"] });
    let change = json!({ "Resources": [{ "ResourceType": 2, "ResourceName": "t" }] });
    let used = json!({ "Topics": [{ "Name": "new" }] });
    for (user, codes) in [(&mut ann, [30, 29, 3]), (&mut eve, [0; 3])] {
        let deleted = user.ask("DeleteGroups", 2, delete.clone()).await["Results"].take();
        let changed = user.ask("AlterConfigs", 2, change.clone()).await["Responses"].take();
        let created = user.ask("Metadata", 12, used.clone()).await["Topics"].take();
        assert_eq!([deleted, changed, created].map(|it| it[0]["ErrorCode"].clone()), codes);
    }
    let dirs = ann.ask("DescribeLogDirs", 5, json!({ "Topics": null })).await;
    assert_eq!(each(&dirs["Results"][0]["Topics"], "Name"), json!(["t"]));
}

#[tokio::test]
async fn typed_envelopes_need_the_right_to_their_keyspace_unless_one_has_their_name() {
    let (_rig, mut eve, mut ann) = start().await;
    let partitions = json!([{ "PartitionIndex": 0, "CommittedOffset": 0 }]);
    let topics =
        ["t.typed", "default.typed"].map(|it| json!({ "Name": it, "Partitions": partitions }));
    let request = json!({ "GroupId": "billing", "Topics": topics });
    let mut codes = async || {
        let answer = ann.ask("OffsetCommit", 8, request.clone()).await;
        [0, 1].map(|at| answer["Topics"][at]["Partitions"][0]["ErrorCode"].clone())
    };
    assert_eq!(codes().await, [0, 29]);
    super::topics::create(&mut eve, "t.typed", 1, &[]).await;
    assert_eq!(codes().await, [29, 29]);
}

/// The ACLs that match a filter: kind, name and pattern of the resource, principal and operation.
async fn acls(broker: &mut Broker, filter: Value) -> Result<Value, Value> {
    let mut request = json!({
        "ResourceTypeFilter": 1, "ResourceNameFilter": null, "PatternTypeFilter": 1,
        "PrincipalFilter": null, "HostFilter": null, "Operation": 1, "PermissionType": 1,
    });
    request.as_object_mut().unwrap().extend(filter.as_object().unwrap().clone());
    let mut told = broker.ask("DescribeAcls", 3, request).await;
    let all = items(&told["Resources"]).iter().flat_map(|it| {
        let (kind, name, pattern) = (&it["ResourceType"], &it["ResourceName"], &it["PatternType"]);
        let acls = items(&it["Acls"]).iter();
        acls.map(move |acl| json!([kind, name, pattern, acl["Principal"], acl["Operation"]]))
    });
    if told["ErrorCode"] == 0 { Ok(all.collect()) } else { Err(told["ErrorCode"].take()) }
}

#[tokio::test]
async fn admins_see_rights_as_acls_and_passwords_as_credentials() {
    let (_rig, mut eve, mut ann) = start().await;
    let of_ann = json!([
        [2, "new", 4, "User:ann", 4],
        [2, "t", 3, "User:ann", 3],
        [3, "billing", 4, "User:ann", 3]
    ]);
    assert_eq!(acls(&mut eve, json!({ "PrincipalFilter": "User:ann" })).await, Ok(of_ann));
    let applying =
        json!({ "ResourceTypeFilter": 2, "ResourceNameFilter": "news", "PatternTypeFilter": 2 });
    let expected = json!([
        [2, "*", 3, "User:development", 2],
        [2, "*", 3, "User:eve", 2],
        [2, "new", 4, "User:ann", 4],
    ]);
    assert_eq!(acls(&mut eve, applying).await, Ok(expected));
    assert_eq!(acls(&mut eve, json!({ "PermissionType": 2 })).await, Ok(json!([])));
    assert_eq!(acls(&mut ann, json!({})).await, Err(json!(31)));
    let created = eve.ask("CreateAcls", 3, json!({ "Creations": [{}] })).await["Results"][0].take();
    assert_eq!(created["ErrorCode"], 44);
    assert!(created["ErrorMessage"].to_string().contains("starling user grant"), "{created}");

    let describe = "DescribeUserScramCredentials";
    let all = eve.ask(describe, 0, json!({ "Users": null })).await["Results"].take();
    assert_eq!(each(&all, "User"), json!(["ann", "eve"]));
    assert_eq!(each(&all[0]["CredentialInfos"], "Mechanism"), json!([1, 2]));
    let one = json!({ "Users": [{ "Name": "bob" }] });
    assert_eq!(eve.ask(describe, 0, one.clone()).await["Results"][0]["ErrorCode"], 91);
    let refused = ann.ask(describe, 0, one).await;
    assert_eq!([&refused["ErrorCode"], &refused["Results"]], [&json!(31), &json!([])]);

    let (_open, mut anybody) = Rig::start(&[]).await;
    assert_eq!(acls(&mut anybody, json!({})).await, Err(json!(54)));
}

#[tokio::test]
async fn a_node_that_cannot_read_the_users_neither_denies_nor_hides_topics() {
    let (dir, [ports @ .., kafka]) = (tempfile::tempdir().unwrap(), free_ports::<3>());
    let founders = Founders::prepare(dir.path(), &ports);
    let start = |at: usize, kafka: u16| {
        let listen = format!("kafka.listen=127.0.0.1:{kafka}");
        founders.start(at, &["access.enabled=true", "access.admins=test", &listen])
    };
    let nodes = [start(0, 0), start(1, 0)];
    let credentials =
        Credentials::from_files(&TlsFiles::of_client(&dir.path().join("tls-1"))).unwrap();
    let admin =
        in_time(Client::connect(ClientConfig::new([nodes[0].address.to_string()], credentials)))
            .await
            .unwrap();
    write_to_all(&admin, DEADLINE).await;
    let settings = KeyspaceSettings { name: USERS.into(), ..KeyspaceSettings::default() };
    in_time(admin.create_keyspace(settings)).await.unwrap();
    drop(nodes);

    let _alone = start(0, kafka);
    let ask = async |topics: Value| {
        let mut broker = Broker::at(([127, 0, 0, 1], kafka).into()).await;
        broker.send("Metadata", 1, &json!({ "Topics": topics })).await;
        broker.take_frame().await
    };
    assert_eq!(tokio::join!(ask(json!([{ "Name": "default" }])), ask(Value::Null)), (None, None));
}
