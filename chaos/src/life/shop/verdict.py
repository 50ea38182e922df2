"""The judge, which compares the shop's keyspaces with its ledger. It sends no request, and knows no step of a life."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import starling

from ledger import Ledger, Tables
from polling import Broken
from premises import ACCOUNTS, MAILS, ORDERS, PAYMENTS, RECEIPT, STAPLE_COUNT, STAPLES, STOCK, THANKS


def judge_books(ledger: Ledger, tables: Tables, letters: Sequence[starling.DeadLetter]) -> None:
    """Each checkout has one order, which is paid and mailed once. Accounts and stock add up. No job may be open."""
    report(
        wrong_payments(ledger, tables, {letter.key for letter in letters}),
        dead_jobs(tables, letters),
        wrong_orders(ledger, tables),
        ledger.faults,
        wrong_accounts(ledger, tables),
        wrong_stock(ledger, tables),
        wrong_mails(tables),
    )


def judge_copy(copy: Tables, tables: Tables) -> None:
    """The Kafka group has ended with what scans show."""
    report(differences(copy, tables))


def report(*kinds: Iterable[str]) -> None:
    """Raises the first fault of each kind, because one cause seldom shows in one order alone."""
    lines = []
    for kind in kinds:
        if faults := list(kind):
            lines.append(faults[0] + (f" (and {len(faults) - 1} more)" if len(faults) > 1 else ""))
    if lines:
        raise Broken("\n".join(lines))


def number(tables: Tables, keyspace: str, key: str, field: str) -> int:
    return int(json.loads(tables[keyspace].get(key, "{}")).get(field, 0))


def wrong_payments(ledger: Ledger, tables: Tables, dead: set[str]) -> Iterator[str]:
    for order in tables[ORDERS]:
        count = number(tables, PAYMENTS, order, "count")
        job_id = ledger.finished.get(order)
        if count > 1:
            yield f"{order} was paid {count} times, although each payment had its job's id"
        elif job_id is not None and count == 0:
            yield f"the payment of {order} was answered as done under the id {job_id}, and has moved no money"
        elif job_id is None and order not in dead:
            yield f"the queue has not handed out the unfinished job of {order}"
    for order in sorted(tables[PAYMENTS].keys() - tables[ORDERS].keys()):
        yield f"{order} was paid, and does not exist"


def dead_jobs(tables: Tables, letters: Sequence[starling.DeadLetter]) -> Iterator[str]:
    for letter in letters:
        product = json.loads(tables[ORDERS].get(letter.key, "{}")).get("product", "")
        in_stock = number(tables, STOCK, product, "count")
        state = "the order is paid" if letter.key in tables[PAYMENTS] else f"{product} has {in_stock} in stock"
        yield f"the job of {letter.key} has died after {letter.attempts} attempts, although {state}: {letter.error}"


def wrong_orders(ledger: Ledger, tables: Tables) -> Iterator[str]:
    counts = Counter(json.loads(order)["checkout"] for order in tables[ORDERS].values())
    for checkout in ledger.checkouts:
        count = counts.pop(checkout.request_id, 0)
        if count > 1:
            yield f"{checkout.request_id} was sent with new keys under one request id, and has made {count} orders"
        elif checkout.order not in tables[ORDERS]:
            yield f"{checkout.request_id} was sent, and its {checkout.order} does not exist"
    for request_id in counts:
        yield f"{request_id} has an order, although a restore has gone back before it"


def wrong_accounts(ledger: Ledger, tables: Tables) -> Iterator[str]:
    totals: Counter[str] = Counter()
    for checkout in ledger.checkouts:
        totals[checkout.customer] += checkout.price
    for customer in sorted(totals.keys() | tables[ACCOUNTS].keys()):
        charged = number(tables, ACCOUNTS, customer, "charged")
        paid = number(tables, ACCOUNTS, customer, "paid")
        if not charged == paid == totals[customer]:
            yield f"{customer} has bought for {totals[customer]}, was charged {charged}, and has paid {paid}"


def wrong_stock(ledger: Ledger, tables: Tables) -> Iterator[str]:
    sold = Counter(checkout.product for checkout in ledger.checkouts)
    for product in sorted(sold.keys() | tables[STOCK].keys()):
        expected = (STAPLE_COUNT if product in STAPLES else 1) - sold[product]
        found = number(tables, STOCK, product, "count")
        if found != expected:
            yield f"{product} has {found} in stock instead of {expected}"


def wrong_mails(tables: Tables) -> Iterator[str]:
    expected = {prefix + order for order in tables[ORDERS] for prefix in (THANKS, RECEIPT)}
    for key in sorted(expected):
        if (count := number(tables, MAILS, key, "sent")) != 1:
            yield f"the mail {key} was sent {count} times"
    for key in sorted(tables[MAILS].keys() - expected):
        yield f"the mail {key} exists, although it was cancelled or has no order"


def differences(copy: Tables, tables: Tables) -> Iterator[str]:
    for keyspace, rows in tables.items():
        copied = copy.get(keyspace, {})
        for key in sorted(rows.keys() | copied.keys()):
            if copied.get(key) != rows.get(key):
                yield f"the Kafka group's copy of {keyspace} has {copied.get(key)} for {key} instead of {rows.get(key)}"
