"""Gives the client for TypeScript the shape of `starling.Client`, so that the same scenarios run against it."""

import base64
import dataclasses
import itertools
import json
import os
import re
import subprocess
import threading
import time
from concurrent.futures import Future
from datetime import datetime
from decimal import Decimal

import starling

from support import background


class Fields(dict):
    __getattr__ = dict.get


class Handler:
    """A callback whose caller waits for it, and fails if it does."""

    def __init__(self, function):
        self.function = function


def with_bigints(it):
    if isinstance(it, dict):
        return {name: with_bigints(value) for name, value in it.items()}
    if isinstance(it, list | tuple):
        return list(map(with_bigints, it))
    return {"$": "integer", "digits": str(it)} if isinstance(it, int) and abs(it) >= 2**53 else it


class Host:
    def __init__(self, where, **environment):
        command, pipe = ["node", "tests/host.mjs", where], subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=os.environ | environment)
        self.ids, self.waiting, self.root = itertools.count(), {}, Remote(self, 0, {})
        threading.Thread(target=self.listen, daemon=True).start()

    def client(self, addresses, ca=None, **options):
        return self.root.client(addresses, **options)

    def close(self):
        self.process.stdin.close()
        self.process.wait()

    def register(self, waiter):
        self.waiting[number := next(self.ids)] = waiter
        return number

    def tell(self, **message):
        self.process.stdin.write(json.dumps(with_bigints(message), default=self.encode).encode() + b"\n")
        self.process.stdin.flush()

    def handle(self, message):
        failure = background(self.waiting[message.callback], *message.args).exception()
        self.tell(call=message.call, failure=failure and str(failure))

    def ask(self, **message):
        self.tell(id=self.register(answer := Future()), **message)
        if (answer := answer.result(180)).error:
            raise answer.error
        return answer.result

    def listen(self):
        for line in self.process.stdout:
            message = json.loads(line, object_hook=self.decode)
            if "call" in message:
                background(self.handle, message)
            elif "callback" in message:
                self.waiting[message.callback](*message.args)
            else:
                self.waiting.pop(message.id).set_result(message)

    def encode(self, it):
        if isinstance(it, bytes):
            return {"$": "bytes", "data": base64.b64encode(it).decode()}
        if isinstance(it, Decimal):
            return {"$": "decimal", "digits": str(it)}
        if isinstance(it, datetime):
            return {"$": "time", "text": it.isoformat()}
        if isinstance(it, Handler):
            return {"$": "handler", "id": self.register(it.function)}
        if isinstance(it, Remote):
            return {"$": "handle", "id": it.handle}
        if dataclasses.is_dataclass(it):
            return {"$": type(it).__name__, "fields": {name: x for name, x in vars(it).items() if x is not None}}
        return {"$": "callback", "id": self.register(it)}

    def decode(self, it):
        match it.get("$"):
            case "bytes":
                return base64.b64decode(it["data"])
            case "integer":
                return int(it["digits"])
            case "decimal":
                return Decimal(it["digits"])
            case "handle":
                return Remote(self, it["id"], it["fields"])
            case "error":
                other = TypeError if it["name"] == "TypeError" else RuntimeError
                error = getattr(starling, it["name"], other)(f"{it['name']}: {it['message']}")
                vars(error).update(it["fields"])
                return error
        if "rows" in it:
            it["records"] = it.pop("rows")
        return Fields({re.sub("[A-Z]", lambda x: "_" + x[0].lower(), name): value for name, value in it.items()})


class Remote:
    def __init__(self, host, handle, fields):
        vars(self).update(fields, host=host, handle=handle)

    def call(self, name, *args, **kwargs):
        return self.host.ask(handle=self.handle, name=name, args=args, kwargs=kwargs)

    def __getattr__(self, name):
        found = self.host.ask(handle=self.handle, name=name)
        return (lambda *args, **kwargs: self.call(name, *args, **kwargs)) if found == {"$": "method"} else found

    def __iter__(self):
        items = self.call("iterate")
        try:
            while not (step := items.call("next")).done:
                yield step.value
        finally:
            items.call("return")

    def run(self, handler, **options):
        self.call("run", Handler(handler), **options)

    def run_batches(self, handler, **options):
        self.call("run_batches", Handler(handler), **options)

    def erase(self, *keys, **options):
        return self.call("erase", keys, **options)

    def erase_keys(self, *keys, **options):
        result = self.call("erase_keys", keys, **options)
        # As an attribute, `keys` would be the method of a dict.
        return starling.Erased(result["keys"], result["existed"])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.release()

    def wait_lost(self, seconds):
        signal, deadline = self.signal, time.monotonic() + seconds
        while not signal.aborted and time.monotonic() < deadline:
            time.sleep(0.1)
        return signal.aborted
