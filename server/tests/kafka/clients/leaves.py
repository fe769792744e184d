"""Members of a classic group leave right before the server is restarted: the group does not wait for them afterwards."""

import sys

from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic
from waiting import HANG_SECONDS, until

server = sys.argv[1]
topic = "leaves"
# A group that waited for a member that has left would do so for longer than `until` waits.
SESSION_MS = 10 * HANG_SECONDS * 1000
admin = AdminClient({"bootstrap.servers": server})
admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(30)


def consumer(group):
    settings = {"bootstrap.servers": server, "group.id": group, "heartbeat.interval.ms": 500}
    c = Consumer(settings | {"session.timeout.ms": SESSION_MS, "max.poll.interval.ms": SESSION_MS})
    c.subscribe([topic])
    return c


def owners(consumers):
    for c in consumers:
        c.poll(0.05)
    return [c for c in consumers if c.assignment()]


def owner(consumers):
    """Returns the consumer that has the partition, once there is one."""
    return until(lambda: owners(consumers), "the partition is unassigned")[0]


def have_joined(consumers, group):
    owners(consumers)
    found = admin.describe_consumer_groups([group])[group].result(HANG_SECONDS)
    return found.state.name == "STABLE" and len(found.members) == len(consumers)


last = consumer("last")
owner([last])
two = [consumer("two"), consumer("two")]
owner(two)
until(lambda: have_joined(two, "two"), "the group lacks a member")
first = owner(two)
last.close()
first.close()
print("restart it", flush=True)
sys.stdin.readline()
rest = [c for c in two if c is not first]
owner(rest)
rest[0].close()
last = consumer("last")
owner([last])
last.close()
