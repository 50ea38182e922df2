"""Sends each order's mails through filtered queues: its thanks once they are due, and its receipt once it is paid."""

import json
from functools import partial

import starling

from polling import eventually, insist
from premises import MAILS, ORDERS, RECEIPT, THANKS, Shop
from workers import drain


def send(shop: Shop, job: starling.Job) -> None:
    """Counts the mail in its own key. Only the queue's filter keeps that write from becoming a job too."""
    if job.key.startswith(THANKS) and job.was_due is None:
        shop.ledger.faults.append(f"{job.key} was handed out before it was due")
    mails = shop.client.keyspace(MAILS)
    insist(f"the mail {job.key}", lambda: mails.update(job.key, add={"sent": 1}, request_id=job.id))


def work(shop: Shop) -> None:
    """Sends the mails that are due."""
    for queue in shop.mail_queues():
        drain(queue, partial(send, shop))


def finish(shop: Shop) -> None:
    """Works until every order has its mails, or time is up. The judge names the mails that are left."""

    def are_sent() -> bool:
        work(shop)
        tables = shop.scan()
        keys = [prefix + order for order in tables[ORDERS] for prefix in (THANKS, RECEIPT)]
        return all("sent" in json.loads(tables[MAILS].get(key, "{}")) for key in keys)

    eventually(are_sent)
