"""Scans, queries and counts with conditions give SQLite's answers on real data."""

import csv
import json
import os
import sqlite3
from contextlib import closing
from itertools import batched
from pathlib import Path
from random import Random

import pytest
import starling

DATA = Path(os.environ["STARLING_ROOT"]) / "scripts" / "data"
ROUNDS = 15
# In SQLite, text is greater than every number. In Starling, only numbers meet a bound.
SQL = {
    "if_equal": "value ->> :{0}_field IS :{0}",
    "if_not_equal": "value ->> :{0}_field IS NOT :{0}",
    "min": "typeof(value ->> :{0}_field) IN ('integer', 'real') AND value ->> :{0}_field >= :{0}",
    "max": "typeof(value ->> :{0}_field) IN ('integer', 'real') AND value ->> :{0}_field <= :{0}",
}


def earthquakes():
    return [json.loads(line) for line in (DATA / "earthquakes.jsonl").read_text().splitlines()]


def birdstrikes():
    """An empty cell is null in every second row, and a missing field in the others."""
    with (DATA / "birdstrikes.csv").open(newline="") as file:
        return [
            {
                name.rstrip(" $").replace(" ", "_"): int(cell) if cell.isdigit() else cell or None
                for name, cell in row.items()
                if cell or number % 2
            }
            for number, row in enumerate(csv.DictReader(file))
        ]


def draw_conditions(random, rows):
    """Takes the operands from one row, so that many selections have rows, and bounds are met exactly."""
    row = random.choice(rows)
    fields = sorted(rows[0])
    numeric = [name for name in fields if isinstance(row.get(name), int | float)]
    conditions = {}
    for operator in random.sample(sorted(SQL), random.randint(1, 3)):
        field = random.choice(numeric if operator in ("min", "max") else fields)
        conditions[operator] = {field: row.get(field)}
    return conditions


def select(db, conditions, **indexed):
    clauses, parameters = [], {}
    for name, (operator, fields) in enumerate([*conditions.items(), ("if_equal", indexed)]):
        for field, operand in fields.items():
            clauses.append(SQL[operator].format(f"p{name}"))
            parameters |= {f"p{name}_field": field, f"p{name}": operand}
    return [
        key for (key,) in db.execute(f"SELECT key FROM rows WHERE {' AND '.join(clauses)} ORDER BY key", parameters)
    ]


@pytest.mark.parametrize(
    ("read", "indexed", "nullable"),
    [(earthquakes, "net", "mag"), (birdstrikes, "Origin_State", "Speed_IAS_in_knots")],
)
def test_conditions_select_what_sqlite_selects(cluster, create, read, indexed, nullable):
    rows, random = read(), Random(1)
    values = {f"{number:05}": json.dumps(row) for number, row in enumerate(rows)}
    with starling.Client(cluster.url(), timeout=60) as client, closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE rows (key TEXT, value TEXT)")
        db.executemany("INSERT INTO rows VALUES (?, ?)", values.items())
        table = create(client)
        for batch in batched(values.items(), 500, strict=False):
            table.batch([starling.Put(key, value) for key, value in batch])
        table.create_index("index", indexed)

        selections = [{operator: {nullable: None}} for operator in ("if_equal", "if_not_equal")]
        selections += [draw_conditions(random, rows) for _ in range(ROUNDS)]
        found = 0
        for conditions in selections:
            expected = select(db, conditions)
            assert sorted(it.key for it in table.scan("", **conditions)) == expected, conditions
            assert table.scan_count("", **conditions) == len(expected), conditions

            value = random.choice(rows)[indexed]
            expected = select(db, conditions, **{indexed: value})
            assert [it.key for it in table.query("index", value, **conditions)] == expected, conditions
            assert table.query_count("index", value, **conditions) == len(expected), conditions
            found += bool(expected)
        assert found > ROUNDS / 3
