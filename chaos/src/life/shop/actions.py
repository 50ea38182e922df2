"""What a life asks of the shop.

A request id is recognized for an hour. A life moves no clock, and the shop repeats only requests of the present step.
"""

from functools import partial
from pathlib import Path

import billing
import customers
import kafka_copy
import mailing
import verdict
from ledger import Ledger
from polling import TIMEOUT, Broken, eventually, insist
from premises import KEYSPACES, Hazard, Shop

WAVES = 2
BRIEF_AGE_MS = 1000


def trade(shop: Shop) -> None:
    """Places orders, pays for them, and sends the mails that are due."""
    for _ in range(WAVES):
        customers.place_wave(shop)
        billing.work(shop)
    mailing.work(shop)


def check(shop: Shop) -> None:
    """Finishes all jobs, brings the copy up to date, and judges both."""
    billing.finish(shop)
    mailing.finish(shop)
    tables = shop.scan()
    verdict.judge_books(shop.ledger, tables, shop.dead_letters())
    kafka_copy.catch_up(shop, tables)
    verdict.judge_copy(shop.ledger.copy, tables)


def leave_unfinished(shop: Shop) -> None:
    """Leaves some jobs paid but not acknowledged, and others unpaid. The Kafka group has read none of that."""
    wave = customers.place_wave(shop)
    if Hazard.KEPT_WORK in shop.hazards:
        billing.pay_and_abandon(shop, wave)
    else:
        billing.finish(shop)
    if Hazard.UNDONE_WORK in shop.hazards:
        customers.place_wave(shop)


def mark(shop: Shop, marked: Path) -> None:
    """Brings about the state to which a restore will go back, and keeps its ledger in `marked`."""
    leave_unfinished(shop)
    shop.ledger.save(marked)


def resume(shop: Shop, marked: Path) -> None:
    """Goes on after a restore to the mark. Customers cannot tell what it has kept, so they repeat checkouts."""
    then = Ledger.load(marked)
    undone = shop.ledger.checkouts[len(then.checkouts) :]
    kept = then.checkouts[-customers.WAVE :]
    # The copy goes back too. Otherwise its later rows would hide that the group has skipped records.
    shop.ledger.copy = then.copy
    shop.ledger.finished = then.finished
    shop.ledger.checkouts = then.checkouts
    if Hazard.KEPT_WORK in shop.hazards:
        customers.send_all(shop, kept)
    if Hazard.UNDONE_WORK in shop.hazards:
        shop.ledger.checkouts += undone
        customers.send_all(shop, undone)


def drop(shop: Shop) -> None:
    """Drops the keyspaces amid unfinished jobs, brings them back, and repeats the last checkouts."""
    leave_unfinished(shop)
    for name in KEYSPACES:
        insist(f"the drop of {name}", partial(shop.client.drop_keyspace, name))
    for name in KEYSPACES:
        insist(f"the undrop of {name}", partial(shop.client.undrop_keyspace, name))
    customers.send_all(shop, shop.ledger.checkouts[-customers.WAVE :])


def age(shop: Shop) -> None:
    """Lets retention empty the logs, and then repeats checkouts whose events it has removed."""
    wave = customers.place_wave(shop)
    # Retention may rightly take away what the queue and the group have not read.
    check(shop)
    for name in KEYSPACES:
        insist(f"a short age of {name}", partial(shop.client.alter_keyspace, name, log_age_ms=BRIEF_AGE_MS))
    for name in KEYSPACES:
        if not eventually(partial(insist, f"the log of {name}", partial(is_log_empty, shop, name))):
            raise Broken(f"the log of {name} still has events, {TIMEOUT} s after its age was set to {BRIEF_AGE_MS} ms")
        insist(f"the former age of {name}", partial(shop.client.alter_keyspace, name, log_age_ms="forever"))
    customers.send_all(shop, wave)


def is_log_empty(shop: Shop, keyspace: str) -> bool:
    return not list(shop.client.keyspace(keyspace).changes(follow=False, on_gap=lambda _: None))
