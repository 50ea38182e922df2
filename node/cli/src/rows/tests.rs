//! Files as other programs write them: their rows, or the errors that name what is wrong.

use starling_wire::KEY_SIZE_MAX;

use super::*;

fn rows(text: &str, format: Format, key: &str) -> Vec<Result<Row, RowError>> {
    let Ok(key) = key.parse::<KeyPath>();
    Rows::new(text.as_bytes(), Layout::new(format, key.into(), 100)).collect()
}

fn message(text: &str, format: Format, key: &str) -> String {
    let errors: Vec<_> = rows(text, format, key).into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 1);
    errors[0].to_string()
}

#[test]
fn json_lines_are_payloads_as_they_stand() {
    let text = "{\"id\": \"a\", \"n\": 1}\n\n  {\"id\":7}  \n{\"id\":true}";
    let got: Vec<_> = rows(text, Format::Jsonl, "id").into_iter().map(Result::unwrap).collect();
    let row = |number, key: &'static str, payload: &'static str| {
        Row::new(number, key.into(), payload.into())
    };
    let wanted = [
        row(1, "a", "{\"id\": \"a\", \"n\": 1}"),
        row(3, "7", "{\"id\":7}"),
        row(4, "true", "{\"id\":true}"),
    ];
    assert_eq!(got, wanted);
}

#[test]
fn a_pointer_reaches_into_a_row() {
    let got = rows(r#"{"a":{"b":["x","y"]}}"#, Format::Jsonl, "/a/b/1");
    assert_eq!(got[0].as_ref().unwrap().key, "y");
}

#[test]
fn csv_records_become_objects_in_the_order_of_the_header() {
    let got = rows("airport,cost\n\"A, B\",\n", Format::Csv, "airport");
    let row = got[0].as_ref().unwrap();
    assert_eq!(row.key, "A, B");
    assert_eq!(row.payload.as_deref(), Some(&br#"{"airport":"A, B","cost":""}"#[..]));
}

#[test]
fn a_bad_row_is_named_and_the_next_one_is_read() {
    assert!(
        message("{\"id\":1}\n{\"id\":\n", Format::Jsonl, "id")
            .starts_with("row 2 is not a JSON value")
    );
    assert!(message("{\"x\":1}\n", Format::Jsonl, "id").contains("no field 'id'"));
    assert!(message("{\"id\":null}\n", Format::Jsonl, "id").contains("null"));
    assert!(message("{\"id\":\"\"}\n", Format::Jsonl, "id").contains("empty"));
    assert!(message("a,b\n1\n", Format::Csv, "a").contains("it has 1 fields and the header 2"));
    let got = rows("{\"id\":\n{\"id\":2}\n", Format::Jsonl, "id");
    assert!(got[0].is_err() && got[0].as_ref().is_err_and(RowError::is_of_one_row));
    assert_eq!(got[1].as_ref().unwrap().key, "2");
}

#[test]
fn what_would_lose_something_is_no_row() {
    let twice = rows("a,b,a\n1,2,3\n", Format::Csv, "a");
    assert!(matches!(&twice[0], Err(RowError::TwiceInHeader { name }) if name == "a"));
    assert!(!twice[0].as_ref().is_err_and(RowError::is_of_one_row));
    let long = "{\"id\":12345678901234567890123}\n";
    assert_eq!(rows(long, Format::Jsonl, "id")[0].as_ref().unwrap().key, "12345678901234567890123");
    let kept = rows("{\"id\":18446744073709551615}\n{\"id\":-1.5}\n", Format::Jsonl, "id");
    assert_eq!(kept[0].as_ref().unwrap().key, "18446744073709551615");
    assert_eq!(kept[1].as_ref().unwrap().key, "-1.5");
}

/// The payloads of rows, and the errors between them.
fn said(text: &str, key: &str) -> Vec<String> {
    let row = |row: Result<Row, RowError>| match row {
        Ok(row) => String::from_utf8(row.payload.unwrap().to_vec()).unwrap(),
        Err(error) => error.to_string(),
    };
    rows(text, Format::Csv, key).into_iter().map(row).collect()
}

#[test]
fn tables_are_read_as_spreadsheets_save_them() {
    let wanted = [r#"{"id":"1","n":"a, b"}"#, r#"{"id":"2","n":" c "}"#];
    for text in [
        "id,n\n1,\"a, b\"\n2, c \n",
        "id;n\r\n1;a, b\r\n2; c \r\n",
        "id\tn\n1\ta, b\n2\t c \n",
        "sep=;\nid;n\n1;a, b\n2; c \n",
        "\n id , n \n1,\"a, b\"\n,\n   \n2, c \n",
        "id,n,,\n1,\"a, b\",,\n2, c ,,\n,,,\n",
    ] {
        assert_eq!(said(text, "id"), wanted, "{text}");
    }
    assert!(said("id,n,\n1,2,3\n", "id")[0].contains("it has 3 fields"));
    let told = said("A title,,\nid;n\n1;2\n", "id");
    assert_eq!(
        told,
        [
            "the header (the first line) has no field 'id': name one of its fields with --key (A title), \
        or remove the lines above the header. If there is no header, name the fields with --columns"
        ]
    );
    assert!(said("ID,n\n1,2\n", "id")[0].contains("(ID, n)"));
}

fn layout(format: Format) -> Layout {
    Layout::new(format, KeyPath::Field("id".to_owned()).into(), 1000)
}

/// Keys and payloads as `key=payload`, and errors; those that end the file begin with `end: `.
fn shown(rows: Rows<&[u8]>) -> Vec<String> {
    let text = crate::output::printable;
    let row = |row: Result<Row, RowError>| match row {
        Ok(Row { key, payload: None, .. }) => format!("{} deleted", text(&key)),
        Ok(Row { key, payload: Some(it), .. }) => {
            format!("{}={}", text(&key), String::from_utf8_lossy(&it))
        }
        Err(error) if error.is_of_one_row() => error.to_string(),
        Err(error) => format!("end: {error}"),
    };
    rows.map(row).collect()
}

/// Checks that the rows and errors begin like these.
#[track_caller]
fn check(layout: &Layout, text: &str, wanted: &[&str]) {
    let got = shown(Rows::new(text.as_bytes(), layout.clone()));
    let is_right = got.iter().zip(wanted).all(|(got, wanted)| got.starts_with(wanted));
    assert!(is_right && got.len() == wanted.len(), "{text:?}: {got:#?}");
}

/// Checks the field `t` of rows that follow the header `id,t`.
#[track_caller]
fn check_texts(layout: &Layout, separator: char, rows: &str, wanted: &[&str]) {
    let row = |(text, id): (&&str, u8)| {
        format!("{id}={}", serde_json::json!({ "id": id.to_string(), "t": text }))
    };
    let wanted: Vec<String> = wanted.iter().zip(1..).map(row).collect();
    let text = format!("id{separator}t\n{rows}");
    assert_eq!(shown(Rows::new(text.as_bytes(), layout.clone())), wanted);
}

#[test]
fn a_quote_that_is_not_closed_takes_no_rows_with_it() {
    let csv = layout(Format::Csv);
    let never = "end: row 2 opens a quote that is never closed";
    check(&csv, "id,t\n1,a\n2,\"b\n3,c\n", &["1=", never]);
    check(&csv, "id,t\n1,a\n2,\"cut o", &["1=", never]);
    check(&csv, "id,t\n1,\"a\n2,b\n3,\"c\"\n4,d\n", &["end: row 1 is not CSV: a field begins"]);
    check(&csv, "id,t\n1,\"a\" b\n2,c\n", &["row 1 is not CSV: a field begins", "2="]);
}

#[test]
fn tabs_are_read_in_the_dialect_that_fits() {
    let tsv = layout(Format::Tsv);
    let unfinished = "1\t\"Unfinished\n2\t12\" single\n3\t\"Whole\"\n";
    check_texts(&tsv, '\t', unfinished, &["\"Unfinished", "12\" single", "\"Whole\""]);
    check_texts(&tsv, '\t', "1\tC:\\Users\n2\tC:\\new\n", &["C:\\Users", "C:\\new"]);
    check_texts(&tsv, '\t', "1\t\"a\tb\"\n2\t\"c, d\"\n", &["a\tb", "c, d"]);
    check_texts(&tsv, '\t', "1\t\"\"\"H\"\" (live)\"\n", &["\"H\" (live)"]);
    check_texts(&tsv, '\t', "1\t\"two\nlines\"\n", &["two\nlines"]);
    check_texts(&Layout { has_mark: true, ..tsv.clone() }, '\t', "1\t\"c, d\"\n", &["c, d"]);
    check(&tsv, "\"id\"\t\"t\"\n1\t\"a\"\n", &[r#"1={"id":"1","t":"a"}"#]);
    let psql = [r#"1={"id":"1","t":null}"#, r#"2={"id":"2","t":"a\tb\\N\\"}"#];
    check(&tsv, "id\tt\n1\t\\N\n2\ta\\tb\\\\N\\\\\n", &psql);
}

#[test]
fn a_row_with_two_meanings_is_left_to_the_user() {
    let two = ["end: row 1 has quotes or backslashes whose meaning depends"];
    for row in ["1\t\"Heroes\"\n", "1\tC:\\new\n", "1\t\"Unfinished\n2\t12\"\n"] {
        check(&layout(Format::Tsv), &format!("id\tt\n{row}"), &two);
    }
    check(&layout(Format::Csv), "id,t\r\n1,a\\\\nb\r\n", &two);
    check(&layout(Format::Csv), "id,t\n1,\"\\\"a\\\\nb\"\n", &two);
    let (row, stated) = ("1\t\"C:\\new\"\n", |it| Layout { is_stated: true, ..layout(it) });
    check_texts(&stated(Format::Plain), '\t', row, &["\"C:\\new\""]);
    check_texts(&stated(Format::Psql), '\t', row, &["\"C:\new\""]);
    check_texts(&stated(Format::Csv), '\t', row, &["C:\\new"]);
}

#[test]
fn backslashes_escape_only_in_the_files_of_cqlsh() {
    let csv = layout(Format::Csv);
    let paths = "1,\\\\nas\n2,\"C:\\\"\n3,\"\\\"\"\"\n";
    check_texts(&csv, ',', paths, &["\\\\nas", "C:\\", "\\\""]);
    check_texts(&csv, ',', "1,\"a, \\\"b\\\"\"\r\n2,c\r\n", &["a, \"b\"", "c"]);
    check_texts(&csv, ',', "1,say \\\"hi\\\"\r\n", &["say \"hi\""]);
    let escapes = "1,a\\\\\\\\b\r\n2,\"a\\\\nb,\\\\xa0\"\r\n";
    check_texts(&layout(Format::Cqlsh), ',', escapes, &["a\\b", "a\nb,\u{a0}"]);
}

#[test]
fn headers_are_read_as_other_programs_write_them() {
    let csv = layout(Format::Csv);
    check(&csv, ",id\n0,a\n", &[r#"a={"Unnamed: 0":"0","id":"a"}"#]);
    check(&csv, "\"Cost\n(USD)\",id\n5,a\n", &[r#"a={"Cost\n(USD)":"5","id":"a"}"#]);
    check(&csv, "sep=\t\nid\tt\na\tb\n", &[r#"a={"id":"a","t":"b"}"#]);
    check(&csv, "id,t\ra,b\rc,d", &["a=", "c="]);
    check(&csv, "id|t\na|b\n(1 row)\n", &["a="]);
    check(&csv, " id | t\n----+---\n a  | b\n", &["end: row 1 is not CSV: the table is aligned"]);
    let errors = shown(Rows::new(&b"id,caf\xe9\n1,2\n"[..], csv.clone()));
    assert!(errors[0].starts_with("end: the header is not UTF-8"), "{errors:?}");
    let errors = shown(Rows::new("x\x1b".repeat(30_000).as_bytes(), csv));
    assert!(errors[0].len() < 1000 && !errors[0].contains('\x1b'), "{errors:?}");
}

#[test]
fn columns_name_the_fields_of_a_table_without_a_header() {
    let columns = vec!["id".to_owned(), "t".to_owned()];
    let csv = Layout { columns, ..layout(Format::Csv) };
    for text in ["1,a\n", "1;a\n", "1\ta\n", "id,t\n1,a\n"] {
        check(&csv, text, &[r#"1={"id":"1","t":"a"}"#]);
    }
    check(&csv, "1;2,5\n", &["end: the fields of row 1 may be separated by ',' or by ';'"]);
    check(&Layout { separator: Some(b';'), ..csv }, "1;2,5\n", &[r#"1={"id":"1","t":"2,5"}"#]);
}

#[test]
fn json_rows_may_be_in_an_array_or_span_lines() {
    let json = layout(Format::Jsonl);
    let rows = [r#"1={"id":1,"t":"]\"}"}"#, r#"2={"id":2}"#];
    check(&json, r#"[{"id":1,"t":"]\"}"},{"id":2}]"#, &rows);
    check(&json, "[\n {\"id\":1,\"t\":\"]\\\"}\"} ,\n{\"id\":2}\n]\n[]", &rows);
    check(&json, "{\n \"id\": 1\n}\n{\"id\":\n2}", &["1={\n \"id\": 1\n}", "2="]);
    check(&json, "[{\"id\":1},{},{\"id\":3}]", &["1=", "row 2 has no field", "3="]);
    for cut in ["[{\"id\":1}", "[{\"id\":1},", "[{\"id\":1},{\"id\"", "[{\"id\":1} {\"id\":2}]"] {
        check(&json, cut, &["1=", "end: row 2 is not a JSON value"]);
    }
    let many = format!("[{}{{\"id\":1}}]", "{\"id\":1},".repeat(20_000));
    check(&json, &many, &vec!["1="; 20_001]);
    let by_index = Layout { key: KeyPath::Pointer("/1".to_owned()).into(), ..json.clone() };
    check(&by_index, "[{},\"a\"]\n[{},\"b\"]\n", &["a=[{},\"a\"]", "b="]);
    let errors = shown(Rows::new(&b"{\"id\":\"caf\xe9\"}\n"[..], json));
    assert!(errors[0].contains("--encoding") && errors[0].contains("iconv"), "{errors:?}");
}

#[test]
fn rows_may_be_in_a_field_of_a_document() {
    let page = r#"{"Count":1,"Items":[{"id":{"S":"a"}}],"Next":{"id":[]}}"#;
    let advice = "row 1 has no field 'id': if the rows are in the array 'Items', add --rows";
    check(&layout(Format::Jsonl), page, &[advice]);
    let items = Layout { rows: Some("Items".to_owned()), ..layout(Format::Jsonl) };
    check(&items, &page.repeat(2), &[r#"a={"id":{"S":"a"}}"#, "a="]);
    check(&items, &page[..page.len() - 1], &["a=", "end: row 2"]);
    check(&items, "{\"items\":[]}", &["end: the file has no array in a field 'Items'"]);
}

#[test]
fn keys_are_found_as_databases_write_them() {
    for (row, wanted) in [
        (r#"{"id":1.10}"#, "1.10="),
        (r#"{"id": 20260101.123456789012 }"#, "20260101.123456789012="),
        (r#"{"id":{"$oid":"5f43"}}"#, "5f43="),
        (r#"{"id":{"$date":{"$numberLong":"7"}}}"#, "7="),
        (r#"{"Item":{"id":{"N":"1.0"}}}"#, "1.0="),
        (r#"{"id":{"N":"1","S":"a"}}"#, "row 1: 'id' is an object"),
        (r#"{"ID":1}"#, "row 1 has no field 'id': did you mean --key 'ID'?"),
        (r#"{"a":{"id":1}}"#, "row 1 has no field 'id': did you mean the pointer --key '/a/id'"),
        (r#"{"0":{"id":1}}"#, "row 1 has no field 'id': if pandas wrote"),
    ] {
        check(&layout(Format::Jsonl), row, &[wanted]);
    }
}

#[test]
fn records_of_kcat_become_the_events_that_they_were() {
    let line =
        |rest: &[u8]| [br#"{"topic":"t","partition":3,"offset":0,"ts":5,"#, rest, b"}\n"].concat();
    let binary = b"\"headers\":[\"h\",\"v\",\"n\",null,\"starling.stamp\",\"5.0@1\"],\"key\":\"\xff\",\"payload\":\"\xff\\u0000\"";
    let first = line(binary);
    assert_eq!(Format::of_first_line(&first), Some(Format::Kcat));
    let row = Rows::of_kcat(&first[..], 1000).next().unwrap().unwrap();
    assert_eq!((&row.key[..], row.payload.as_deref()), (&b"\xff"[..], Some(&b"\xff\0"[..])));
    let headers = vec![("h".to_owned(), Some("v".into())), ("n".to_owned(), None)];
    assert_eq!(row.attributes, Attributes { produced_ms: Some(5), headers });

    let others = [r#""key":"a","payload":null"#, r#""key":null,"payload":"x""#, r#""key":"a""#];
    let mut text = others.map(|rest| line(rest.as_bytes())).concat();
    text.extend(br#"{"topic":"u","partition":0,"offset":0,"key":"a","payload":"x"}"#);
    let got = shown(Rows::of_kcat(&text[..], 1000));
    assert_eq!(got[..2], ["a deleted", "t/3/0=x"]);
    assert!(got[2].contains("missing field `payload`") && got[3].contains("another topic"));
}

fn exported(lines: &[&str]) -> Vec<Result<Row, RowError>> {
    let head = Head::of_line(br#"{"starling_export":1,"keyspace":"a"}"#).unwrap();
    Rows::exported(lines.concat().as_bytes(), head).collect()
}

#[test]
fn an_export_is_whole_or_told_not_to_be() {
    let (one, two) = ("{\"key\":\"1\",\"value\":1}\n", "{\"key\":\"2\",\"deleted\":true}\n");
    let end = "{\"starling_export_end\":2}\n";
    let whole = exported(&[one, "\n", two, end]);
    let numbers: Vec<_> = whole.iter().map(|row| row.as_ref().unwrap().number).collect();
    assert_eq!(numbers, [2, 4], "as an editor counts them");
    let other = "{\"starling_export\":1,\"keyspace\":\"b\"}\n";
    let again = "{\"starling_export\":1,\"keyspace\":\"a\"}\n";
    assert_eq!(exported(&[one, two, end, again, one, two, end]).len(), 4);
    let last = |lines: &[&str]| exported(lines).pop().unwrap().unwrap_err();
    for cut in [&[one][..], &[one, &two[..9]], &[one, two, &end[..9]], &[], &[one, again, one]] {
        assert!(matches!(last(cut), RowError::CutOff { .. }), "{cut:?}");
        assert!(!last(cut).is_of_one_row());
    }
    assert!(matches!(last(&[one, end]), RowError::OtherCount { expected: 2, found: 1 }));
    assert!(matches!(last(&[one, two, end, other]), RowError::OtherKeyspace { number: 5, .. }));
    let bad = exported(&[one, "{}\n", end]);
    assert_eq!(bad.len(), 2, "a bad row counts");
    assert!(bad[1].as_ref().is_err_and(RowError::is_of_one_row));
}

#[test]
fn a_key_has_a_longest_length() {
    let Ok(key) = "id".parse::<KeyPath>();
    let text = |size: usize| format!("{{\"id\":\"{}\"}}", "k".repeat(size));
    for (size, good) in [(KEY_SIZE_MAX, true), (KEY_SIZE_MAX + 1, false)] {
        let text = text(size);
        let mut rows =
            Rows::new(text.as_bytes(), Layout::new(Format::Jsonl, key.clone().into(), 10_000));
        assert_eq!(rows.next().unwrap().is_ok(), good, "{size}");
    }
}

#[test]
fn a_line_over_the_limit_is_refused_before_it_is_read_whole() {
    let long = format!("{{\"id\":\"{}\"}}", "x".repeat(1000));
    let Ok(key) = "id".parse::<KeyPath>();
    let first =
        Rows::new(long.as_bytes(), Layout::new(Format::Jsonl, key.into(), 100)).next().unwrap();
    assert!(matches!(first, Err(RowError::TooLong { number: 1, limit: 100 })));
    let unclosed = format!("id\n\"{}", "x".repeat(1 << 20));
    let got = rows(&unclosed, Format::Csv, "id");
    assert!(matches!(got[0], Err(RowError::LongQuote { number: 1, limit: 100 })));
}

#[test]
fn a_key_of_several_fields_is_that_of_no_other_row() {
    let [first, second] = ["PK", "SK"].map(|name| KeyPath::Field(name.to_owned()));
    let csv = Layout::new(Format::Csv, KeyFields::new(first, &[second]), 10_000);
    let wanted = ["a#b#c=", "row 2: 'a#b' has the '#'", "row 3: 'SK' is an empty text"];
    check(&csv, "SK;PK\nb#c;a\nc;a#b\n;a\n", &wanted);
    check(&csv, "PK,n\na,1\n", &["end: the header (the first line) has no field 'SK'"]);
    let long = format!("PK,SK\na,{}\n", "k".repeat(KEY_SIZE_MAX));
    check(&csv, &long, &["row 1: its key would have 4098 bytes"]);
    let json = Layout { format: Format::Jsonl, ..csv };
    check(&json, r#"{"Item":{"SK":{"N":"7"},"PK":{"S":"a"}}}"#, &["a#7="]);
}

#[test]
fn a_table_of_pg_dump_ends_at_its_last_line() {
    for format in [Format::Psql, Format::Tsv] {
        let dump = Layout { columns: vec!["id".to_owned(), "t".to_owned()], ..layout(format) };
        for end in ["\\.\n\n\n", "\\.\r\n", "\\."] {
            check(&dump, &format!("1\t\\N\n{end}"), &[r#"1={"id":"1","t":null}"#]);
            check(&dump, end, &[]);
        }
        check(&dump, "1\ta\n\\.\n\n2\tb\n", &["1=", "end: row 2 is not part of the table"]);
    }
    check(&layout(Format::Plain), "id\n\\.\na\n", &["\\\\.=", "a="]);
}

#[test]
fn binary_ids_of_mongoexport_are_keys() {
    let (bytes, uuid) = ("AAECAwQFRgeICQoLDA0ODw==", "00010203-0405-4607-8809-0a0b0c0d0e0f=");
    for (id, wanted) in [
        (serde_json::json!({ "$binary": { "base64": bytes, "subType": "04" } }), uuid),
        (serde_json::json!({ "$binary": bytes, "$type": "04" }), uuid),
        (serde_json::json!({ "$binary": { "base64": bytes, "subType": "03" } }), bytes),
    ] {
        check(&layout(Format::Jsonl), &format!("{{\"id\":{id}}}"), &[wanted]);
    }
}
