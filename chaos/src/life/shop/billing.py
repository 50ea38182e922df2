"""The queue's workers, which pay for each order with one transaction under its job's id."""

from collections.abc import Sequence
from functools import partial

import starling

from ledger import Checkout
from polling import Broken, eventually, insist
from premises import ACCOUNTS, MAILS, ORDERS, PAYMENTS, RECEIPT, REMINDER, STOCK, Shop
from workers import drain


def pay(client: starling.Client, job: starling.Job) -> None:
    """No step asks whether the order is paid already, so only the request id prevents a second payment."""
    order = job.json()
    with client.transaction(request_id=job.id) as t:
        t.update(STOCK, order["product"], add={"count": -1}, min={"count": 0})
        t.update(ACCOUNTS, order["customer"], add={"paid": order["price"]})
        t.update(PAYMENTS, job.key, add={"count": 1})
        t.update(MAILS, RECEIPT + job.key, merge={"state": "paid"})
        t.delete(MAILS, REMINDER + job.key)


def handle(shop: Shop, job: starling.Job) -> None:
    try:
        insist(f"the payment of {job.key}", partial(pay, shop.client, job))
    except starling.Rejected:
        # Stock arrives only now, so that the first attempt is sure to be refused. The queue then retries the job.
        shop.deliver(job.json()["product"])
        raise
    shop.ledger.finished[job.key] = job.id


def work(shop: Shop) -> None:
    """Pays for the orders that the queue knows."""
    drain(shop.queue(), partial(handle, shop))


def finish(shop: Shop) -> None:
    """Works until every order's job has ended, or time is up. The judge names the orders that are left."""
    orders = shop.scan()[ORDERS].keys()

    # The queue may learn of an order a moment after its checkout was answered.
    def is_finished() -> bool:
        work(shop)
        return orders <= shop.ledger.finished.keys() | {letter.key for letter in shop.dead_letters()}

    eventually(is_finished)


def pay_and_abandon(shop: Shop, checkouts: Sequence[Checkout]) -> None:
    """Pays for these orders as a worker that dies before it acknowledges them. Their leases run out with the client."""
    queue = shop.queue()
    unpaid = {checkout.order for checkout in checkouts}

    def are_paid() -> bool:
        for job in insist("jobs", lambda: queue.receive(len(checkouts), wait=1)):
            # The payment of a rarity takes the last item, so its retry meets a bound that no longer holds.
            shop.deliver(job.json()["product"])
            insist(f"the payment of {job.key}", partial(pay, shop.client, job))
            unpaid.discard(job.key)
        return not unpaid

    if not eventually(are_paid):
        raise Broken(f"the queue hands out no job for {sorted(unpaid)}")
