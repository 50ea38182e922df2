"""NATS with JetStream. Its limits are raised for values of 1 MiB."""

from typing import ClassVar

from machine import PEERS, find_program, free_ports, run

from .base import NODES, Group, NativePeer, on_host

# Distributions have versions that cannot sync each write.
MODULE = "github.com/nats-io/nats-server/v2@v2.15.3"


class Nats(NativePeer):
    name = "NATS"
    promise = "page cache of 2 of 3"
    program = "nats-server"
    needs = "Go"
    sync_interval = "2m"
    lacks = frozenset({Group.RECORD, Group.SCANS, Group.TRANSFERS})
    caveats: ClassVar = {
        Group.GETS: "One replica answers, which may be behind.",
        Group.CONDITIONAL: "The leader alone decides, and does not sync by default. Starling syncs.",
        **dict.fromkeys((Group.JOBS, Group.SINGLE_JOBS), "A pull consumer. It keeps no order for each key."),
    }

    @classmethod
    def install(cls) -> None:
        run("env", f"GOBIN={PEERS / cls.program / 'bin'}", "go", "install", MODULE)

    def launch(self) -> list[str]:
        addresses = on_host(free_ports(6))
        clients, peers = addresses[:3], addresses[3:]
        routes = ", ".join(f'"nats://{address}"' for address in peers)
        for node in NODES:
            settings = self.data(node).with_suffix(".conf")
            settings.write_text(f"""
                server_name: node-{node}
                listen: "{clients[node]}"
                max_payload: 2MB
                max_pending: 512MB
                jetstream {{ store_dir: "{self.data(node)}", sync_interval: "{self.sync_interval}" }}
                cluster {{ name: bench, listen: "{peers[node]}", routes: [{routes}] }}
            """)
            self.spawn(node, find_program(self.program), "--config", settings)
        return clients


class SyncedNats(Nats):
    name = "NATS-sync"
    promise = "disk of 2 of 3 (`sync_interval: always`)"
    sync_interval = "always"
