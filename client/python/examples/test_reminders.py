from datetime import timedelta

from reminders import Shop


def test_only_an_unpaid_order_gets_a_reminder(starling_client, starling_clock):
    sent = []
    shop = Shop(starling_client, lambda to, text: sent.append((to, text)))
    shop.place("1", "ada@example.com")
    shop.place("2", "bob@example.com")
    shop.pay("2")
    shop.receipt_queue().run(shop.send_receipt, until_empty=True)
    assert shop.reminder_queue().receive() == []

    starling_clock.advance(timedelta(days=1))
    for job in shop.reminder_queue().receive(size=10, wait=10):
        with job:
            shop.remind(job)
    assert sent == [("bob@example.com", "Thank you for order 2"), ("ada@example.com", "Please pay for order 1")]
