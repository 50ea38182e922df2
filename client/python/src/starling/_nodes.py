"""The addresses of the nodes, in the order in which they are tried."""

import math
import random
import re
from collections.abc import Iterable
from time import monotonic

import httpx

from ._encoding import Json
from ._runtime import SHARED

LOOPBACK = re.compile(r"localhost|127\.[\d.]+|::1")
# For this many seconds after an answer, a discovered address is taken to be still that of the same node.
TRUST = 5


def normalize(address: str) -> str:
    url = httpx.URL(address if "://" in address else "")
    if url.scheme not in ("http", "https") or not url.host or url.userinfo or url.query or url.fragment:
        raise ValueError("expected an address such as http://db-1:7400, without a password or a query")
    return str(url).rstrip("/")


def reachable(asked: str, answer: Json) -> dict[str, bool]:
    """Returns the addresses in a /v1/nodes answer that this client can use, each with whether its node is alive."""
    used = httpx.URL(asked)
    own = httpx.URL(answer["url"] or "")
    # If the node's own URL differs, a proxy or a tunnel is in between, and the listed addresses are of no use.
    if (used.scheme, used.port, used.path) != (own.scheme, own.port, own.path):
        return {}
    found = {}
    for node in answer["nodes"]:
        url = httpx.URL(asked if node["url"] == answer["url"] else node["url"] or "")
        if url.scheme == used.scheme and (LOOPBACK.fullmatch(used.host) or not LOOPBACK.fullmatch(url.host)):
            found[normalize(str(url))] = node["liveness"] == "alive"
    return found


class Nodes:
    """The known addresses. A client uses the first until it fails, so a node that is down delays it only once."""

    def __init__(self, seeds: Iterable[str]) -> None:
        self.seeds = self.order = list(dict.fromkeys(map(normalize, seeds)))
        # Discovered addresses that have never answered. They may be behind a firewall, so no request goes there.
        self.candidates: list[str] = []
        # The node that this client moves to once it has answered, so that clients with the same address spread out.
        self.favourite: str | None = None
        self.has_chosen = False
        # When each address last answered as a node, and when it last showed any sign of life.
        self.heard_at: dict[str, float] = {}
        self.alive_at: dict[str, float] = {}
        self.failed: set[str] = set()
        # The nodes of release 0.4, which know no limits.
        self.old: set[str] = set()
        if not self.seeds:
            raise ValueError("expected at least one address")

    def choose(self, not_before: dict[str, float], now: float) -> str | None:
        if not not_before:
            return self.order[0]
        return next((it for it in self.order if not_before.get(it, now) <= now), None)

    def is_trusted(self, node: str) -> bool:
        if node in self.seeds:
            return True
        return node not in self.failed and monotonic() - self.heard_at.get(node, -math.inf) < TRUST

    def hear(self, node: str, is_old: bool) -> None:
        self.heard_at[node] = self.alive_at[node] = monotonic()
        self.failed.discard(node)
        (self.old.add if is_old else self.old.discard)(node)

    def fail(self, node: str) -> None:
        with SHARED:
            self.order = sorted(self.order, key=lambda it: it == node)
            self.failed.add(node)
            self.favourite = None
            self.has_chosen = True

    def admit(self, node: str) -> None:
        with SHARED:
            if node in self.candidates:
                at = 0 if node == self.favourite else random.SystemRandom().randint(1, len(self.order))
                self.order = [*self.order[:at], node, *self.order[at:]]
                self.candidates = [it for it in self.candidates if it != node]

    def learn(self, asked: str, answer: Json) -> None:
        alive = reachable(asked, answer)
        # If some member's address is missing from the answer, keep all known addresses: it may be one of them.
        is_whole = len(alive) == len(answer["nodes"])
        with SHARED:
            order = [it for it in self.order if it in alive or it in self.seeds or not is_whole]
            found = dict.fromkeys([*alive, *([] if is_whole else self.candidates)])
            self.candidates = [it for it in found if it not in order]
            if not self.has_chosen:
                self.favourite = random.SystemRandom().choice([it for it in alive if alive[it]] or [asked])
                order.sort(key=lambda it: it != self.favourite)
            self.order = sorted(order, key=lambda it: not alive.get(it, it == asked))
            self.has_chosen = True
