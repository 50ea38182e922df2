"""The tutorial's shop: it sells lamps, ships them through a queue, finds orders by city, and forgets a customer.

Run it while a node is up: python shop.py http://127.0.0.1:7400 [LAMPS]
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import starling

CUSTOMERS = [("ada", "Oslo"), ("bob", "Oslo"), ("cy", "Rome"), ("di", "Lima")]
lamps = int(sys.argv[2]) if len(sys.argv) > 2 else 40

client = starling.Client(sys.argv[1], strict_ids=True)
products = client.create_keyspace("shop-products", ordered=True)
orders = client.create_keyspace("shop-orders", ordered=True)


def sell(number: int, customer: str, city: str) -> None:
    products.update("lamp", add={"stock": -1}, min={"stock": 0})
    orders.append(f"{customer}/{number}", [{"product": "lamp", "city": city}], if_absent=True)


def ship(order: starling.Change) -> None:
    if order.action == "put":
        # After a crash a job may come again. Under the same id, it still counts once.
        products.update(order.json()["product"], add={"shipped": 1}, request_id=order.id)


def work() -> None:
    for job in shipping:
        with job:  # done when the block ends; retried later if it raises
            ship(job)


orders.create_index("by-city", "city")
products.update("lamp", add={"stock": lamps})
shipping = orders.queue("shop-shipping")
shipping.create(lease_ms=3000)
with ThreadPoolExecutor() as pool:
    workers = [pool.submit(work) for _ in range(2)]
    try:
        for number in range(lamps):
            sell(number, *CUSTOMERS[number % len(CUSTOMERS)])
        shipping.run(ship, concurrency=4, until_empty=True)
    finally:
        shipping.stop()
        for worker in workers:
            worker.result()

for product in products.scan():
    print(product.text)
print(len(list(orders.query("by-city", "Oslo"))), "orders in Oslo")
orders.erase_prefix("ada/")
print(len(list(orders.query("by-city", "Oslo"))), "without Ada's")
for keyspace in (products, orders):
    client.drop_keyspace(keyspace.name)
