"""Members of a classic group leave right before the server is restarted: the group does not wait for them afterwards."""

import sys
import time

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

server = sys.argv[1]
topic = "leaves"
# A member that is waited for although it has left is gone when its session ends.
SESSION, WITHIN = 45, 25
admin = AdminClient({"bootstrap.servers": server})
admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(30)


def consumer(group):
    settings = {"bootstrap.servers": server, "group.id": group, "session.timeout.ms": SESSION * 1000, "heartbeat.interval.ms": 500}
    c = Consumer(settings)
    c.subscribe([topic])
    return c


def owner(consumers, within=60):
    """The one that has the partition, once there is one."""
    end = time.monotonic() + within
    while True:
        for c in consumers:
            c.poll(0.05)
            if c.assignment():
                return c
        assert time.monotonic() < end, f"the partition is unassigned after {within} s"


last = consumer("last")
owner([last])
two = [consumer("two"), consumer("two")]
owner(two)
# Both are in the group once the partition stays with one of them for some heartbeats.
end = time.monotonic() + 5
while time.monotonic() < end:
    first = owner(two)
last.close()
first.close()
print("restart it", flush=True)
sys.stdin.readline()
rest = [c for c in two if c is not first]
owner(rest, WITHIN)
rest[0].close()
last = consumer("last")
owner([last], WITHIN)
last.close()
