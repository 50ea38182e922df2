//! Settings from files, the environment and flags: their values and their errors.

use std::io::Write;
use std::path::Path;

use starling_clock::NodeId;

use super::*;

fn load(
    toml: &str,
    environment: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Config, ConfigError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(toml.as_bytes()).unwrap();
    let own = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
        pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    Config::load(Some(file.path()), own(environment), &own(flags))
}

#[test]
fn the_example_has_every_setting_with_its_default() {
    let example = include_str!("../../starling.example.toml");
    assert_eq!(load(example, &[], &[]).unwrap(), Config::default());
    for line in Config::default().to_toml().lines().filter(|line| !line.is_empty()) {
        assert!(example.lines().any(|example| example == line), "{line} is missing");
    }
    // Lines without a default name settings too.
    let is_setting = |line: &&str| line.starts_with("# ") && line.contains(" = ");
    for line in example.lines().filter(is_setting) {
        let (name, _) = line[2..].split_once(" = ").unwrap();
        let section = example[..example.find(line).unwrap()].rsplit("\n[").next().unwrap();
        let section = section.split(']').next().unwrap();
        let uncommented = format!("[{section}]\n{}\n", &line[2..]);
        let error = load(&uncommented, &[], &[]).err().map(|error| error.to_string());
        let unknown = error.filter(|error| error.contains("unknown field"));
        assert_eq!(unknown, None, "{section}.{name}");
    }
}

#[test]
fn later_sources_win() {
    let toml = "[limits]\nconnections_max = 1\nsubscriptions_max = 1\nclient_queue_bytes = 100000";
    let environment = [
        ("STARLING_LIMITS__CONNECTIONS_MAX", "2"),
        ("STARLING_LIMITS__SUBSCRIPTIONS_MAX", "2"),
        ("STARLING_CONNECT", "is no setting"),
        ("PATH", "is none of ours"),
    ];
    let config = load(toml, &environment, &[("limits.connections_max", "3")]).unwrap();
    assert_eq!(config.limits.connections_max, 3);
    assert_eq!(config.limits.subscriptions_max, 2);
    assert_eq!(config.limits.client_queue_bytes, 100_000);
    assert_eq!(config.limits.payload_size_max, LimitsConfig::default().payload_size_max);
}

#[test]
fn what_is_printed_can_be_read() {
    let members = "1@127.0.0.1:7401@east@3,2@127.0.0.1:7402";
    let flags = [("node.id", "2"), ("cluster.members", members), ("log.format", "json")];
    let config = load("", &[], &flags).unwrap();
    assert_eq!(config.cluster.members.0[0].zone, "east");
    assert_eq!(config.cluster.members.0[0].weight, 3);
    assert_eq!(load(&config.to_toml(), &[], &[]).unwrap(), config);
    let defaults = Config::default().to_toml();
    assert_eq!(load(&defaults, &[], &[]).unwrap(), Config::default());
    assert_eq!(defaults.matches("# listen = ").count(), 2, "what is not set is a comment");
}

#[test]
fn members_come_in_three_forms() {
    let expected = vec!["7@10.0.0.1:7400@a".parse::<Member>().unwrap()];
    for list in [
        "[{ id = 7, address = \"10.0.0.1:7400\", zone = \"a\" }]",
        "[\"7@10.0.0.1:7400@a\"]",
        "\"7@10.0.0.1:7400@a\"",
    ] {
        let config =
            load(&format!("[node]\nid = 7\n[cluster]\nmembers = {list}"), &[], &[]).unwrap();
        assert_eq!(config.cluster.members.0, expected, "{list}");
    }
}

#[test]
fn what_is_no_setting_is_refused_wherever_it_stands() {
    for (toml, environment, flag) in [
        ("[storage]\nmemtable = 1", None, None),
        ("[sorage]\n", None, None),
        ("[cluster]\nmembers = [{ id = 1, address = \"127.0.0.1:1\", wieght = 2 }]", None, None),
        ("", Some(("STARLING_STORAGE__MEMTABLE", "1")), None),
        ("", None, Some(("storage.memtable", "1"))),
    ] {
        let error = load(toml, environment.as_slice(), flag.as_slice()).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("unknown field"), "{text}");
    }
}

#[test]
fn every_bound_is_told() {
    for (setting, value, expected) in [
        ("node.id", "0", "node.id is 0"),
        ("cluster.name", "", "cluster.name length is 0"),
        ("cluster.partitions", "1000", "a power of two"),
        ("cluster.members", "1@127.0.0.1:7401", "--id"),
        ("cluster.members", "1@127.0.0.1:0", "port is 0"),
        ("cluster.members", "1@127.0.0.1:1,1@127.0.0.1:2", "lists node 1 twice"),
        ("cluster.members", "1@127.0.0.1:1,2@127.0.0.1:1", "address 127.0.0.1:1 twice"),
        ("cluster.members", "nonsense", "is not a member"),
        ("cluster.join", "127.0.0.1:7400", "cluster.join is set, but node.id is not"),
        ("cluster.join", "127.0.0.1:0", "port is 0"),
        ("cluster.join", "127.0.0.1", "HOST:PORT"),
        ("node.weight", "0", "node.weight is 0"),
        ("storage.interval_ms", "0", "storage.interval_ms is 0"),
        ("storage.memtable_bytes", "-1", "storage.memtable_bytes"),
        ("storage.memtable_bytes", "17179869185", "and 17179869184"),
        ("limits.payload_size_max", "99999999999", "between 1 and 67108864"),
        ("clock.bound_window_ms", "501", "between 1 and 500"),
        ("gossip.probe_timeout_ms", "501", "between 5 and 500"),
        ("log.level", "loud=very", "log.level"),
        ("log.level", "loud", "log.level"),
        ("log.level", "info,loud", "log.level"),
        ("node.listen", "localhost", "node.listen"),
        ("node.listen", "0.0.0.0:7400", "--advertise"),
    ] {
        let text = load("", &[], &[(setting, value)]).unwrap_err().to_string();
        assert!(text.contains(expected), "{setting} = {value}: {text}");
    }
    let flags = [("node.id", "3"), ("cluster.members", "1@127.0.0.1:7401")];
    let founding = |flags| load("", &[], flags).unwrap().validate_founder();
    assert!(matches!(founding(&flags), Err(ConfigError::NotMember(NodeId(3)))));
    assert!(matches!(founding(&[("node.zone", "a")]), Err(ConfigError::NotJoining)));
    let flags = [
        ("node.id", "1"),
        ("node.advertise", "127.0.0.1:7402"),
        ("cluster.members", "1@127.0.0.1:7401"),
    ];
    assert!(matches!(load("", &[], &flags), Err(ConfigError::AdvertiseDiffers { .. })));
}

#[test]
fn a_file_that_is_not_there_is_named() {
    let error = Config::load(Some(Path::new("/nowhere/starling.toml")), [], &[]).unwrap_err();
    assert!(error.to_string().contains("/nowhere/starling.toml"));
}

#[test]
fn a_setting_means_what_was_typed() {
    for (setting, value, meant) in [
        ("access.admins", r#"["ann", 'bob']"#, r#"["ann", "bob"]"#),
        ("access.admins", "[ann, bob]", r#"["ann", "bob"]"#),
        ("access.admins", r#""ann,bob""#, r#"["ann", "bob"]"#),
        ("access.admins", "[]", "[]"),
        ("access.admins[0]", "ann", r#"["ann"]"#),
        ("http.origins", "HTTP://Localhost:3000/", r#"["http://localhost:3000"]"#),
        ("http.origins", "https://example.com:443,*", r#"["https://example.com", "*"]"#),
        ("http.hosts", "db.example.com:7400", r#"["db.example.com"]"#),
        ("http.data", "OFF", r#""off""#),
        ("http.enabled", " No", "false"),
        ("kafka.security", "SASL_SSL", r#""sasl_ssl""#),
        ("log.format", "JSON", r#""json""#),
        ("log.level", "info, quinn=debug", r#""info,quinn=debug""#),
        ("storage.cache_bytes", "1.5gib", "1610612736"),
        ("storage.changes_age_ms_max", "30D", "2592000000"),
        ("storage.request_ids_ms", "2h", "7200000"),
        ("storage.scrub_mib_per_second", "8MiB", "8"),
        ("storage.background_mib_per_second", "50MiB", "50"),
        ("storage.scrub_mib_per_second", "off", "0"),
        ("limits.payload_size_max", "1 MB", "1000000"),
        ("limits.connections_max", "20_000", "20000"),
    ] {
        let (section, field) = setting.trim_end_matches("[0]").split_once('.').unwrap();
        let meant = load(&format!("[{section}]\n{field} = {meant}"), &[], &[]).unwrap();
        assert_eq!(load("", &[], &[(setting, value)]).unwrap(), meant, "{setting}={value}");
        let variable = format!("STARLING_{section}__{field}").to_uppercase();
        assert_eq!(load("", &[(&variable, value)], &[]).unwrap(), meant, "{variable}={value}");
        let file = format!("[{}]\n{} = {value:?}", section.to_uppercase(), field.to_uppercase());
        assert_eq!(load(&file, &[], &[]).unwrap(), meant, "{file}");
    }
    let members = r#"[{ id = 7, address = "192.0.2.1:7400" }, "8@[::1]:7400"]"#;
    let config = load("[Node]\nId = 8", &[], &[("NODE.ID", "7"), ("cluster.members", members)]);
    let config = config.unwrap();
    assert_eq!((config.node.id, config.cluster.members.0.len()), (Some(7), 2));
}

#[test]
fn what_cannot_mean_what_was_typed_is_refused_with_what_is_possible() {
    for (toml, expected) in [
        ("storage.scrub_mib_per_second = 0.4", "whole number of MiB"),
        ("storage.scrub_mib_per_second = '512KiB'", "whole number of MiB"),
        ("storage.cache_bytes = -1.0", "64MiB"),
        ("storage.cache_bytes = true", "64MiB"),
        ("storage.interval_ms = 1.5", "500ms"),
        ("limits.connections_max = 'yes'", "whole number"),
        ("cluster.format_max = 2.5", "whole number"),
        ("cluster.members = [{ id = 1, address = 'a:1', weight = 1.5 }]", "members.weight"),
        ("kafka.security = 'tls'", "sasl_ssl"),
        ("http.enabled = 'maybe'", "true or false"),
        ("http.origins = ['localhost:3000']", "https://example.com"),
        ("http.origins = ['https://example.com/app']", "without a path"),
        ("http.origins = ['https://*.example.com']", "wildcard"),
        ("http.hosts = ['http://db.example.com']", "without a scheme"),
        ("http.hosts = ['*']", "wildcard"),
        ("access.admins = ['ann,bob']", "a list of names"),
        ("node.id = 1\nnode.ID = 2", "node.id is set twice"),
    ] {
        let text = load(toml, &[], &[]).unwrap_err().to_string();
        assert!(text.contains(expected), "{toml}: {text}");
    }
}

#[test]
fn the_cache_follows_the_memory_unless_its_size_is_chosen() {
    let usual = StorageConfig::default();
    assert_eq!(
        [0, 1 << 30, 100 << 30].map(|it| usual.cache_bytes_of(it)),
        [64 << 20, 64 << 20, 5 << 30]
    );
    assert_eq!(StorageConfig { cache_bytes: 7, ..usual }.cache_bytes_of(100 << 30), 7);
    assert_eq!(StorageConfig { cache_percent: 0, ..usual }.cache_bytes_of(100 << 30), 64 << 20);
}
