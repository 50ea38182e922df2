"""What the shop was told by the cluster. It is kept in a file, where no restore of the cluster can change it."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal, Self

# The values of the shop's keys, by keyspace and key.
Tables = dict[str, dict[str, str]]
Sending = Literal["once", "repeated", "new-keys"]


@dataclass(frozen=True)
class Checkout:
    """A customer's wish to buy one item, which must become one order with the key `order`."""

    request_id: str
    order: str
    customer: str
    product: str
    price: int
    sending: Sending


@dataclass
class Ledger:
    """The numbers of checkouts are never used twice, so `drawn` also counts those that a restore has undone."""

    drawn: int = 0
    checkouts: list[Checkout] = field(default_factory=list)
    # The id of each order's job, once a worker has paid for the order and gone on to acknowledge the job.
    finished: dict[str, str] = field(default_factory=dict)
    # Wrong refusals and early jobs. They wait for the judge, so that they hide no other fault.
    faults: list[str] = field(default_factory=list)
    # What the Kafka group has read.
    copy: Tables = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> Self:
        fields = json.loads(path.read_text())
        return cls(**fields | {"checkouts": [Checkout(**it) for it in fields["checkouts"]]})

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self), indent=1))
