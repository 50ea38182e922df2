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
        ("--type note=boolean ", german, "row 1: '1' in column 'note' is neither true nor false"),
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
