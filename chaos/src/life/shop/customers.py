"""Places orders. A checkout is one transaction, which charges the account, and stores the order with its mails."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from random import Random
from uuid import uuid4

import starling

from ledger import Checkout, Sending
from polling import insist
from premises import ACCOUNTS, MAILS, ORDERS, RECEIPT, REMINDER, STAPLES, THANKS, Hazard, Shop

# So few that transactions often wait for each other.
CUSTOMERS = ("ada", "bob", "eve")
# The number of checkouts in a wave, which has one of each kind.
WAVE = 4
RETRIES = 2
# The thanks fall due amid the steps of a life. No life lasts until a reminder is due.
THANKS_DELAY = timedelta(seconds=2)
REMINDER_DELAY = timedelta(days=7)


def place_wave(shop: Shop) -> list[Checkout]:
    """Draws new checkouts, and sends them at the same time."""
    wave = [
        draw(shop, "once"),
        draw(shop, "repeated"),
        draw(shop, "new-keys" if Hazard.NEW_KEYS in shop.hazards else "once"),
        draw(shop, "once", is_sold_out=Hazard.NO_STOCK in shop.hazards),
    ]
    shop.ledger.checkouts += wave
    send_all(shop, wave)
    return wave


def draw(shop: Shop, sending: Sending, *, is_sold_out: bool = False) -> Checkout:
    shop.ledger.drawn += 1
    number = shop.ledger.drawn
    random = Random(f"{shop.seed}/{number}")
    return Checkout(
        request_id=f"checkout-{number}",
        order=f"order/{number}",
        customer=random.choice(CUSTOMERS),
        product=f"rarity/{number}" if is_sold_out else random.choice(STAPLES),
        price=random.randrange(1, 100),
        sending=sending,
    )


def send_all(shop: Shop, checkouts: Sequence[Checkout]) -> None:
    """Sends each checkout as often as its customer does. One that was sent before must be less than an hour old."""
    with ThreadPoolExecutor(WAVE) as pool:
        list(pool.map(partial(send, shop), checkouts))


def send(shop: Shop, checkout: Checkout) -> None:
    orders = [checkout.order]
    if checkout.sending == "repeated":
        orders += [checkout.order] * RETRIES
    elif checkout.sending == "new-keys":
        orders += [f"order/{uuid4().hex}" for _ in range(RETRIES)]
    for order in orders:
        try:
            insist(checkout.request_id, partial(transact, shop.client, checkout, order))
        except starling.Refused as error:
            # With a new key, a refusal is right. So is any answer that changes nothing, which the judge will see.
            if order == checkout.order:
                shop.ledger.faults.append(f"{checkout.request_id} was refused with its own steps: {error}")


def transact(client: starling.Client, checkout: Checkout, order: str) -> None:
    fields = {
        "checkout": checkout.request_id,
        "customer": checkout.customer,
        "product": checkout.product,
        "price": checkout.price,
    }
    with client.transaction(request_id=checkout.request_id) as t:
        t.update(ACCOUNTS, checkout.customer, add={"charged": checkout.price})
        t.put(ORDERS, order, fields, if_absent=True)
        t.put(MAILS, THANKS + order, {}, due=THANKS_DELAY)
        t.put(MAILS, REMINDER + order, {}, due=REMINDER_DELAY)
        t.put(MAILS, RECEIPT + order, {"state": "placed"})
