"""The shop's keyspaces and queues, and what every part of the shop needs to reach them."""

from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial

import starling

from ledger import Ledger, Tables
from polling import insist

# By order: its checkout, customer, product and price.
ORDERS = "shop-orders"
# By customer: the sums that were `charged` by checkouts, and `paid` by jobs.
ACCOUNTS = "shop-accounts"
# By product: the `count` of items that are left.
STOCK = "shop-stock"
# By order: the `count` of its payments.
PAYMENTS = "shop-payments"
# By one of the prefixes below and an order: how often that mail was `sent`.
MAILS = "shop-mails"
KEYSPACES = (ORDERS, ACCOUNTS, STOCK, PAYMENTS, MAILS)

# The thanks and the reminder are due later, and the payment cancels the reminder. The receipt has the order's `state`.
TIMED = "timed/"
THANKS = f"{TIMED}thanks/"
REMINDER = f"{TIMED}reminder/"
RECEIPT = "receipt/"

# These products never run out. Any other has no stock until one item is delivered.
STAPLES = ("lamp", "chair")
STAPLE_COUNT = 1_000_000


class Hazard(StrEnum):
    """Something that the shop does on purpose, and that only request ids make safe."""

    # Payments and checkouts that a restore has undone are sent again, and must take effect.
    UNDONE_WORK = "undone-work"
    # Payments and checkouts that a restore has kept are sent again, and must have no effect.
    KEPT_WORK = "kept-work"
    # A checkout draws a new key for its order each time that it is sent.
    NEW_KEYS = "new-keys"
    # A payment is refused, and must succeed under the same id once stock has arrived.
    NO_STOCK = "no-stock"


@dataclass
class Shop:
    client: starling.Client
    brokers: str
    seed: int
    hazards: frozenset[Hazard]
    ledger: Ledger

    def queue(self) -> starling.Queue:
        return self.client.keyspace(ORDERS).queue("billing")

    def mail_queues(self) -> list[starling.Queue]:
        mails = self.client.keyspace(MAILS)
        return [
            mails.queue("timed", prefix=TIMED, kinds=["put"], if_equal={"sent": None}),
            mails.queue("receipts", became={"state": "paid"}),
        ]

    def create(self) -> None:
        """Creates the keyspaces and the queues, and stocks the staples."""
        for name in KEYSPACES:
            create = partial(self.client.create_keyspace, name, partitions=2, conditional_only=True)
            insist(f"keyspace {name}", partial(create, log_age_ms="forever"))
        # The lease is short, because the shop waits for abandoned jobs. Outages cannot use up this many attempts,
        # but a job that is always refused dies within seconds.
        for queue in (self.queue(), *self.mail_queues()):
            insist("a queue", partial(queue.create, lease_ms=2000, attempts=20, backoff_ms=20, backoff_ms_max=50))
        for product in STAPLES:
            self.deliver(product, STAPLE_COUNT)

    def deliver(self, product: str, count: int = 1) -> None:
        """Stocks a product, unless it was ever stocked before."""
        stock = self.client.keyspace(STOCK)
        with suppress(starling.Conflict):
            insist(f"a delivery of {product}", lambda: stock.put(product, {"count": count}, if_absent=True))

    def scan(self) -> Tables:
        return {name: insist(f"a scan of {name}", partial(self._rows, name)) for name in KEYSPACES}

    def dead_letters(self) -> list[starling.DeadLetter]:
        return insist("the dead letters", lambda: list(self.queue().dead_letters()))

    def _rows(self, keyspace: str) -> dict[str, str]:
        return {row.key: row.text for row in self.client.keyspace(keyspace).scan()}
