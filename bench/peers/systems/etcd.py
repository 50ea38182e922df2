"""etcd with its default settings, but room for 8 GiB."""

from typing import ClassVar

from machine import find_program, free_ports

from .base import NODES, Group, NativePeer, on_host


class Etcd(NativePeer):
    name = "etcd"
    promise = "disk of 2 of 3, synced"
    program = "etcd"
    debian_package = "etcd-server"
    lacks = frozenset({Group.RECORD, Group.JOBS, Group.SINGLE_JOBS, Group.CONDITIONAL})
    caveats: ClassVar = {
        **dict.fromkeys((Group.PUTS, Group.CONSUMER, Group.APPENDS), "It syncs before it answers."),
        Group.TRANSFERS: "One transaction reads both accounts, and another writes them if they are unchanged.",
        Group.GETS: "Linearizable reads.",
    }

    def launch(self) -> list[str]:
        addresses = on_host(free_ports(6))
        clients, peers = addresses[:3], addresses[3:]
        members = ",".join(f"{node}=http://{peers[node]}" for node in NODES)
        for node in NODES:
            self.spawn(
                node,
                find_program(self.program),
                f"--name={node}",
                f"--data-dir={self.data(node)}",
                f"--listen-client-urls=http://{clients[node]}",
                f"--advertise-client-urls=http://{clients[node]}",
                f"--listen-peer-urls=http://{peers[node]}",
                f"--initial-advertise-peer-urls=http://{peers[node]}",
                f"--initial-cluster={members}",
                f"--quota-backend-bytes={8 << 30}",
                "--logger=zap",
                "--log-level=error",
            )
        return clients
