"""Indexes of several fields and of arrays, and updates that depend on fields."""

import csv
import json
import random
import sqlite3
import threading
import time

import pytest
import starling
from starling import Put, Refused, Rejected

from remote import Remote
from support import ROOT, background, until
from test_transactions import step, transact

OPERATORS = {"gte": ">=", "gt": ">", "lte": "<=", "lt": "<"}


def keys(client, table, index, *values, **options):
    arguments = [list(values)] if isinstance(client, Remote) else values
    return [it.key for it in table.query(index, *arguments, **options)]


def test_the_latest_orders_of_a_customer_and_those_with_a_tag(client, create):
    orders = create(client)
    orders.put("1", {"by": "ada", "day": 3, "tags": ["gift", "rush"]})
    orders.put("2", {"by": "ada", "day": 10, "tags": ["rush"]})
    orders.put("3", {"by": "ada", "tags": []})
    orders.put("4", {"by": "bob", "day": 5, "tags": "gift"})
    orders.create_index("by-customer", ["by", "day"])
    orders.create_index("by-tag", "$.tags[*]")
    assert [it["fields"] for it in orders.indexes()] == [["by", "day"], ["$.tags[*]"]]
    assert keys(client, orders, "by-customer", "ada", descending=True) == ["2", "1", "3"]
    assert keys(client, orders, "by-customer", "ada", lt=10) == ["1"]
    assert keys(client, orders, "by-customer", "ada", 10) == ["2"]
    assert keys(client, orders, "by-tag", "gift") == ["1", "4"]
    assert [it.key for it in orders.query("by-tag", gte="a", page_size=1)] == ["1", "4", "2"]
    with pytest.raises(Refused, match="the index has only 1"):
        keys(client, orders, "by-tag", "gift", gte="a")


def test_an_empty_query_names_the_type_of_its_field(cluster, create, caplog):
    with starling.Client(cluster.url()) as client:
        places = create(client)
        places.put("tos", {"country": "NO", "latitude": "69.7"})
        places.create_index("north", ["country", "latitude"])
        assert list(places.query("north", "SE", gte=60)) == list(places.query("north", "NO", gte="7")) == []
        assert not caplog.messages
        assert list(places.query("north", "NO", gte=60, lte=70)) == []
        assert "has strings and no number in its second field" in caplog.text


def test_an_update_depends_on_fields_and_changes_arrays(client, create):
    orders = create(client, conditional_only=True)
    place = {"initial": {"state": "placed"}, "initial_ttl": "1h", "append": {"items": [{"sku": 1}]}}
    orders.update("7", **place)
    deadline = orders.get("7").expires
    paid = orders.update("7", merge={"state": "paid"}, if_equal={"state": "placed"}, include={"tags": ["a", "b", "a"]})
    assert paid.json() == {"state": "paid", "items": [{"sku": 1}], "tags": ["a", "b"]}
    time.sleep(0.01)
    assert orders.update("7", **place).json() == paid.json() | {"items": 2 * [{"sku": 1}]}
    assert deadline and orders.get("7").expires == deadline
    for code, changes in [
        ("ConditionFailed", {"if_equal": {"state": "placed"}}),
        ("NotArray", {"append": {"state": [1]}}),
    ]:
        with pytest.raises(Rejected) as caught:
            orders.update("7", **changes)
        assert caught.value.code == code

    ship = step("update", orders, "7", merge={"state": "sent"}, if_not_equal={"state": "sent"}, remove={"tags": ["a"]})
    log = step("update", create(client, conditional_only=True), "log", append={"sent": [7]})
    assert [it.json().get("tags") for it in transact(client, ship, log)] == [["b"], None]
    with pytest.raises(Rejected, match='field "state" is "sent"') as caught:
        transact(client, log, ship)
    assert (caught.value.step, log[1].get("log").json()) == (1, {"sent": [7]})


def strikes():
    with open(ROOT / "scripts/data/birdstrikes.csv", newline="") as file:
        for at, row in enumerate(list(csv.DictReader(file))[::25]):
            speed = row["Speed IAS in knots"]
            fields = {"a": row["Origin State"], "b": row["Time of day"], "c": int(speed) if speed else None}
            yield f"strike {at}", fields | {"words": row["Wildlife Species"].split()}


def earthquakes():
    for line in (ROOT / "scripts/data/earthquakes.jsonl").read_text().splitlines()[::4]:
        row = json.loads(line)
        yield row["id"], {"a": row["net"], "b": row["status"], "c": row["mag"], "words": row["place"].split()}


class Oracle:
    """SQLite with the same rows. Its view has an entry for each word of a row."""

    def __init__(self, rows):
        self.db = sqlite3.connect(":memory:")
        self.db.execute("create table rows (key primary key, value)")
        fields = ", ".join(f"json_extract(rows.value, '$.{name}') as {name}" for name in "abc")
        self.db.execute(
            f"create view entries as select rows.key, {fields}, each.value as word"
            " from rows left join json_each(rows.value, '$.words') as each"
        )
        self.put(rows)

    def put(self, rows):
        self.db.executemany("replace into rows values (?, ?)", [(key, json.dumps(it)) for key, it in rows])

    def draw(self, chance, columns):
        """Values and bounds from the data. The bounds may be in the wrong order."""
        present = " and ".join(f"{it} is not null" for it in columns)
        entries = self.db.execute(f"select {', '.join(columns)} from entries where {present}").fetchall()
        fixed = chance.randrange(len(columns) + 1)
        names = [chance.choice(["gte", "gt", None]), chance.choice(["lte", "lt", None, None])]
        bounds = {name: chance.choice(entries)[fixed] for name in names if name and fixed < len(columns)}
        return chance.choice(entries)[:fixed], bounds

    def keys(self, columns, values, bounds, descending):
        conditions = [f"{columns[0]} is not null", *(f"{it} = ?" for it in columns[: len(values)])]
        conditions += [f"{columns[len(values)]} {OPERATORS[name]} ?" for name in bounds]
        order = ", ".join(f"{it} {'desc' if descending else 'asc'}" for it in [*columns, "key"])
        query = f"select key from entries where {' and '.join(conditions)} order by {order}"
        return list(dict.fromkeys(key for (key,) in self.db.execute(query, [*values, *bounds.values()])))


def read_pages(table, index, values, **options):
    found, cursor = [], None
    while True:
        page = table.query_page(index, *values, cursor=cursor, **options)
        assert len(page.records) <= options["page_size"]
        found += [it.key for it in page.records]
        if (cursor := page.cursor) is None:
            return found


@pytest.mark.parametrize("data", [strikes, earthquakes])
def test_random_queries_equal_those_of_sqlite(cluster, create, data):
    chance, rows = random.Random(79), dict(data())
    oracle = Oracle(rows.items())
    indexes = {"abc": ["a", "b", "c"], "word": ["word"], "mixed": ["b", "word", "c"]}
    with starling.Client(cluster.url(), timeout=30) as client:
        table = create(client)
        table.batch([Put(key, value) for key, value in rows.items()])
        for name, columns in indexes.items():
            table.create_index(name, [it.replace("word", "$.words[*]") for it in columns])

        def draw():
            name = chance.choice(list(indexes))
            values, bounds = oracle.draw(chance, indexes[name])
            descending = chance.random() < 0.5
            expected = lambda: oracle.keys(indexes[name], values, bounds, descending)  # noqa: E731
            size = 1 + len(expected()) // chance.randint(1, 5)
            return expected, lambda: read_pages(table, name, values, descending=descending, page_size=size, **bounds)

        for _ in range(30):
            expected, query = draw()
            assert query() == expected()

        # Some rows take turns between their own value and that of another row.
        others = {key: chance.choice(list(rows.values())) for key in chance.sample(list(rows), 40)}
        is_over, rounds = threading.Event(), []

        def rewrite():
            while not is_over.is_set():
                for values in [others, rows]:
                    table.batch([Put(key, values[key]) for key in others])
                    # A query waits for its index. Without that, the indexes would fall ever further behind.
                    for name in indexes:
                        table.query_page(name, page_size=1)
                rounds.append(1)

        writer = background(rewrite)
        until(lambda: rounds)
        try:
            for _ in range(10):
                expected, query = draw()
                own = expected()
                oracle.put(others.items())
                other = expected()
                oracle.put((key, rows[key]) for key in others)
                found = query()
                assert [it for it in found if it not in others] == [it for it in own if it not in others]
                assert set(own) & set(other) <= set(found) <= set(own) | set(other)
        finally:
            is_over.set()
            writer.result(60)
        for _ in range(5):
            expected, query = draw()
            assert query() == expected()
