"""Prints the records of a topic as a member of a group, until Ctrl-C."""

import sys

from confluent_kafka import Consumer

servers, topic, group = sys.argv[1:]
consumer = Consumer({
    "bootstrap.servers": servers,
    "group.id": group,
    "auto.offset.reset": "earliest",
    # If this program dies, the others of its group take over after 6 seconds.
    "session.timeout.ms": 6000,
    "heartbeat.interval.ms": 1000,
})
consumer.subscribe([topic])
try:
    while True:
        record = consumer.poll(1)
        if record is None:
            continue
        if record.error():
            print(record.error(), file=sys.stderr)
            continue
        key, value = ((it or b"").decode() for it in (record.key(), record.value()))
        print(record.partition(), record.offset(), key, value, sep="\t", flush=True)
except KeyboardInterrupt:
    pass
finally:
    consumer.close()
