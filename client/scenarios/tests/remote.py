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

import starling


class Fields(dict):
    __getattr__ = dict.get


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

    def ask(self, **message):
        answer = Future()
        self.process.stdin.write(
            json.dumps({"id": self.register(answer), **message}, default=self.encode).encode() + b"\n"
        )
        self.process.stdin.flush()
        if (answer := answer.result(180)).error:
            raise answer.error
        return answer.result

    def listen(self):
        for line in self.process.stdout:
            message = json.loads(line, object_hook=self.decode)
            if "callback" in message:
                self.waiting[message.callback](*message.args)
            else:
                self.waiting.pop(message.id).set_result(message)

    def encode(self, it):
        if isinstance(it, bytes):
            return {"$": "bytes", "data": base64.b64encode(it).decode()}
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
            case "handle":
                return Remote(self, it["id"], it["fields"])
            case "error":
                other = TypeError if it["name"] == "TypeError" else RuntimeError
                error = getattr(starling, it["name"], other)(f"{it['name']}: {it['message']}")
                vars(error).update(it["fields"])
                return error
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

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.release()

    def wait_lost(self, seconds):
        signal, deadline = self.signal, time.monotonic() + seconds
        while not signal.aborted and time.monotonic() < deadline:
            time.sleep(0.1)
        return signal.aborted
