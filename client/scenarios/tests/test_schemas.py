"""Schemas and owners, through every client."""

import json

import pytest
from starling import (
    BatchError,
    BreakingChange,
    OutcomeUnknown,
    Put,
    Refused,
    Rejected,
    SchemaViolation,
    StoredValuesDoNotFit,
)

from relay import answer
from remote import Remote
from test_transactions import step, transact

STOCK = {"type": "integer", "minimum": 0, "description": "On the shelf"}
ITEM = {"type": "object", "properties": {"stock": STOCK}, "required": ["stock"]}
NOTED = ITEM | {"properties": {"stock": STOCK, "note": {"type": ["string", "null"]}}}
PROBLEM = {"content_type": "application/problem+json"}


def refusal(kind, function, *args, **options):
    with pytest.raises(kind) as caught:
        function(*args, **options)
    return caught.value


def test_every_kind_of_write_names_the_field_and_the_rule_that_it_violates(client, create):
    items = create(client, conditional_only=True)
    items.set_schema(ITEM)
    items.put("lamp", {"stock": 1}, if_absent=True)
    bad = {"stock": -1}
    fine = step("put", items, "desk", {"stock": 1})
    batch = [Put("chair", {"stock": 1}, if_absent=True), Put("sofa", bad, if_absent=True)]
    written, of_batch = refusal(BatchError, items.batch, batch).results
    of_steps = [
        refusal(SchemaViolation, transact, client, fine, second)
        for second in [
            step("put", items, "sofa", bad),
            step("update", items, "lamp", add={"stock": -2}),
        ]
    ]
    for error in [
        refusal(SchemaViolation, items.put, "sofa", bad, if_absent=True),
        refusal(SchemaViolation, items.append, "sofa", [{"stock": 1}, bad], if_absent=True),
        refusal(SchemaViolation, items.update, "lamp", add={"stock": -2}),
        of_batch,
        *of_steps,
    ]:
        assert type(error) is SchemaViolation and isinstance(error, Refused)
        assert (error.kind, error.code) == ("change_request", "SchemaViolation")
        assert (error.field, error.rule) == ("stock", "minimum")
    assert all("step 1" in str(it) for it in of_steps)
    not_json = refusal(SchemaViolation, items.put, "sofa", "text", if_absent=True)
    assert (not_json.field, not_json.rule) == ("", "json")
    # An update's own bound has the same status.
    refusal(Rejected, items.update, "lamp", add={"stock": -2}, min={"stock": 0})
    assert written.stamp == items.get("chair").stamp
    assert {it.key: it.json() for it in items.scan()} == {"lamp": {"stock": 1}, "chair": {"stock": 1}}


def test_a_schema_is_inferred_checked_set_changed_and_removed(client, create):
    items = create(client)
    none = items.schema()
    assert (none.owner, none.version, none.schema, none.fields, none.versions) == (None, 0, None, [], [])
    items.batch([Put("lamp", {"stock": 1}), Put(b"\xff", {"stock": -1}), Put("desk", "text")])
    inferred = items.infer_schema(limit=100)
    assert (inferred.schema["properties"]["stock"]["type"], inferred.not_json) == ("integer", 1)

    expected = {("desk", "", "json"), ("\udcff", "stock", "minimum")}
    assert {(it.key, it.field, it.rule) for it in items.check_schema(ITEM)} == expected
    first = refusal(StoredValuesDoNotFit, items.set_schema, ITEM).misfits
    assert first and {(it.key, it.field, it.rule) for it in first} <= expected
    done = items.set_schema(ITEM, owner="Stores", check=False)
    assert (done.owner, done.version, done.changed, done.unconfirmed) == ("Stores", 1, True, [])
    assert len(list(items.check_schema())) == 2
    assert not items.set_schema(ITEM).changed

    assert items.set_schema(NOTED, check=False).owner == "Stores"
    fields = {it.name: (it.type, it.required, it.nullable, it.description) for it in items.schema().fields}
    assert fields == {"stock": ("integer", True, False, "On the shelf"), "note": ("string", False, True, None)}
    stricter = NOTED | {"required": ["stock", "note"]}
    assert "note" in str(refusal(BreakingChange, items.set_schema, stricter))
    assert items.set_schema(stricter, force=True).version == 3
    assert items.set_schema(None, owner="Sales").schema == stricter
    assert items.schema(version=1).schema == ITEM
    refusal(Refused, items.schema, version=9)
    assert refusal(Refused, items.set_schema, {"type": "thing"}).code == "Malformed"

    removed = items.remove_schema()
    assert (removed.owner, removed.schema) == ("Sales", None)
    assert [(it.forced, it.removed) for it in removed.versions[1:]] == [(False, False), (True, False), (True, True)]
    items.put("desk", "text")


def test_a_mistaken_argument_is_not_taken_for_a_schema(connect, mock_node):
    client = connect(mock_node.url, discover=False)
    items = client.keyspace("items")
    refusal(TypeError, items.set_schema, None)
    refusal(TypeError, items.set_schema, json.dumps(ITEM))
    if isinstance(client, Remote):
        refusal(TypeError, items.set_schema, {"owner": "Stores"})
    assert mock_node.requests == []


def test_scans_go_on_at_their_cursors(connect, client, create, relay):
    link = relay()
    items = connect(link.url, discover=False).keyspace(create(client).name)
    contract = {"owner": None, "version": 1, "schema": ITEM, "fields": [], "versions": []}
    misfit = {"field": "stock", "rule": "minimum", "problem": "too small"}
    changes = [answer(202, {"cursor": "first"}), answer(200, contract | {"changed": True, "unconfirmed": [3]})]
    pages = [
        answer(200, {"checked": 9, "misfits": [misfit | {"key": key} for key in keys], "cursor": cursor})
        for keys, cursor in [("ab", "second"), ("", "third"), ("c", None)]
    ]
    link.on("PUT .*/schema", lambda: changes and changes.pop(0))
    link.on("POST .*/schema/check", lambda: pages and pages.pop(0))
    assert items.set_schema(ITEM).unconfirmed == [3]
    assert [it.key for it in items.check_schema()] == ["a", "b", "c"]
    # The node refuses these invented cursors, which shows that the client sends them.
    changes.append(answer(202, {"cursor": "invented"}))
    pages.append(answer(200, {"checked": 9, "misfits": [], "cursor": "invented"}))
    assert "cursor" in str(refusal(Refused, items.set_schema, ITEM))
    assert "cursor" in str(refusal(Refused, list, items.check_schema(ITEM)))


def test_a_violation_is_not_retried_and_says_nothing_about_an_earlier_attempt(connect, client, create, relay):
    link = relay()
    items = connect(link.url, discover=False).keyspace(create(client).name)
    problem = {"status": 422, "code": "SchemaViolation", "detail": "too small", "field": "stock", "rule": "minimum"}
    violation = answer(422, problem, **PROBLEM)
    # The schema may have changed after the first attempt, which may have happened.
    replies = [violation, answer(502), violation]
    link.on("PUT .*/keys", lambda: replies.pop(0))
    refusal(SchemaViolation, items.put, "lamp", {"stock": -1})
    assert len(replies) == 2
    assert refusal(OutcomeUnknown, items.put, "lamp", {"stock": -1}).code == "SchemaViolation"
