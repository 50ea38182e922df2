"""Apache Kafka: three brokers that are controllers too, with the default settings and heap."""

from machine import HOST, ROOT, TARGET, free_ports, run
from packages import install_jars

from .base import NODES, Group, Peer, Report, on_host, version_of_jar

JARS = TARGET / "kafka"
JAVA = ("java", "-cp", f"{JARS}/*")
# Compiler threads that end would take their processor time out of `compiler_seconds`.
JAVA_OPTIONS = ("-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:-UseDynamicNumberOfCompilerThreads")
CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"


class Kafka(Peer):
    name = "Kafka"
    promise = "page cache of all replicas in sync, at least 2 of 3"
    lacks = frozenset(
        {Group.GETS, Group.SCANS, Group.JOBS, Group.SINGLE_JOBS, Group.APPENDS, Group.CONDITIONAL, Group.TRANSFERS}
    )
    caveats = dict.fromkeys(
        (Group.PUTS, Group.CONSUMER, Group.RECORD, Group.BYTES, Group.LARGE),
        "Only a log: records cannot be found by their keys. The producer does not linger, so batches are small.",
    )
    needs = "a JDK and Maven"

    @classmethod
    def version(cls) -> str | None:
        return version_of_jar(JARS, "kafka-server")

    @classmethod
    def install(cls) -> None:
        install_jars(ROOT / "bench/peers/kafka/pom.xml", JARS)

    def launch(self) -> list[str]:
        ports = free_ports(6)
        clients = ports[:3]
        controllers = ports[3:]
        voters = ",".join(f"{node}@{HOST}:{controllers[node]}" for node in NODES)
        for node in NODES:
            settings = self.data(node).with_suffix(".properties")
            settings.write_text(f"""
                process.roles=broker,controller
                node.id={node}
                controller.quorum.voters={voters}
                listeners=PLAINTEXT://{HOST}:{clients[node]},CONTROLLER://{HOST}:{controllers[node]}
                controller.listener.names=CONTROLLER
                listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
                log.dirs={self.data(node)}
                offsets.topic.replication.factor=3
            """)
            run(*JAVA, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings)
            self.spawn(node, *JAVA, *JAVA_OPTIONS, "kafka.Kafka", settings)
        return on_host(clients)

    def brokers(self) -> str:
        return ",".join(self.addresses)

    def load_by_kafka(self, *arguments: object) -> Report:
        return self.load(*arguments)
