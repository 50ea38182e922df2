//! Imports of tables whose columns have types.

use std::fs;

use crate::harness::cluster::{Cluster, fails};

#[test]
fn columns_get_their_types_or_the_import_names_the_cell() {
    let cluster = Cluster::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let import = |options: &str, table: &str| {
        let path = folder.path().join("table.csv");
        fs::write(&path, table).unwrap();
        cluster.run(&format!("import --key id {options}{}", path.display()))
    };
    let value = |key: &str| cluster.succeeds(&format!("get --raw {key}")).trim().to_owned();

    let german = "id;price;n;zip;code;call;long;sold;note\n\
        a;1.234,50;1.000;10115;007;+4722334455;1234567890123456789;TRUE;1\n\
        b;-0,5;;80331;12;+4722334456;1;false;n/a\n\
        c;7;2;20095;13;+4722334457;2;;2\n";
    let told = String::from_utf8(import("", german).stderr).unwrap();
    assert!(told.contains("stored as text: n, price."), "{told}");
    cluster.succeeds("index create by-price --field price");
    let empty = cluster.run("query by-price --from 5");
    assert!(String::from_utf8_lossy(&empty.stderr).contains("has strings and no number"));

    let told = String::from_utf8(import("--infer-types ", german).stderr).unwrap();
    assert!(told.contains("column 'note' stays text, because row 2 has 'n/a'"), "{told}");
    assert_eq!(
        value("a"),
        r#"{"id":"a","price":1234.50,"n":1000,"zip":"10115","code":"007","call":"+4722334455","long":"1234567890123456789","sold":true,"note":"1"}"#
    );
    assert!(value("b").contains(r#""price":-0.5,"n":null"#));
    assert_eq!(cluster.succeeds("query by-price --from 5 --keys"), "c\na\n");

    assert!(
        import("--infer-types --type price=text --type n=text --type long=number ", german)
            .status
            .success()
    );
    assert!(
        value("a").contains(r#""price":"1.234,50""#)
            && value("a").contains(":1234567890123456789,")
    );

    let told = String::from_utf8(import("--infer-types ", "id,cost\nf,$5\n").stderr).unwrap();
    assert!(told.contains("column 'cost' stays text, because row 1 has '$5'"), "{told}");

    let unclear = "id,n\nd,5\ne,\"1,234\"\n";
    for (options, table, cause) in [
        (
            "--infer-types ",
            unclear,
            "row 2: '1,234' in column 'n' is a fraction or has a separator",
        ),
        (
            "--type code=number ",
            german,
            "row 1: '007' in column 'code' would lose its leading zero",
        ),
        ("--type note=number ", german, "row 2: 'n/a' in column 'note' is not a number"),
        ("--type note=boolean ", german, "row 2: 'n/a' in column 'note' is neither true nor false"),
        ("--type price=number --decimal-mark point ", german, "has the other decimal mark"),
        ("--type cost=number ", german, "the table has no column 'cost'"),
    ] {
        let output = import(options, table);
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && told.contains(cause), "{options}: {told}");
    }
    fails(&cluster.run("get d"), 10, "d");
    for (mark, number) in [("point", "1234"), ("comma", "1.234")] {
        assert!(import(&format!("--infer-types --decimal-mark {mark} "), unclear).status.success());
        assert_eq!(value("e"), format!(r#"{{"id":"e","n":{number}}}"#));
    }
}

/// Imports a table, and returns what the import has said and the value of the key `a`, if it succeeds.
fn import_a(cluster: &Cluster, options: &str, table: &str) -> (String, Option<String>) {
    fs::write(cluster.dir.path().join("table.csv"), table).unwrap();
    let output = cluster.run(&format!("import --timeout 1m --key id {options} table.csv"));
    let value = output.status.success().then(|| cluster.succeeds("get --raw a").trim().to_owned());
    (String::from_utf8(output.stderr).unwrap(), value)
}

#[test]
fn weak_evidence_does_not_decide_the_decimal_mark_and_strong_evidence_is_named() {
    let cluster = Cluster::start(&[]);
    for neighbour in ["192.168.178.101", "1.234.567", "3,4", "2.10", "24.12", "1.2024"] {
        let table = format!("id;other;n\na;{neighbour};1.234\n");
        let (told, value) = import_a(&cluster, "--infer-types", &table);
        assert!(value.is_none() && told.contains("--decimal-mark"), "{neighbour}: {told}");
    }
    let hosts = "id,ip,ms\na,192.168.178.101,1.234\nb,192.168.178.102,0.5\n";
    let (told, value) = import_a(&cluster, "--infer-types", hosts);
    assert_eq!(value.unwrap(), r#"{"id":"a","ip":"192.168.178.101","ms":1.234}"#);
    assert!(told.contains("'1.234' in column 'ms' is read with a decimal point"), "{told}");

    let german = "id;price;n\na;1.234,50;1.234\n";
    for options in ["--infer-types", "--type price=number --type n=number"] {
        let (told, value) = import_a(&cluster, options, german);
        assert_eq!(value.unwrap(), r#"{"id":"a","price":1234.50,"n":1234}"#);
        assert!(told.contains("decimal comma, because row 1 has '1.234,50'"), "{told}");
    }
}

#[test]
fn missing_values_and_booleans_are_read_as_r_and_databases_write_them() {
    let cluster = Cluster::start(&[]);
    let table = "id,r,sql,pg,bit,sex,country\na,NA,NULL,t,1,f,NA\nb,2,TRUE,f,0,f,NO\n";
    let inferred = r#"{"id":"a","r":null,"sql":null,"pg":true,"bit":1,"sex":"f","country":"NA"}"#;
    assert_eq!(import_a(&cluster, "--infer-types", table).1.unwrap(), inferred);
    let options = "--type r=number --type sql=boolean --type pg=boolean --type bit=boolean";
    assert_eq!(import_a(&cluster, options, table).1.unwrap(), inferred.replace(":1,", ":true,"));
    assert!(cluster.succeeds("get --raw b").contains(r#""pg":false,"bit":false"#));
}
