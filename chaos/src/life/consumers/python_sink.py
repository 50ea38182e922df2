"""Prints the changes of a keyspace as the Python client yields them, in the JSON lines of HTTP's stream.

Its arguments are the keyspace and the addresses of the nodes.
"""

import base64
import json
import sys

import starling


def encoded(data: bytes) -> dict[str, str]:
    return {"base64": base64.b64encode(data).decode()}


def print_gap(gap: starling.Gap) -> None:
    print(json.dumps({"gap": {"partition": gap.partition}}))


def main(keyspace: str, *addresses: str) -> None:
    with starling.Client(addresses, discover=False) as client:
        for change in client.keyspace(keyspace).changes(follow=False, on_gap=print_gap):
            place = {"partition": change.partition, "offset": change.offset}
            event = {"key": encoded(change.key_bytes), "action": change.action, "payload": encoded(change.value)}
            print(json.dumps({**place, **event}))
    print(json.dumps({"end": True}))


main(*sys.argv[1:])
