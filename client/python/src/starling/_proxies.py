"""Chooses the proxy for an address, from the variables HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY."""

from urllib.request import getproxies

import httpx


class Proxies:
    def __init__(self, seeds: list[str]) -> None:
        self.settings = getproxies()
        self.seeds = seeds
        # NO_PROXY lists the names that people use, and rarely the addresses of the nodes behind them.
        self.is_direct = not all(map(self.configured, seeds))

    def of(self, address: str) -> str | None:
        if not self.settings or (self.is_direct and address not in self.seeds):
            return None
        return self.configured(address)

    def configured(self, address: str) -> str | None:
        url = httpx.URL(address)
        names = (f".{url.host}", f".{url.netloc.decode()}")
        for entry in self.settings.get("no", "").lower().replace(" ", "").split(","):
            suffix = "." + entry.rpartition("://")[2].partition("/")[0].lstrip("*.")
            if entry == "*" or (entry and any(name.endswith(suffix) for name in names)):
                return None
        proxy = self.settings.get(url.scheme) or self.settings.get("all")
        return f"http://{proxy}" if proxy and "://" not in proxy else proxy
