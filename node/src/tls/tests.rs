//! Certificates are created, and checked as a handshake checks them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use starling_client::transport::{Credentials, TlsFiles};
use starling_clock::NodeId;

use super::authority::{VALID_FOR_S, params};
use super::*;

/// 2026-01-01.
const NOW_S: u64 = 1_767_225_600;
const NODE: NodeId = NodeId(7);
const DAY_S: u64 = 24 * 60 * 60;

#[test]
fn development_certificates_are_made_once_and_fit() {
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    ensure_development(&tls, "test", NODE, NOW_S).unwrap();
    load_node(&TlsFiles::of_node(&tls), NODE, NOW_S).unwrap();
    let before = fs::read(tls.join(NODE_CERT)).unwrap();
    ensure_development(&tls, "test", NODE, NOW_S + 1).unwrap();
    assert_eq!(fs::read(tls.join(NODE_CERT)).unwrap(), before);
    for key in [AUTHORITY_KEY, NODE_KEY, CLIENT_KEY] {
        assert_eq!(fs::metadata(tls.join(key)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let leftovers = fs::read_dir(&tls)
        .unwrap()
        .filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().ends_with(".tmp"));
    assert_eq!(leftovers.count(), 0);
}

#[test]
fn a_host_cannot_be_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create(dir.path(), "test", NOW_S).unwrap();
    let hosts = ["db-7.example.com", "192.0.2.7", "::1"];
    let Issued { cert_pem, key_pem } = authority.issue_node(NODE, &hosts, NOW_S).unwrap();
    let ca = authority.cert_pem.as_bytes();
    let issued = Credentials::from_pem(ca, cert_pem.as_bytes(), key_pem.as_bytes()).unwrap();
    assert!(hosts.iter().all(|host| issued.names_host(host, NOW_S)));
    assert!(!issued.names_host("db-8.example.com", NOW_S) && !issued.names_host("", NOW_S));
    for host in ["8.node.starling", "root.client.starling", "a b", ""] {
        let error = authority.issue_node(NODE, &[host], NOW_S).err();
        assert!(matches!(error, Some(TlsError::Host(_))), "{host}");
    }
}

#[test]
fn two_at_once_end_with_one_authority() {
    let dir = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| ensure_development(dir.path(), "test", NODE, NOW_S).unwrap());
        }
    });
    load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
}

#[test]
fn a_crash_between_key_and_certificate_is_mended() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(AUTHORITY_KEY), "half").unwrap();
    fs::write(dir.path().join(NODE_KEY), "half").unwrap();
    ensure_development(dir.path(), "test", NODE, NOW_S).unwrap();
    load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
}

#[test]
fn nothing_is_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create(dir.path(), "test", NOW_S).unwrap();
    let again = Authority::create(dir.path(), "test", NOW_S);
    assert!(matches!(again, Err(TlsError::Exists { .. })));
    let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
    write_pair(dir.path(), NODE_PAIR, &issued).unwrap();
    let again = write_pair(dir.path(), NODE_PAIR, &issued);
    assert!(matches!(again, Err(TlsError::Exists { .. })));
}

#[test]
fn what_does_not_fit_is_told_apart() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    ensure_development(dir.path(), "test", NODE, NOW_S).unwrap();
    ensure_development(other.path(), "test", NODE, NOW_S).unwrap();
    let files = TlsFiles::of_node(dir.path());
    let check = |files: &TlsFiles| load_node(files, NODE, NOW_S).unwrap_err();

    let authority = other.path().join(AUTHORITY_CERT);
    assert!(matches!(check(&TlsFiles { authority, ..files.clone() }), TlsError::Foreign { .. }));
    let key = other.path().join(NODE_KEY);
    assert!(matches!(check(&TlsFiles { key, ..files.clone() }), TlsError::Mismatched { .. }));
    let certificate = dir.path().join("nowhere.pem");
    assert!(matches!(check(&TlsFiles { certificate, ..files.clone() }), TlsError::Missing { .. }));
    let certificate = files.key.clone();
    assert!(matches!(
        check(&TlsFiles { certificate, ..files.clone() }),
        TlsError::Unreadable { .. }
    ));
    let (certificate, key) = (dir.path().join(CLIENT_CERT), dir.path().join(CLIENT_KEY));
    let client = TlsFiles { certificate, key, ..files.clone() };
    assert!(matches!(check(&client), TlsError::WrongNode { .. }));

    let error = load_node(&files, NodeId(8), NOW_S).unwrap_err();
    assert!(matches!(error, TlsError::WrongNode { .. }));
    let error = load_node(&files, NODE, NOW_S + 2 * VALID_FOR_S).unwrap_err();
    assert!(matches!(error, TlsError::Expired { .. }));
}

/// A certificate signed by `issuer`, and its key; `None`: self-signed.
fn signed(
    names: &[&str],
    is_ca: bool,
    until_s: u64,
    issuer: Option<&Issuer<'static, KeyPair>>,
) -> (String, Issuer<'static, KeyPair>, String) {
    let names = names.iter().map(|&name| name.to_owned()).collect();
    let mut params = params(names, &format!("made until {until_s}"), NOW_S).unwrap();
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(until_s);
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    } else {
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    }
    let key = KeyPair::generate().unwrap();
    let certificate = match issuer {
        Some(issuer) => params.signed_by(&key, issuer).unwrap(),
        None => params.self_signed(&key).unwrap(),
    };
    let key_pem = key.serialize_pem();
    (certificate.pem(), Issuer::new(params, key), key_pem)
}

#[test]
fn authorities_of_a_company_and_several_at_once_are_taken_as_a_handshake_takes_them() {
    let dir = tempfile::tempdir().unwrap();
    let files = TlsFiles::of_node(dir.path());
    let names = ["node.starling", "7.node.starling"];
    let (day, year) = (NOW_S + DAY_S, NOW_S + 365 * DAY_S);
    let (root, root_issuer, _) = signed(&[], true, year, None);
    let (between, between_issuer, _) = signed(&[], true, day, Some(&root_issuer));
    let (own, _, key) = signed(&names, false, year, Some(&between_issuer));
    let (other, ..) = signed(&[], true, year, None);
    fs::write(&files.key, key).unwrap();
    let load = |authorities: &[&str], chain: &[&str]| {
        fs::write(&files.authority, authorities.concat()).unwrap();
        fs::write(&files.certificate, chain.concat()).unwrap();
        load_node(&files, NODE, NOW_S)
    };
    for authorities in [&[&*root][..], &[&other, &root], &[&root, &other]] {
        let loaded = load(authorities, &[&own, &between]).unwrap();
        assert_eq!(loaded.credentials.authorities(), authorities.len());
        assert_eq!(loaded.until_s, day, "the one between ends first");
    }
    assert_eq!(load(&[&between], &[&own]).unwrap().until_s, year);
    assert!(matches!(load(&[&root], &[&own]), Err(TlsError::Foreign { .. })));
    assert!(matches!(load(&[&other], &[&own, &between]), Err(TlsError::Foreign { .. })));
    assert!(matches!(load(&[], &[&own, &between]), Err(TlsError::Unreadable { .. })));

    // Peers also dial by the general name, and reject certificates with two ids.
    for names in [&["7.node.starling"][..], &["node.starling", names[1], "8.node.starling"]] {
        let (own, _, key) = signed(names, false, year, Some(&root_issuer));
        fs::write(&files.key, key).unwrap();
        assert!(matches!(load(&[&root], &[&own]), Err(TlsError::WrongNode { .. })), "{names:?}");
    }
}

#[test]
fn a_new_authority_is_trusted_beside_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new, before, after] = ["old", "new", "before", "after"].map(|it| dir.path().join(it));
    let missing = Authority::replace(&new, &old, "test", NOW_S).err();
    assert!(matches!(missing, Some(TlsError::NoAuthority(_))));
    Authority::create(&old, "test", NOW_S).unwrap();
    Authority::replace(&new, &old, "test", NOW_S).unwrap();
    let again = Authority::replace(&new, &old, "test", NOW_S).err();
    assert!(matches!(again, Some(TlsError::Exists { .. })));
    for (authority, node) in [(&old, &before), (&new, &after)] {
        let authority = Authority::open(authority).unwrap();
        write_authority_cert(node, &authority).unwrap();
        let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
        write_pair(node, NODE_PAIR, &issued).unwrap();
        load_node(&TlsFiles::of_node(node), NODE, NOW_S).unwrap();
    }
    let trusting = |node: &Path, authority: PathBuf| {
        let files = TlsFiles { authority, ..TlsFiles::of_node(node) };
        load_node(&files, NODE, NOW_S).map(|_| ())
    };
    trusting(&before, new.join(AUTHORITY_CERT)).unwrap();
    trusting(&after, new.join(AUTHORITY_NEW_CERT)).unwrap();
    let last = trusting(&before, new.join(AUTHORITY_NEW_CERT));
    assert!(matches!(last, Err(TlsError::Foreign { .. })));
    // The directory of either authority may hold both certificates.
    fs::copy(new.join(AUTHORITY_CERT), old.join(AUTHORITY_CERT)).unwrap();
    let issued = Authority::open(&old).unwrap().issue_node(NODE, &[], NOW_S).unwrap();
    fs::write(before.join(NODE_CERT), issued.cert_pem).unwrap();
    fs::write(before.join(NODE_KEY), issued.key_pem).unwrap();
    trusting(&before, old.join(AUTHORITY_CERT)).unwrap();
    assert!(trusting(&before, new.join(AUTHORITY_NEW_CERT)).is_err());
}

#[test]
fn an_opened_authority_signs_as_the_made_one() {
    let dir = tempfile::tempdir().unwrap();
    Authority::create(dir.path(), "test", NOW_S).unwrap();
    let authority = Authority::open(dir.path()).unwrap();
    let issued = authority.issue_node(NODE, &[], NOW_S).unwrap();
    write_pair(dir.path(), NODE_PAIR, &issued).unwrap();
    load_node(&TlsFiles::of_node(dir.path()), NODE, NOW_S).unwrap();
    for name in ["", "Upper", "dot.ted", "a b", &"a".repeat(64)] {
        let error = authority.issue_client(name, NOW_S).err();
        assert!(matches!(error, Some(TlsError::ClientName(_))), "{name}");
    }
    let other = tempfile::tempdir().unwrap();
    Authority::create(other.path(), "test", NOW_S).unwrap();
    let (from, to) = (other.path().join(AUTHORITY_KEY), dir.path().join(AUTHORITY_KEY));
    fs::copy(from, to).unwrap();
    assert!(matches!(Authority::open(dir.path()).err(), Some(TlsError::Mismatched { .. })));
}
