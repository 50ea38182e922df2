"""Runs a user's program in a process of its own, where it can block its event loop or get a signal."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager

# A shell starts its background commands with SIGINT ignored, and their children inherit that.
PYTHON_HEAD = """
import asyncio, os, signal, sys, threading, time, starling
signal.signal(signal.SIGINT, signal.default_int_handler)
url, name = sys.argv[1:]
"""
NODE_HEAD = """
import { Client } from "starling-client";
import { setTimeout as sleep } from "node:timers/promises";
const [url, name] = process.argv.slice(1);
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
"""


@contextmanager
def started(kind: str, source: str, url: str, name: str) -> Iterator[subprocess.Popen[str]]:
    """Starts a program for "node", or else for Python. It gets `url` and `name` as variables."""
    if kind == "node":
        command = ["node", "--input-type=module", "--eval", NODE_HEAD + source]
    else:
        command = [sys.executable, "-u", "-c", PYTHON_HEAD + textwrap.dedent(source)]
    with subprocess.Popen([*command, url, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def output_of(kind: str, source: str, url: str, name: str) -> list[str]:
    """Returns the lines that a program prints. The program must succeed."""
    with started(kind, source, url, name) as process:
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0
        return output.splitlines()
