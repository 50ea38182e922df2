"""Transactions, through every client."""

import random
import re
import time
from decimal import Decimal

import pytest
import starling
from starling import Conflict, Event, Refused, Rejected, Tombstone

from awaited import Awaited, run
from remote import Remote
from support import background, for_all

POSITIONAL = {"put": "value", "append": "events"}


def step(action, keyspace, key, *args, **options):
    return action, keyspace, key, args, options


def transact(client, *steps, **options):
    """Runs the steps as the users of this client do, and returns their results."""
    if isinstance(client, Remote):
        return client.transaction([as_object(*it) for it in steps], **options)

    def add_to(transaction):
        return [
            getattr(transaction, action)(table.name, key, *args, **rest) for action, table, key, args, rest in steps
        ]

    async def awaited():
        async with client.inner.transaction(**options) as transaction:
            return add_to(transaction)

    if isinstance(client, Awaited):
        added = run(awaited)
    else:
        with client.transaction(**options) as transaction:
            added = add_to(transaction)
    return [it.result for it in added]


def as_object(action, keyspace, key, args, options):
    fields = {re.sub("_(.)", lambda found: found[1].upper(), name): it for name, it in options.items()}
    if args:
        fields[POSITIONAL[action]] = args[0]
    return {"action": action, "keyspace": keyspace, "key": key, **fields}


def transfer(accounts, source, target, amount):
    return [
        step("update", accounts, source, add={"balance": -amount}, min={"balance": 0}),
        step("update", accounts, target, add={"balance": amount}),
    ]


def balances(client, accounts, names):
    return [it.json()["balance"] for it in transact(client, *(step("read", accounts, name) for name in names))]


@pytest.fixture
def tables(client, create):
    return [create(client, conditional_only=True, partitions=4) for _ in range(2)]


def test_a_refusal_names_its_step_and_the_value_that_it_has_found(client, tables):
    orders, reminders = tables
    orders.put("7", {"state": "paid"}, if_absent=True)
    remind = step("put", reminders, "7", "pay", due=3600, name="remind")
    for error, refused, found in [
        (
            Rejected,
            step("update", orders, "7", if_equal={"state": "new"}, add={"n": 1}, name="ours"),
            b'{"state":"paid"}',
        ),
        (Conflict, step("put", orders, "7", "", if_absent=True, name="ours"), b'{"state":"paid"}'),
        (Conflict, step("check", orders, "8", if_exists=True, name="ours"), None),
    ]:
        with pytest.raises(error, match='step "ours"') as caught:
            transact(client, remind, refused)
        assert (caught.value.step, caught.value.step_name) == (1, "ours")
        assert (caught.value.found and caught.value.found.value) == found
    assert reminders.get("7") is None
    transact(client, remind, step("update", orders, "7", add={"n": 1}, due=3600))
    assert reminders.get("7").due and orders.get("7").due


def test_every_kind_of_step_has_its_result(client, tables):
    one, two = tables
    first, _, _ = transact(
        client, step("put", one, "a", "1"), step("put", two, "b", {"n": 1}), step("put", two, "c", "")
    )
    put, updated, deleted, appended, checked, absent = transact(
        client,
        step("put", one, "a", b"\xff", headers={"by": "ada"}, if_version=first.stamp),
        step("update", two, "b", merge={"state": "paid"}, add={"n": Decimal("0.10")}, if_exists=True),
        step("delete", two, "c", if_revision=0),
        step("append", one, "d", ["x", Tombstone(), Event("z")], if_absent=True),
        step("check", one, "e", if_absent=True),
        step("read", two, "f"),
    )
    assert (put.revision, deleted.revision, appended.revision, checked, absent) == (1, 1, 2, None, None)
    assert updated.json(exact=True) == {"n": Decimal("1.10"), "state": "paid"}
    read, gone = transact(client, step("read", one, "a"), step("read", two, "c"))
    assert (read.value, read.stamp, read.revision, gone) == (b"\xff", put.stamp, 1, None)
    assert [it.stamp for it in (two.get("b"), one.get("d"))] == [updated.stamp, appended.stamp]


def test_a_refusal_names_its_step_and_changes_nothing(client, tables):
    one, two = tables
    transact(client, step("put", one, "ada", {"balance": 5}))
    with pytest.raises(Rejected) as rejected:
        transact(client, step("put", two, "note", ""), *transfer(one, "ada", "bob", 6))
    with pytest.raises(Conflict) as conflict:
        transact(
            client, step("put", two, "note", ""), step("read", two, "other"), step("check", one, "ada", if_absent=True)
        )
    assert (rejected.value.step, rejected.value.code) == (1, "BelowMinimum")
    assert (conflict.value.step, conflict.value.key, conflict.value.newest) == (2, "ada", one.get("ada").stamp)
    assert [it.key for table in tables for it in table.scan()] == ["ada"]


def test_a_transaction_that_cannot_work_says_why(client, create, tables):
    one = tables[0]
    for steps, why in [
        ([step("put", one, "a", ""), step("put", create(client), "a", "")], "make it ordered"),
        ([step("put", one, "a", ""), step("read", one, "a")], "key"),
        ([step("put", one, "a", ""), step("check", one, "b")], "condition"),
        ([step("put", one, "a", "", if_absent=True, if_revision=1)], "one condition"),
        ([step("put", one, str(at), "") for at in range(101)], "100 steps"),
        ([step("put", one, key, "x" * 600_000) for key in "ab"], "1 MiB"),
    ]:
        with pytest.raises(Refused, match=why):
            transact(client, *steps)
    assert list(one.scan()) == []


def test_a_keyspace_becomes_ordered_and_then_read_only(client, create):
    table = create(client)
    table.put("a", "plain")
    client.alter_keyspace(table.name, ordered=True)
    transact(client, step("check", table, "a", if_exists=True), step("put", table, "b", "together"))
    table.put("b", "alone")
    assert table.get("b").revision == 1

    client.alter_keyspace(table.name, read_only=True)
    for write in (lambda: table.put("c", ""), lambda: transact(client, step("delete", table, "a"))):
        with pytest.raises(Refused) as refused:
            write()
        assert refused.value.code == "ReadOnly"
    client.alter_keyspace(table.name, read_only=False)
    table.delete("a")
    assert [it.key for it in table.scan()] == ["b"]


def test_consumers_see_which_events_belong_together_and_no_lock(client, tables):
    one, two = tables
    transact(client, step("append", one, "a", ["1", "2"]), step("put", two, "b", "3"))
    transact(client, step("put", one, "a", "4"), step("check", two, "b", if_exists=True))
    one.update("c", merge={"n": 1})
    changes = {it.text: it for table in tables for it in table.changes(follow=False, hidden=True)}
    assert sorted(changes) == ["1", "2", "3", "4", '{"n":1}']
    assert changes["1"].transaction == changes["2"].transaction == changes["3"].transaction != changes["4"].transaction
    assert changes["4"].transaction and changes['{"n":1}'].transaction is None
    assert dict(changes["3"].headers)["starling.transaction.events"] == b"3"


def test_a_repetition_happens_once_and_gets_the_first_answer(client, tables):
    one, two = tables
    for steps in ([step("update", one, "a", add={"n": 1})], [step("update", it, "b", add={"n": 1}) for it in tables]):
        first = transact(client, *steps, request_id="once")
        transact(client, *steps)
        again = transact(client, *reversed(steps), request_id="once")
        assert [(it.stamp, it.json()) for it in reversed(again)] == [(it.stamp, {"n": 1}) for it in first]
    assert [it.json() for it in (one.get("a"), one.get("b"), two.get("b"))] == [{"n": 2}] * 3


def test_an_abandoned_attempt_does_not_happen_later(connect, cluster, relay, client, tables):
    one, two = tables
    link = relay()
    far = connect([link.url, cluster.url(2)], discover=False)
    link.stall_at("POST")
    with pytest.raises(Rejected):
        transact(far, step("update", one, "stock", add={"n": -1}, min={"n": 0}), step("put", two, "sale", ""))
    one.update("stock", add={"n": 10})
    link.deliver()
    stock, sale = transact(client, step("read", one, "stock"), step("read", two, "sale"))
    assert (stock.json(), sale) == ({"n": 10}, None)


def test_the_total_holds_while_transfers_contend_and_a_node_dies(cluster, create):
    with starling.Client([cluster.url(node) for node in (1, 2, 3)], timeout=60) as client:
        accounts, names = create(client, conditional_only=True, partitions=8), list("abcd")
        transact(client, *(step("put", accounts, name, {"balance": 1000}) for name in names))

        def move(seed):
            pairs = [random.Random(seed * 100 + at).sample(names, 2) for at in range(25)]
            for source, target in pairs:
                transact(client, *transfer(accounts, source, target, 1))
            return pairs

        moving = background(for_all, move, range(8))
        time.sleep(0.3)
        with cluster.killed(int(next(node for node in "123" if cluster.url(node) == client.nodes[0]))):
            while not moving.done():
                assert sum(balances(client, accounts, names)) == 4000
        pairs = [pair for it in moving.result() for pair in it]
        expected = [1000 + sum((to == name) - (source == name) for source, to in pairs) for name in names]
        assert balances(client, accounts, names) == expected


def test_a_block_of_python_that_fails_sends_nothing(cluster, create):
    with starling.Client(cluster.url()) as client:
        table = create(client, conditional_only=True)
        with pytest.raises(RuntimeError, match="only after"), client.transaction() as transaction:
            assert transaction.put(table, "a", "").result
        with pytest.raises(RuntimeError, match="inside"):
            transaction.put(table, "a", "")
        assert table.get("a") is None
        with client.transaction() as transaction:
            transaction.put(table, "a", "")
        assert table.get("a").transaction == transaction.id


def test_a_group_catches_up_although_its_log_ends_with_locks(client, tables):
    one, two = tables
    one.put("ada", "", if_absent=True)
    transact(client, step("check", one, "ada", if_exists=True), step("put", two, "visit", ""))
    member = one.group(one.name)
    running = background(member.run, lambda _: None)
    try:
        one.wait_for_group(one.name, timeout=12)
    finally:
        member.stop()
        running.result(60)


def test_a_request_id_counts_for_each_key_that_its_transaction_writes(client, tables):
    accounts, orders = tables
    charge = step("update", accounts, "ada", add={"n": -30})
    transact(client, charge, step("put", orders, "first", ""), request_id="checkout")
    with pytest.raises(Refused, match="only some of the keys"):
        transact(client, charge, step("put", orders, "second", ""), request_id="checkout")
    transact(client, step("put", accounts, "bob", ""), step("put", orders, "third", ""), request_id="checkout")
    assert accounts.get("ada").json() == {"n": -30}
    first, third = (orders.get(it) for it in ("first", "third"))
    assert orders.get("second") is None and first.transaction != third.transaction


def test_a_refused_transaction_is_evaluated_anew_under_its_id(client, tables):
    stock, sales = tables
    sale = [step("update", stock, "lamp", add={"n": -1}, min={"n": 0}), step("put", sales, "7", "")]
    with pytest.raises(Rejected):
        transact(client, *sale, request_id="job")
    stock.update("lamp", add={"n": 5})
    for _ in range(2):
        transact(client, *sale, request_id="job")
    assert stock.get("lamp").json() == {"n": 4}


def test_a_scan_of_a_past_time_shows_whole_transfers_on_all_its_pages(client, tables):
    accounts, names = tables[0], list("abcdef")
    transact(client, *(step("put", accounts, name, {"balance": 10}) for name in names))
    stamps = [it.stamp for name in names[1:] for it in transact(client, *transfer(accounts, name, "a", 1))]
    transact(client, step("delete", accounts, "b"), step("put", accounts, "z", {"balance": 1}))
    for at in stamps:
        rows = list(accounts.scan("", at=at, page_size=2))
        assert sorted(it.key for it in rows) == names
        assert sum(it.json()["balance"] for it in rows) == 60


@pytest.mark.parametrize("logs", [1, 2])
def test_a_repetition_is_refused_if_any_event_of_its_append_differs(client, tables, logs):
    def steps(first):
        append = step("append", tables[0], "cart", [Event(first), Event("paid")])
        return [append, step("put", tables[1], "7", "")][:logs]

    transact(client, *steps("lamp"), request_id="cart")
    with pytest.raises(Refused):
        transact(client, *steps("desk"), request_id="cart")


def test_a_repetition_that_reads_more_still_gets_a_bounded_answer(client, create):
    table = create(client, conditional_only=True, partitions=1)
    for key in "abc":
        table.put(key, "x" * 500_000, if_absent=True)
    write = step("put", table, "done", "")
    transact(client, write, request_id="job")
    reads = [step("read", table, key) for key in "abc"]
    assert len(transact(client, write, *reads[:2], request_id="job")) == 3
    with pytest.raises(Refused, match="has happened, but its result is no longer kept"):
        transact(client, write, *reads, request_id="job")
