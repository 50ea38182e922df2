"""The addresses of the nodes, in the order in which they are tried."""

import random
import re
import threading
from collections.abc import Iterable

import httpx

from ._encoding import Json

LOOPBACK = re.compile(r"localhost|127\.[\d.]+|::1")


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
        self.lock = threading.Lock()
        self.has_chosen = False
        if not self.seeds:
            raise ValueError("expected at least one address")

    def fail(self, node: str) -> None:
        with self.lock:
            self.order = sorted(self.order, key=lambda it: it == node)
            self.has_chosen = True

    def learn(self, asked: str, answer: Json) -> None:
        alive = reachable(asked, answer)
        # If some member's address is missing from the answer, keep all known addresses: it may be one of them.
        is_whole = len(alive) == len(answer["nodes"])
        with self.lock:
            known = [it for it in self.order if it in alive or it in self.seeds or not is_whole]
            order = known[:1] + [it for it in alive if it not in known] + known[1:]
            if not self.has_chosen:
                # Spread clients over the nodes, even if all were given the same address.
                random.SystemRandom().shuffle(order)
            self.order = sorted(order, key=lambda it: not alive.get(it, it == asked))
            self.has_chosen = True
