"""The systems, in the order of the table's columns."""

from .base import System
from .cassandra import Cassandra
from .etcd import Etcd
from .kafka import Kafka
from .nats import Nats, SyncedNats
from .starling import Starling
from .valkey import Valkey

SYSTEMS: list[type[System]] = [Starling, Cassandra, Etcd, Nats, SyncedNats, Valkey, Kafka]
