"""A node that serves only queues, and hands out the jobs that a test offers. It records what it is asked."""

import json
import time
from collections import defaultdict, deque
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from support import background

Json = dict[str, Any]


class MockNode(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # For each queue, the answers to its next requests for jobs.
        self.answers: dict[str, deque[list[Json]]] = defaultdict(deque)
        self.offsets: dict[str, int] = {}
        self.settings: Json = {}
        # The method, the path and the body of each request.
        self.requests: list[tuple[str, str, Any]] = []
        # The verdicts on each receipt, and the receipts whose leases cannot be extended.
        self.verdicts: dict[str, list[str]] = defaultdict(list)
        self.lost: set[str] = set()
        background(self.serve_forever, 0.05)

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def offer(self, queue: str, *keys: str, **fields: object) -> None:
        """Prepares one answer with a job for each key. The receipt of a job is its key, unless `fields` has one."""
        common = {"stamp": "1.0@1", "action": "put", "payload": "", "headers": [], "partition": 0, "attempt": 1}
        jobs = [
            common | {"key": key, "receipt": key, "offset": self.offsets.setdefault(key, len(self.offsets))}
            for key in keys
        ]
        self.answers[queue].append([job | {"lease_ms": 1500} | fields for job in jobs])

    def answer(self, method: str, target: str, body: Any) -> Json:
        url = urlsplit(target)
        self.requests.append((method, url.path, body))
        *_, queue, action = url.path.split("/")
        if action == "receive":
            if self.answers[queue]:
                return {"jobs": self.answers[queue].popleft()}
            time.sleep(min(0.1, int(dict(parse_qsl(url.query))["wait_ms"]) / 1000))
            return {"jobs": []}
        if action == "settle":
            for verdict in body["verdicts"]:
                self.verdicts[verdict["receipt"]].append(verdict["verdict"])
            return {"counted": [verdict["receipt"] not in self.lost for verdict in body["verdicts"]]}
        if method == "PUT":
            self.settings |= body
            return self.settings
        return {"settings": self.settings, "backlog": 7}


class Handler(BaseHTTPRequestHandler):
    server: MockNode

    def respond(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "null")
        answer = {} if self.command == "OPTIONS" else self.server.answer(self.command, self.path, body)
        content = json.dumps(answer).encode()
        self.send_response(200)
        for name in ("allow-origin", "allow-methods", "allow-headers", "expose-headers"):
            self.send_header(f"access-control-{name}", "*")
        self.send_header("content-length", str(len(content)))
        # A test may have killed the client by now.
        with suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_OPTIONS = respond

    def log_message(self, *_: object) -> None:
        """Keeps the requests out of a test's output."""
