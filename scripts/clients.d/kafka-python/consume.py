"""Prints the records of a topic as a member of a group, until Ctrl-C."""

import sys

from kafka import KafkaConsumer

servers, topic, group = sys.argv[1:]
consumer = KafkaConsumer(
    topic,
    bootstrap_servers=servers,
    group_id=group,
    auto_offset_reset="earliest",
    # If this program dies, the others of its group take over after 6 seconds.
    session_timeout_ms=6000,
    heartbeat_interval_ms=1000,
)
try:
    for record in consumer:
        key, value = ((it or b"").decode() for it in (record.key, record.value))
        print(record.partition, record.offset, key, value, sep="\t", flush=True)
except KeyboardInterrupt:
    pass
finally:
    consumer.close()
