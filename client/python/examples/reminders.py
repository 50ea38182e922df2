"""The tutorial's shop reminds a customer of an order that is unpaid after a day, and sends a receipt for a paid one."""

from collections.abc import Callable
from datetime import timedelta

import starling


class Shop:
    def __init__(self, client: starling.Client, send: Callable[[str, str], None]) -> None:
        self.client = client
        self.send = send
        self.orders = client.create_keyspace("shop-orders", ordered=True)
        self.reminders = client.create_keyspace("shop-reminders", ordered=True)

    def place(self, order_id: str, mail: str) -> None:
        with self.client.transaction() as t:
            t.put(self.orders, order_id, {"state": "placed", "to": mail}, if_absent=True)
            t.put(self.reminders, order_id, {"to": mail}, due=timedelta(days=1))

    def pay(self, order_id: str) -> None:
        with self.client.transaction() as t:
            t.update(self.orders, order_id, merge={"state": "paid"}, if_equal={"state": "placed"}, name="unpaid")
            t.delete(self.reminders, order_id)

    def reminder_queue(self) -> starling.Queue:
        return self.reminders.queue("remind", kinds=["put"])

    def receipt_queue(self) -> starling.Queue:
        return self.orders.queue("receipts", became={"state": "paid"})

    def remind(self, job: starling.Job) -> None:
        self.send(job.json()["to"], f"Please pay for order {job.key}")

    def send_receipt(self, job: starling.Job) -> None:
        self.send(job.json()["to"], f"Thank you for order {job.key}")
