"""What the programs on backups share."""

import json
import os
import subprocess
import time
import uuid

from confluent_kafka import Consumer, KafkaError, TopicPartition
from waiting import Deadline


def shell(server, script, check=True, **variables):
    """Runs commands of `millpond` against a server, in its directory."""
    path = f"{server.program.parent}:{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "MILLPOND_SERVER": server.address} | variables
    done = subprocess.run(
        ["bash", "-ec", script], cwd=server.directory, env=environment, capture_output=True, text=True
    )
    assert not check or done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done


def refused(server, script, message):
    done = shell(server, script, check=False)
    assert done.returncode == 1 and message in done.stderr, f"{script}\n{done.stdout}{done.stderr}"


def reported(server, script):
    return json.loads(shell(server, script + " --json").stdout.splitlines()[-1])


def now_ms(server):
    """Returns a time of the cluster after all that was acknowledged, and before all that follows."""
    status = lambda: json.loads(shell(server, "millpond backup status --json", check=False).stdout)
    now = status()["nowMs"] + 1
    while status()["nowMs"] <= now:
        time.sleep(0.001)
    return now


def consumer(servers, group=None, **settings):
    base = {"bootstrap.servers": servers, "enable.auto.commit": False, "enable.partition.eof": True}
    return Consumer(base | {"group.id": group or uuid.uuid4().hex, "fetch.wait.max.ms": 10} | settings)


def read(servers, topic, partition=0, isolation="read_uncommitted"):
    """Returns the offset and the value of each record. By default even uncommitted ones."""
    reader, found, deadline = consumer(servers, **{"isolation.level": isolation}), [], Deadline()
    reader.assign([TopicPartition(topic, partition, -2)])
    while True:
        deadline.check(f"{topic}-{partition} does not end")
        if (message := reader.poll(1)) is None:
            continue
        if message.error() is None:
            found.append((message.offset(), message.value()))
        elif message.error().code() == KafkaError._PARTITION_EOF:
            reader.close()
            return found


def committed(servers, group, topic):
    reader = consumer(servers, group)
    [position] = reader.committed([TopicPartition(topic, 0)], timeout=60)
    reader.close()
    return position.offset
