"""Keys and keyspaces on a healthy cluster."""

from decimal import Decimal

import pytest
import starling
from starling import BatchError, Conflict, Delete, Erased, Event, Get, Part, Put, Refused, Rejected, Tombstone

from support import for_all, until


def keys(rows):
    return [row.key for row in rows]


def test_any_bytes_are_a_key_a_value_or_a_header(client, create):
    table = create(client)
    odd = [b".", b"..", b"a/../b?c#d+e f%2F&=", bytes(range(256)), "\ufeff\u2028\x85ø🐦\r\n".encode(), b"\xff" * 4096]
    for data in odd:
        headers = [["Näme", data], ["Näme", None], ["content-encoding", b"gzip"]]
        table.put(data, data, headers=headers)
        row = table.get(data)
        assert (row.key_bytes, row.value, [list(it) for it in row.headers]) == (data, data, headers)
    assert sorted(it.value for it in table.changes(follow=False)) == sorted(odd)
    for row in list(table.scan()):
        table.delete(row.key)
    assert keys(table.scan()) == []
    for value in [b"", bytes(range(256)) * 1200]:
        table.put("size", value)
        assert table.get("size").value == list(table.changes(prefix="size", follow=False))[-1].value == value


def test_conditions_levels_and_the_past(client, create):
    table = create(client)
    assert table.get("a") is None
    first = table.put("a", {"n": [1, None]}, if_absent=True)
    assert table.put("a", "two", level="all", durability="sync").acks == 3
    for write in [lambda: table.put("a", "", if_absent=True), lambda: table.delete("a", if_version=first.stamp)]:
        with pytest.raises(Conflict) as caught:
            write()
        assert (caught.value.key, caught.value.newest, caught.value.kind) == (
            "a",
            table.get("a").stamp,
            "change_request",
        )
    assert (table.get("a", level="one").text, table.get("a", at=first.stamp).json()) == ("two", {"n": [1, None]})
    for read in [
        lambda: table.get("a", level=9),
        lambda: list(table.scan("", level=9)),
        lambda: list(table.history("a", level=9)),
    ]:
        with pytest.raises(Refused):
            read()
    table.put("a", "lasting", ttl=3600)
    assert table.get("a").expires
    table.put("a", "brief", ttl=0.1)
    until(lambda: table.get("a") is None)


def test_appends_revisions_and_pages(client, create):
    streams = create(client, conditional_only=True, key_separator="#")
    assert streams.append("a#1", ["x", {"y": 1}, Event("z", headers={"h": "v"})], if_absent=True).offsets == [0, 1, 2]
    with pytest.raises(Conflict) as caught:
        streams.append("a#2", ["no"], also=[Part("a#1", if_revision=1)])
    assert (caught.value.key, caught.value.revision, streams.get("a#1").revision) == ("a#1", 2, 2)
    streams.append("a#1", [Tombstone()], if_revision=2, also=[Part(f"a#{at}", ["new"]) for at in (2, 3, 4)])
    events = [(it.key, it.revision, it.action, it.text) for it in streams.history("a#1", from_revision=1, page_size=1)]
    assert events == [("a#1", 1, "put", '{"y":1}'), ("a#1", 2, "put", "z"), ("a#1", 3, "delete", "")]
    assert [it.revision for it in streams.history("a#1", descending=True, page_size=1)] == [3, 2, 1, 0]
    assert [(it.key, it.revision) for it in streams.scan("a#", lt="a#4", descending=True, page_size=1)] == [
        ("a#3", 0),
        ("a#2", 0),
    ]


def test_an_update_happens_once_whichever_client_repeats_it(client, clients, cluster, create):
    table = create(client)
    table.put("lamp", {"stock": 1})
    for one in [table, clients["python"](cluster.url(2)).keyspace(table.name)]:
        done = one.update("lamp", merge={"a": 1}, add={"stock": -1}, min={"stock": 0}, request_id="sale 1\nø")
        assert (done.json(), done.stamp) == ({"stock": 0, "a": 1}, table.get("lamp").stamp)
    with pytest.raises(Rejected) as caught:
        table.update("lamp", add={"stock": -1}, min={"stock": 0})
    assert caught.value.code == "BelowMinimum"
    with pytest.raises(Conflict):
        table.update("none", add={"stock": 1}, if_exists=True)


def test_a_batch_says_which_operations_have_failed(client, create):
    table = create(client)
    assert [it.acks for it in table.batch([Put("a", "1"), Put("b", "2")], level="all")] == [3, 3]
    with pytest.raises(BatchError) as caught:
        table.batch([Put("a", "3", if_absent=True), Delete("b")])
    assert isinstance(caught.value.results[0], Conflict) and caught.value.results[1].stamp
    assert [it and it.text for it in table.batch([Get("a"), Get("b")])] == ["1", None]


def test_queries_and_erasures(client, create):
    table = create(client)
    table.create_index("by-size", "size")
    table.batch([Put(key, {"size": size}) for key, size in {"a/1": 1, "a/2": 2, "b": 3, "text": "1"}.items()])
    assert (keys(table.query("by-size", 1)), keys(table.query("by-size", "1"))) == (["a/1"], ["text"])
    assert keys(table.query("by-size", gt=1, lte=3, descending=True, page_size=1)) == ["b", "a/2"]
    assert (table.erase("text"), table.erase_prefix("a/")) == (1, 2)
    assert [it.erased for it in table.history("a/1")] == [True]
    assert keys(table.query("by-size", gte=0)) == ["b"]
    assert [it["field"] for it in table.indexes()] == ["size"]
    table.drop_index("by-size")
    assert table.indexes() == []


def test_an_erasure_tells_how_many_of_its_keys_existed(client, create):
    table = create(client)
    # The last two are in another request than the first.
    wanted = [f"{at}".ljust(2000, "x") for at in range(25)]
    table.batch([Put(key, "") for key in [wanted[0], *wanted[-2:]]])
    table.delete(wanted[-1])
    assert table.erase_keys(*wanted) == Erased(keys=25, existed=3)
    assert table.erase_keys(wanted[0], "missing") == Erased(keys=2, existed=0)
    assert table.erase("missing") == 1
    assert create(client, topic=True, key_index=False).erase_keys(*wanted) == Erased(keys=25, existed=None)


def test_a_keyspace_that_is_no_topic_can_be_compacted(client, create):
    name = create(client, compacted=True, log_age_ms=60_000).name

    def is_compacted():
        return client.keyspaces().get(name, {}).get("compacted", False)

    until(is_compacted)
    for wanted in [False, True]:
        client.alter_keyspace(name, compacted=wanted)
        until(lambda wanted=wanted: is_compacted() == wanted)


def test_another_client_continues_at_the_cursor_of_a_page(clients, cluster, create):
    table = create(starling.Client(cluster.url()))
    table.create_index("by-size", "size")
    table.batch([Put(f"k{at}", {"size": at}) for at in range(5)])
    for value in "01234":
        table.put("log", value)
    readers = [connect(cluster.url()).keyspace(table.name) for connect in clients.values()]
    for name, subject, bounds in [("scan", "k", {}), ("history", "log", {}), ("query", "by-size", {"gte": 0})]:
        expected = [it.text for it in getattr(table, name)(subject, **bounds)]
        for first, other in zip(readers, reversed(readers), strict=True):
            page = getattr(first, f"{name}_page")(subject, page_size=2, **bounds)
            rest = getattr(other, name)(subject, cursor=page.cursor, **bounds)
            assert 1 <= len(page.records) <= 2 and [it.text for it in [*page.records, *rest]] == expected
            texts = [it.text for it in page.records]
            while page.cursor is not None:
                page = getattr(other, f"{name}_page")(subject, page_size=2, cursor=page.cursor, **bounds)
                texts += [it.text for it in page.records]
            assert texts == expected and len(texts) == 5


def test_large_integers_and_decimals_keep_their_digits(client, create):
    table = create(client)
    value = {"id": 2**63 + 1, "price": Decimal("0.10000000000000000001"), "more": [-7, Decimal("1.50"), '1.5 "2.5\\']}
    table.put("a", value)
    row = table.get("a")
    assert row.text == r'{"id":9223372036854775809,"price":0.10000000000000000001,"more":[-7,1.50,"1.5 \"2.5\\"]}'
    assert (row.json(exact=True), row.json()["price"]) == (value, 0.1)
    updated = table.update("a", add={"id": 2**63, "price": Decimal("0.2")}, merge={"more": Decimal("1E+400")})
    assert updated.json(exact=True) == {
        "id": 2**64 + 1,
        "price": Decimal("0.30000000000000000001"),
        "more": Decimal("1E+400"),
    }
    table.create_index("by-price", "price")
    assert keys(table.query("by-price", Decimal("0.30000000000000000001"))) == ["a"]


def test_one_call_erases_more_keys_than_a_request_holds(clients, cluster, create):
    def scenario(connect):
        table = create(connect(cluster.url(), timeout=60))
        wanted = [f"{at}".ljust(2000, "x") for at in range(60)] + [f"short-{at}" for at in range(600)]
        table.batch([Put(key, "") for key in [*wanted[::20], wanted[-1], "kept"]])
        with pytest.raises(starling.OutcomeUnknown, match="only the first 22 keys"):
            table.erase(*wanted[:22], "x" * 5000)
        assert table.erase(*wanted, wanted[0]) == 660
        assert keys(table.scan()) == ["kept"]

    for_all(scenario, clients.values())


def test_a_different_write_under_a_used_id_is_reported(connect, cluster, create, caplog, request):
    warnings = []
    options = {"warn": warnings.append} if request.node.callspec.id in ("node", "browser") else {}
    lenient = create(connect(cluster.url(), **options))
    strict = connect(cluster.url(), strict_ids=True).keyspace(lenient.name)
    for write in [
        lambda table, n: table.update("update", add={"n": n}, request_id="one"),
        lambda table, n: table.put("put", {"n": n}, request_id="one"),
        lambda table, n: table.append("append", [{"n": n}], request_id="one"),
    ]:
        assert write(strict, 1).stamp == write(strict, 1).stamp == write(lenient, 2).stamp
        with pytest.raises(starling.RequestDiffers) as caught:
            write(strict, 2)
        assert isinstance(caught.value, Refused)
    strict.batch([Put("batch", {"n": 1})], request_id="one")
    lenient.batch([Put("batch", {"n": 2})], request_id="one")
    with pytest.raises(BatchError) as caught:
        strict.batch([Put("batch", {"n": 2}), Put("other", {"n": 1})], request_id="one")
    assert isinstance(caught.value.results[0], starling.RequestDiffers) and caught.value.results[1].stamp
    assert [it.json() for it in strict.scan()] == [{"n": 1}] * 5
    assert sum("a different write" in it for it in warnings + caplog.messages) == 4


def test_keyspaces_are_altered_protected_and_brought_back(client, create):
    table = create(client)
    table.put("a", "kept")
    client.alter_keyspace(table.name, history_versions_max=3)
    assert client.keyspaces()[table.name]["history_versions_max"] == 3
    client.protect_keyspace(table.name)
    with pytest.raises(Refused, match="protected"):
        client.drop_keyspace(table.name)
    client.protect_keyspace(table.name, False)
    client.drop_keyspace(table.name)
    for request in [
        lambda: table.get("a"),
        lambda: table.put("a", ""),
        lambda: client.alter_keyspace(table.name, ttl_ms=1),
    ]:
        with pytest.raises(Refused, match="keyspace"):
            request()
    client.undrop_keyspace(table.name)
    assert table.get("a").text == "kept"


def test_mistakes_change_nothing(connect, client, create):
    table = create(client)
    for mistake in [
        lambda: connect("db-1:7400"),
        lambda: table.drop_index(".."),
        lambda: table.put(None, "x"),
        lambda: table.put("a", "x", if_absnet=True),
        lambda: table.append("a", "one text"),
        lambda: table.query("index", None),
    ]:
        with pytest.raises((TypeError, ValueError)):
            mistake()
    for mistake in [
        lambda: table.put("", "x"),
        lambda: table.put("k" * 5000, "x"),
        lambda: table.put("a", "x", if_version="1\r\nx: y"),
        lambda: table.put("a", "x", ttl=0),
        lambda: table.erase_prefix(""),
        lambda: list(table.changes(start="nonsense")),
        lambda: list(client.keyspace("none").group("g")),
    ]:
        with pytest.raises(Refused):
            mistake()
    assert keys(table.scan()) == []
