"""Apache Cassandra with heaps of 1 GiB like Kafka's, and the memtables, tables and Paxos of version 5."""

import json
from pathlib import Path
from typing import ClassVar

from machine import HOST, PEERS, ROOT, free_ports
from packages import install_jars

from .base import NODES, Group, Peer, on_host, version_of_jar

# conda-forge's package `cassandra` is an unrelated program, and Debian has none.
JARS = PEERS / "cassandra"

# Cassandra 5.0 runs on no later Java than 17.
JAVA = next(Path("/usr/lib/jvm").glob("*-17-*/bin/java"), None)

# What Cassandra reaches into on Java 17.
OPENED_PACKAGES = [
    *(f"java.base/java.{name}" for name in ("io", "lang", "lang.module", "lang.reflect", "math", "net", "nio", "util")),
    *(f"java.base/java.util.{name}" for name in ("concurrent", "concurrent.atomic")),
    *(f"java.base/jdk.internal.{name}" for name in ("loader", "math", "misc", "module", "ref", "reflect", "util.jar")),
    "java.base/sun.nio.ch",
    "java.management.rmi/com.sun.jmx.remote.internal.rmi",
    "java.rmi/sun.rmi.registry",
    "java.rmi/sun.rmi.server",
    "java.sql/java.sql",
    "jdk.management/com.sun.management.internal",
]

JAVA_OPTIONS = [
    *("-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:+PerfDisableSharedMem"),
    # Compiler threads that end would take their processor time out of `compiler_seconds`.
    "-XX:-UseDynamicNumberOfCompilerThreads",
    *(f"--add-opens={package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
    "-Dcassandra-foreground=yes",
    # A new cluster has nothing to wait for.
    "-Dcassandra.skip_wait_for_gossip_to_settle=0",
    "-Dcassandra.ring_delay_ms=1000",
]

LOGGING = """<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%level %msg%n</pattern></encoder>
  </appender>
  <root level="WARN"><appender-ref ref="out"/></root>
</configuration>"""

SETTINGS = {
    "cluster_name": "bench",
    "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
    "endpoint_snitch": "SimpleSnitch",
    "listen_address": HOST,
    "rpc_address": HOST,
    "auto_bootstrap": False,
    "num_tokens": 1,
    "commitlog_sync": "periodic",
    "commitlog_sync_period": "10000ms",
    "storage_compatibility_mode": "NONE",
    "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
    "memtable_allocation_type": "offheap_objects",
    "sstable": {"selected_format": "bti"},
    "paxos_variant": "v2",
    # A node that is short of processor time shall be slow, not fail.
    "read_request_timeout": "30s",
    "write_request_timeout": "30s",
    "native_transport_timeout": "30s",
}


class Cassandra(Peer):
    name = "Cassandra"
    promise = "page cache of 2 of 3, synced every 10 s"
    lacks = frozenset(
        {Group.SCANS, Group.JOBS, Group.SINGLE_JOBS, Group.CONSUMER, Group.CONDITIONAL, Group.RECORD, Group.TRANSFERS}
    )
    caveats: ClassVar = {
        **dict.fromkeys((Group.PUTS, Group.BYTES, Group.LARGE), "It keeps no changes for consumers."),
        Group.APPENDS: "Lightweight transactions on one row, which keeps no earlier values.",
    }
    needs = "Maven, and Java 17 in /usr/lib/jvm (apt-get install openjdk-17-jre-headless)"

    @classmethod
    def version(cls) -> str | None:
        return version_of_jar(JARS, "cassandra-all") if JAVA else None

    @classmethod
    def install(cls) -> None:
        install_jars(ROOT / "bench/peers/cassandra/pom.xml", JARS)

    def launch(self) -> list[str]:
        ports = free_ports(6)
        clients, peers = ports[:3], ports[3:]
        seeds = {
            "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
            "parameters": [{"seeds": ",".join(on_host(peers))}],
        }
        logging = self.folder / "logback.xml"
        logging.write_text(LOGGING)
        for node in NODES:
            own = {
                "native_transport_port": clients[node],
                "storage_port": peers[node],
                "initial_token": str((node - 1) * (2**64 // 3)),
                "seed_provider": [seeds],
            }
            settings = self.data(node).with_suffix(".yaml")
            settings.write_text(json.dumps(SETTINGS | own))
            self.spawn(
                node,
                *(JAVA, "-cp", f"{JARS}/*", *JAVA_OPTIONS),
                *(f"-javaagent:{agent}" for agent in JARS.glob("jamm-*.jar")),
                f"-Dcassandra.config={settings.as_uri()}",
                f"-Dcassandra.storagedir={self.data(node)}",
                f"-Dlogback.configurationFile={logging}",
                "org.apache.cassandra.service.CassandraDaemon",
            )
        return on_host(clients)
