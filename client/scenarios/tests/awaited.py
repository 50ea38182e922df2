"""Gives `starling.AsyncClient` the shape of `starling.Client`, with an event loop in another thread."""

import asyncio
import inspect
import threading

import starling

from support import background

LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()
WRAPPED = (starling.AsyncKeyspace, starling.AsyncMember, starling.AsyncLease, starling.AsyncQueue, starling.AsyncJob)


def run(function, *args, **kwargs):
    async def call():
        result = function(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    result = asyncio.run_coroutine_threadsafe(call(), LOOP).result()
    return wrapped(result)


def wrapped(it):
    if type(it) is list:
        return list(map(wrapped, it))
    return Awaited(it) if isinstance(it, WRAPPED) or inspect.isasyncgen(it) else it


class Awaited:
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        found = getattr(self.inner, name)
        return (lambda *args, **kwargs: run(found, *args, **kwargs)) if callable(found) else found

    def __iter__(self):
        items = aiter(self.inner)
        try:
            while item := run(anext, items, None):
                yield item
        finally:
            run(items.aclose)

    def run(self, handler, **options):
        run(self.inner.run, lambda change: asyncio.wrap_future(background(handler, wrapped(change))), **options)

    def run_batches(self, handler, **options):
        run(self.inner.run_batches, lambda changes: asyncio.wrap_future(background(handler, changes)), **options)

    def __enter__(self):
        return run(self.inner.__aenter__)

    def __exit__(self, *error):
        run(self.inner.__aexit__, *error)
