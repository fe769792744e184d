"""In a cluster that is too large to announce its elections, nodes without a replica find new leaders.

    large.py PROGRAM DIRECTORY FIRST_PORT
"""

import json
import subprocess
import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from launcher import Server
from waiting import until

PROGRAM, DIRECTORY, FIRST_PORT = sys.argv[1], sys.argv[2], int(sys.argv[3])
NODES, PARTITIONS = 18, 6
servers = []


def cli(*args):
    command = [PROGRAM, *args, "--server", ",".join(it.address for it in running())]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def running():
    return [it for it in servers if not it.has_exited()]


def settings(server):
    return {"bootstrap.servers": server.address, "log_level": 0}


def placement(topic):
    """Returns the leader and the replicas of each partition. Broker N is server N - 1."""
    found = Producer(settings(running()[0])).list_topics(topic, 30).topics[topic].partitions
    return [(servers[it.leader - 1], set(it.replicas)) for _, it in sorted(found.items())]


def transaction_ends_after_the_loss_of_a_leader():
    producer = Producer(settings(servers[0]) | {"transactional.id": "x"})
    producer.init_transactions(60)
    [(_, coordinators)] = placement("__consumer_offsets")
    leader = next(it for it, replicas in placement("t") if not replicas & coordinators)
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        producer.produce("t", "x", partition=partition)
    assert producer.flush(60) == 0
    leader.kill()
    producer.commit_transaction(60)
    leader.start()
    cli("cluster", "health", "--wait", "1m")


def groups_go_on_after_the_loss_of_their_coordinator():
    [(coordinator, replicas)] = placement("__consumer_offsets")
    outsider = next(it for at, it in enumerate(servers) if at + 1 not in replicas)
    coordinator.kill()
    consumer = Consumer(settings(outsider) | {"group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["t"])
    until(lambda: consumer.poll(1), "the group gets no record")
    consumer.close()


def lag_is_known_for_partitions_on_other_nodes():
    consumer = Consumer(settings(running()[0]) | {"group.id": "late"})
    offsets = [TopicPartition("t", number, 0) for number in range(PARTITIONS)]
    consumer.commit(offsets=offsets, asynchronous=False)
    offsets = json.loads(cli("group", "describe", "late", "--json"))["positions"]
    # Each has a record and a marker.
    assert [it["lag"] for it in offsets] == [2] * PARTITIONS, offsets
    partitions = json.loads(cli("topic", "describe", "t", "--json"))["partitions"]
    assert all(it["bytes"] > 0 for it in partitions), partitions


try:
    for number in range(NODES):
        join = ["--join", servers[0].address] if servers else []
        servers.append(Server(PROGRAM, DIRECTORY, FIRST_PORT + 2 * number, *join, memory="256MiB"))
        servers[-1].start()
    cli("cluster", "health", "--nodes", str(NODES), "--wait", "1m")
    cli("topic", "create", "t", "--partitions", str(PARTITIONS))
    cli("cluster", "health", "--wait", "1m")
    transaction_ends_after_the_loss_of_a_leader()
    lag_is_known_for_partitions_on_other_nodes()
    groups_go_on_after_the_loss_of_their_coordinator()
finally:
    for server in servers:
        server.kill()
