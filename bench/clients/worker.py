"""Does the jobs of compare.py with the client for Python, or with bare httpx at the same node."""

import asyncio
import inspect
import json
import re
import sys
from collections.abc import Callable
from pathlib import Path
from time import monotonic

import httpx
import starling

VALUE = "x" * 256
is_async = sys.argv[1] == "asyncio"
client = starling.AsyncClient(sys.argv[2]) if is_async else starling.Client(sys.argv[2])
http = httpx.AsyncClient(timeout=30) if is_async else httpx.Client(timeout=30)
table, many = client.keyspace(), client.keyspace("many")


async def rate(way: str, kind: str, seconds: float) -> float:
    keys = f"{client.nodes[0]}/v1/keyspaces/default/keys"
    requests: dict[tuple[str, str], Callable[[int], object]] = {
        ("client", "get"): lambda _: table.get("0"),
        ("client", "put"): lambda at: table.put(str(at), VALUE),
        ("bare", "get"): lambda _: http.get(f"{keys}/0"),
        ("bare", "put"): lambda at: http.put(f"{keys}/{at}", content=VALUE),
    }
    began, count = monotonic(), 0
    while not count or monotonic() - began < seconds:
        count += 1
        if inspect.isawaitable(answer := requests[way, kind](count)):
            answer = await answer
        if isinstance(answer, httpx.Response):
            answer.raise_for_status()
    return count / (monotonic() - began)


async def changes(way: str, expected: int) -> object:
    url, began, count, memory = f"{client.nodes[0]}/v1/keyspaces/many/changes?follow=false", monotonic(), 0, []

    def take(value: object) -> None:
        nonlocal count
        count += bool(value)
        if count in (expected // 10, expected):
            memory.append(int(re.findall(r"VmRSS:\s*(\d+)", Path("/proc/self/status").read_text())[0]))

    if way == "client" and isinstance(many, starling.Keyspace):
        for change in many.changes(follow=False):
            take(change.value)
    elif way == "client" and isinstance(many, starling.AsyncKeyspace):
        async for change in many.changes(follow=False):
            take(change.value)
    elif isinstance(http, httpx.Client):
        with http.stream("GET", url) as response:
            for line in response.iter_lines():
                take(json.loads(line).get("payload"))
    else:
        async with http.stream("GET", url) as response:
            async for line in response.aiter_lines():
                take(json.loads(line).get("payload"))
    assert count == expected, count
    return {"rate": count / (monotonic() - began), "memory": memory}


async def main() -> None:
    while job := await asyncio.to_thread(sys.stdin.readline):
        way, kind, amount = job.split()
        if kind == "node":
            answer: object = client.nodes[0]
        else:
            answer = await (changes(way, int(amount)) if kind == "changes" else rate(way, kind, float(amount)))
        print(json.dumps(answer), flush=True)


asyncio.run(main())
