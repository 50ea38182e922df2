"""A Kafka group that keeps a copy of the shop's keyspaces. Only its committed offsets say where it goes on."""

import subprocess

from ledger import Tables
from polling import TIMEOUT, Broken, eventually
from premises import KEYSPACES, Shop

GROUP = "shop-copy"
# kcat exits if the group's coordinator moves just while it asks for its offsets. A service would be started again.
COORDINATOR_MOVED = f'in group "{GROUP}": Broker: Not coordinator'


def catch_up(shop: Shop, tables: Tables) -> None:
    """Reads until the copy equals these tables, or time is up. The judge names what differs."""

    # A replica may learn of an event a moment after its transaction was answered.
    def is_equal() -> bool:
        consume(shop)
        return shop.ledger.copy == tables

    eventually(is_equal)


def consume(shop: Shop) -> None:
    """Joins the group, reads all partitions to their ends, commits, and leaves."""
    command = ["kcat", "-b", shop.brokers, "-G", GROUP, "-q", "-e", "-f", r"%t\t%k\t%s\n"]
    command += ["-X", "auto.offset.reset=earliest", "-X", "fetch.wait.max.ms=20", *KEYSPACES]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except subprocess.TimeoutExpired as error:
        raise Broken(f"the Kafka group has not reached the end of the logs after {TIMEOUT} s") from error
    if done.returncode != 0 and COORDINATOR_MOVED not in done.stderr:
        raise Broken(f"the Kafka group has failed: {done.stderr.strip()}")
    for line in done.stdout.splitlines():
        keyspace, key, value = line.split("\t")
        rows = shop.ledger.copy.setdefault(keyspace, {})
        if value:
            rows[key] = value
        else:
            rows.pop(key, None)
