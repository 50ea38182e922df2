use serde_json::json;

use super::*;

fn schema(json: &Value) -> Schema {
    Schema::parse(&json.to_string()).unwrap()
}

fn order() -> Value {
    json!({
        "$defs": {
            "Item": {
                "type": "object", "required": ["sku"], "additionalProperties": false,
                "properties": {"sku": {"type": "string", "pattern": "^[A-Z]+\\d$"}, "count": {"type": "integer", "minimum": 1}},
            },
            "Card": {"type": "object", "properties": {"by": {"const": "card"}, "digits": {"type": "string"}}, "required": ["by", "digits"]},
            "Cash": {"type": "object", "properties": {"by": {"const": "cash"}, "change": {"type": "number", "multipleOf": 0.01}}, "required": ["by"]},
        },
        "type": "object",
        "required": ["state"],
        "properties": {
            "state": {"enum": ["new", "paid"], "description": "Where it is"},
            "items": {"anyOf": [{"type": "array", "items": {"$ref": "#/$defs/Item"}}, {"type": "null"}]},
            "paid": {"oneOf": [{"$ref": "#/$defs/Card"}, {"$ref": "#/$defs/Cash"}]},
            "at": {"type": "string", "format": "date-time"},
            "mail": {"type": "string", "pattern": "^(?!\\.)(?!.*\\.\\.)[a-z.]+@[a-z]+$"},
        },
    })
}

#[test]
fn a_violation_names_the_field_and_the_rule_but_not_the_value() {
    let schema = schema(&order());
    for fitting in [
        r#"{"state":"new","items":null,"other":1,"mail":"a.b@c"}"#,
        r#"{"state":"paid","items":[{"sku":"AB1","count":2.0}],"paid":{"by":"cash","change":19.99}}"#,
        r#"{"state":"new","at":"2024-02-29T10:00:00.5"}"#,
        r#"{"state":"new","at":"2024-02-29 10:00:00+00"}"#,
        r#"{"state":"new","at":"2024-02-29T10:00+01:00"}"#,
    ] {
        assert_eq!(schema.check(fitting.as_bytes()), Ok(()), "{fitting}");
    }
    for (value, field, rule) in [
        ("secret", "", "json"),
        (r#""secret""#, "", "type"),
        ("{}", "state", "required"),
        (r#"{"state":"secret"}"#, "state", "enum"),
        (r#"{"state":"new","state":"secret"}"#, "state", "enum"),
        (r#"{"state":"new","items":"secret"}"#, "items", "type"),
        (r#"{"state":"new","items":[{"sku":"A1"},{"sku":"secret"}]}"#, "items[1].sku", "pattern"),
        (r#"{"state":"new","items":[{"sku":"A1","count":0}]}"#, "items[0].count", "minimum"),
        (r#"{"state":"new","items":[{"sku":"A1","x":0}]}"#, "items[0].x", "additionalProperties"),
        (r#"{"state":"new","paid":{"by":"card"}}"#, "paid.digits", "required"),
        (r#"{"state":"new","paid":{"by":"secret"}}"#, "paid", "oneOf"),
        (r#"{"state":"new","at":"2023-02-29T10:00:00Z"}"#, "at", "format"),
        (r#"{"state":"new","mail":"secret..a@b"}"#, "mail", "pattern"),
    ] {
        let violation = schema.check(value.as_bytes()).unwrap_err();
        assert_eq!((violation.field.as_str(), violation.rule.as_str()), (field, rule), "{value}");
        assert!(!violation.to_string().contains("secret"), "{violation}");
    }
}

#[test]
fn the_limits_of_the_parser_are_named() {
    let problem = |value: &str| schema(&json!(true)).check(value.as_bytes()).unwrap_err().problem;
    assert!(problem(&("[".repeat(128) + &"]".repeat(128))).contains("127 levels"));
    assert!(problem("1e999").contains("too large"));
}

#[test]
fn a_schema_that_could_reach_out_run_long_or_mislead_is_refused() {
    let doubling = (0..20).map(|level| {
        let next = json!({"$ref": format!("#/$defs/d{}", level + 1)});
        (format!("d{level}"), json!({"allOf": [next, next]}))
    });
    let doubling: Value = doubling.chain([("d20".to_owned(), json!(true))]).collect();
    let patterns: Value = (0..65).map(|it| json!({"pattern": format!("a{it}")})).collect();
    for (text, reason) in [
        (json!({"$ref": "other.json"}).to_string(), "must point into this schema"),
        (json!({"items": {"$ref": "#"}}).to_string(), "recursive"),
        (
            json!({"$ref": "#/$defs/a", "$defs": {"a": {"items": {"$ref": "#/$defs/a"}}}})
                .to_string(),
            "recursive",
        ),
        (json!({"$ref": "#/$defs/none"}).to_string(), "points to nothing"),
        (json!({"$ref": "#/$defs/d0", "$defs": doubling}).to_string(), "4,096 subschemas"),
        (json!({"anyOf": patterns}).to_string(), "64 different patterns"),
        (json!({"pattern": "(a+)\\1"}).to_string(), "backtracking"),
        (json!({"pattern": "((a{999}){999}){999}"}).to_string(), "pattern"),
        (json!({"$schema": "http://json-schema.org/draft-04/schema#"}).to_string(), "2020-12"),
        (json!({"type": "string", "nullable": true}).to_string(), "no effect"),
        (json!({"type": "string", "max_length": 3}).to_string(), "maxLength"),
        (json!({"type": "record", "fields": []}).to_string(), "must be one of object"),
        (json!({"type": "object", "requried": ["a"]}).to_string(), "write \"required\""),
        (json!({"type": "object", "propertes": {}}).to_string(), "write \"properties\""),
        (json!({"format": "datetime"}).to_string(), "write \"date-time\""),
        (json!({"minimum": "1"}).to_string(), "#/minimum"),
        (json!({"name": "string"}).to_string(), "no rule"),
        (json!({"description": "a".repeat(SCHEMA_SIZE_MAX)}).to_string(), "64 KiB"),
        (r#"{"title":"\"1","maximum":100000000000000000001}"#.to_owned(), "more digits"),
        ("{".to_owned(), "not JSON"),
    ] {
        let error = Schema::parse(&text).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    let exact = r#"{"maximum":3.4028234663852886e38,"minimum":-9223372036854775807,"const":18446744073709551616,"title":"1.00000000000000000001"}"#;
    Schema::parse(exact).unwrap();
}

#[test]
fn only_descriptions_and_optional_fields_can_change() {
    let changed = |pointer: &str, keyword: &str, value: Value| {
        let mut next = order();
        let object = next.pointer_mut(pointer).unwrap().as_object_mut().unwrap();
        if value.is_null() {
            object.remove(keyword);
        } else {
            object.insert(keyword.into(), value);
        }
        schema(&order()).check_successor(&schema(&next))
    };
    for (pointer, keyword, value) in [
        ("/properties", "note", json!({"type": "string"})),
        ("/$defs/Item/properties", "colour", json!({"type": "string"})),
        ("/$defs/Card/properties", "bank", json!({"type": "string"})),
        ("/properties/state", "description", json!("Other words")),
        ("/properties/state", "enum", json!(["paid", "new"])),
        ("/$defs/Item/properties/count", "minimum", json!(1.0)),
        ("", "additionalProperties", json!(true)),
    ] {
        assert_eq!(changed(pointer, keyword, value), Ok(()), "{keyword}");
    }
    for (pointer, keyword, value, reason) in [
        ("/properties", "at", Value::Null, "\"at\": it is removed, and readers"),
        ("", "required", json!(["state", "at"]), "\"at\": it becomes required, and old"),
        ("", "required", Value::Null, "\"state\": it is no longer required"),
        (
            "/properties/state",
            "enum",
            json!(["new", "paid", "lost"]),
            "gains \"lost\", and readers",
        ),
        ("/properties/at", "type", json!("integer"), "from \"string\" to \"integer\""),
        ("/properties/at", "maxLength", json!(9), "gets the rule \"maxLength\""),
        (
            "/$defs/Item/properties/count",
            "minimum",
            json!(2),
            "\"items[].count\": \"minimum\" changes from 1 to 2, and old",
        ),
        ("/$defs/Item/properties/count", "minimum", json!(0), "from 1 to 0, and readers"),
        ("/$defs/Item", "additionalProperties", Value::Null, "\"items[].*\": it was forbidden"),
    ] {
        let error = changed(pointer, keyword, value).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    let union = |types: [&str; 2]| schema(&json!({"anyOf": types.map(|it| json!({"type": it}))}));
    assert_eq!(union(["integer", "string"]).check_successor(&union(["string", "integer"])), Ok(()));
    let negated = |fields: Value| schema(&json!({"not": {"properties": fields}}));
    assert!(negated(json!({})).check_successor(&negated(json!({"a": false}))).is_err());
}

#[test]
fn no_field_is_added_where_it_would_change_the_meaning_of_old_values() {
    let untagged = |fields: Value| {
        let other = json!({"properties": {"b": {}}, "required": ["b"]});
        json!({"oneOf": [{"properties": fields, "additionalProperties": false}, other]})
    };
    let with_rest = |fields: Value| json!({"allOf": [{"properties": fields}], "unevaluatedProperties": {"type": "string"}});
    for build in [untagged, with_rest] {
        let [old, new] = [json!({"a": {}}), json!({"a": {}, "b": {"type": "integer"}})]
            .map(|it| schema(&build(it)));
        assert!(old.check_successor(&new).unwrap_err().contains("other rules may depend"));
    }
}

#[test]
fn the_fields_are_listed_through_references_and_alternatives() {
    let schema = schema(&order());
    let describe = |it: &FieldInfo| {
        let marks = [(it.is_required, "!"), (it.is_nullable, "?")];
        let marks: String = marks.iter().filter(|it| it.0).map(|it| it.1).collect();
        format!("{}{marks} {}", it.name, it.type_name)
    };
    assert_eq!(
        schema.fields().iter().map(describe).collect::<Vec<_>>(),
        [
            "state! string",
            "items? array of object",
            "items[].sku! string",
            "items[].count integer",
            "paid object",
            "paid.by! string",
            "paid.digits string",
            "paid.change number",
            "at string (date-time)",
            "mail string",
        ]
    );
    let lacks = |path: &[&str]| schema.shape().lacks(path);
    assert!(lacks(&["stat"]) && lacks(&["items", "id"]) && lacks(&["state", "x"]));
    assert!(!lacks(&["items", "sku"]) && !lacks(&["paid"]));
}

#[test]
fn an_inferred_schema_fits_its_values_however_many_names_they_have() {
    let mut values = vec![
        json!({"id": 1, "price": 2, "at": "2024-01-01", "tags": ["a"], "note": null}),
        json!({"id": 2, "price": 2.5, "at": "2024-01-02", "tags": [], "note": "n", "rare": true}),
    ];
    let infer = |values: &[Value]| {
        let mut inference = Inference::default();
        assert!(values.iter().all(|it| inference.add(it.to_string().as_bytes())));
        assert!(!inference.add(b"{"));
        let schema = Schema::parse(&inference.proposal()).unwrap();
        for value in values {
            schema.check(value.to_string().as_bytes()).unwrap();
        }
        serde_json::from_str::<Value>(schema.text()).unwrap()
    };
    let proposal = infer(&values);
    assert_eq!(proposal["required"], json!(["id", "price", "at", "tags", "note"]));
    assert_eq!(proposal["properties"]["price"], json!({"type": "number"}));
    assert_eq!(proposal["properties"]["at"], json!({"type": "string", "format": "date"}));
    assert_eq!(proposal["properties"]["note"], json!({"type": ["null", "string"]}));
    let users: Value = (0..300).map(|it| (format!("user-{it}"), json!({"n": 1}))).collect();
    let proposal = infer(&[json!({"users": users, "last": 1})]);
    assert_eq!(
        proposal["properties"],
        json!({"users": {"type": "object"}, "last": {"type": "integer"}})
    );
    for index in 0..1000 {
        let deep = (0..20).fold(json!(index), |inner, _| json!({"a": [inner]}));
        values.push(json!({"id": 3, "scores": {format!("user-{index}"): 1}, "deep": deep}));
    }
    assert_eq!(infer(&values)["properties"]["scores"], json!({"type": "object"}));
}

#[test]
fn the_lookaheads_of_ordinary_patterns_pass_long_texts_and_lists() {
    let hostname = r"^(?=.{1,253}\.?$)[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?(?:\.[a-zA-Z0-9](?:[-0-9a-zA-Z]{0,61}[0-9a-zA-Z])?)*\.?$";
    for (pattern, text, count) in [
        (hostname, "node-17.eu-west.example.com".to_owned(), 500),
        (hostname, vec!["a".repeat(60); 4].join("."), 1),
        (r"^(?=.*[A-Z])(?=.*\d).{8,}$", "A1".repeat(5000), 1),
        (
            r"^P(?:(\d+W)|(?!.*W)(?=\d|T\d)(\d+D)?(T(?=\d)(\d+H)?(\d+M)?)?)$",
            "P1DT2H3M".to_owned(),
            500,
        ),
    ] {
        let schema = schema(&json!({"items": {"pattern": pattern}}));
        assert_eq!(schema.check(json!(vec![text; count]).to_string().as_bytes()), Ok(()));
    }
}

/// The schemas that make the validator work hardest, each with a value of `size` bytes at most.
fn costly(size: usize) -> Vec<(Value, String)> {
    let list = |item: &str| format!("[{}]", vec![item; size / (item.len() + 1) - 1].join(","));
    let text = |alphabet: &[u8; 2]| {
        let bit = |at: usize| (at.wrapping_mul(at).wrapping_mul(0x9e37_79b9) >> 20) & 1;
        format!("\"{}\"", (2..size).map(|at| char::from(alphabet[bit(at)])).collect::<String>())
    };
    let many = |count: usize, schema: Value| Value::from(vec![schema; count]);
    let names: Vec<String> = (0..4000).map(|it| format!("n{it}")).collect();
    let members: Value = (0..size / 12).map(|it| (format!("n{it}"), 1)).collect();
    let unevaluated = (0..20)
        .fold(json!(true), |inner, _| json!({"allOf": [inner], "unevaluatedProperties": true}));
    vec![
        (json!({"items": {"anyOf": many(4000, json!({"minimum": 9}))}}), list("1")),
        (json!({"allOf": many(2000, json!({"uniqueItems": true}))}), list("[1]")),
        (json!({"items": {"enum": (0..9000).collect::<Vec<_>>()}}), list("8999")),
        (json!({"allOf": many(2000, json!({"minLength": 900_000}))}), text(b"ab")),
        (json!({"pattern": "a[ab]{900}c"}), text(b"ab")),
        (json!({"pattern": "^(?:[ab]|[ab][ab]){300}c"}), text(b"ab")),
        (json!({"pattern": "^(?:(?=.*c|.*$).)*$"}), text(b"ab")),
        (json!({"required": names}), members.to_string()),
        (unevaluated, members.to_string()),
    ]
}

#[test]
fn the_costliest_schemas_refuse_large_values_before_the_validator_runs() {
    for (json, value) in costly(1 << 17) {
        let mut work = 0;
        let violation = schema(&json).check_counting(value.as_bytes(), &mut work).unwrap_err();
        assert_eq!((violation, work), (explain::too_much_work(), WORK_MAX));
    }
}

#[test]
fn an_ordinary_schema_takes_the_largest_value_of_an_update() {
    let item = json!({"sku": "ABCDEF1", "count": 12});
    let value = json!({"state": "new", "items": vec![item; 36_000]}).to_string();
    assert!((1_000_000..1 << 20).contains(&value.len()));
    assert_eq!(schema(&order()).check(value.as_bytes()), Ok(()));
}
