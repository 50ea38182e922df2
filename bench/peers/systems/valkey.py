"""Valkey: a primary and two replicas, each with an append-only file."""

from typing import ClassVar

from machine import HOST, find_program, free_ports

from .base import NODES, Group, NativePeer, on_host


class Valkey(NativePeer):
    name = "Valkey"
    promise = "memory of 2 of 3 (`WAIT 1`), synced every second"
    program = "valkey-server"
    debian_package = "valkey-server"
    caveats: ClassVar = {
        Group.PUTS: "`SET`, which leaves no change for consumers.",
        Group.GETS: "The primary alone answers.",
        Group.CONSUMER: "`XADD` to a stream, without keys. The consumer may have an entry before any replica does.",
        Group.APPENDS: "`SET IFEQ`, which the primary alone decides, and which keeps no earlier values.",
    }

    def launch(self) -> list[str]:
        ports = free_ports(3)
        for node in NODES:
            self.spawn(
                node,
                find_program(self.program),
                *("--bind", HOST, "--port", ports[node], "--dir", self.data(node)),
                *("--appendonly", "yes", "--appendfsync", "everysec", "--save", ""),
                *("--repl-diskless-sync-delay", 0),
                *(("--replicaof", HOST, ports[0]) if node else ()),
            )
        return on_host(ports)
