"""Writes a small data directory with one release, and checks that a later one reads it.

    data_directory.py write PROGRAM ARCHIVE PORT
    data_directory.py check PROGRAM ARCHIVE PORT

`make release-data` writes the archive of a release. `check` must keep passing for the archives that
exist, so add new kinds of data only together with a way to tell which archives have them.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from launcher import Server
from pymongo import MongoClient
from support import fails
from waiting import Deadline, until

# Some of the first round is in segments and tables. The second is only in the journal.
ROUNDS = ["flushed", "journal"]
RECORDS, DOCUMENTS, COMMITTED_OFFSET = 300, 50, 7
AUTHENTICATION_FAILED, DUPLICATE_KEY = 18, 11000


def millpond(server, *args):
    command = [server.program, *args, "--server", server.address]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def mongo(server, **login):
    return MongoClient(server.address, directConnection=True, **login)


def consumer(server):
    settings = {"bootstrap.servers": server.address, "enable.auto.commit": False}
    return Consumer(settings | {"group.id": "readers"})


def records(name):
    return [(f"{name}-{n}".encode(), f"{n} ".encode() * 20) for n in range(RECORDS)]


def orders(name):
    """Returns the documents of a round as they are inserted."""
    ids = [f"{name}-{n:02}" for n in range(DOCUMENTS)]
    return [{"_id": it, "code": it, "tags": [name, n % 5], "n": n} for n, it in enumerate(ids)]


def create(server):
    forever = ["--set", "retention.ms=-1"]
    # Compaction writes segments, however few records there are.
    compacted = ["--set", "cleanup.policy=compact", "--set", "segment.ms=1000"]
    millpond(server, "topic", "create", "events", "-p", "2", *compacted, *forever)
    millpond(server, "topic", "create", "payments", *forever)
    with mongo(server) as client:
        client.admin.command("createUser", "ann", pwd="secret", roles=["root"])
        client.shop.orders.create_index("code", unique=True)
        client.shop.orders.create_index([("tags", 1), ("n", -1)])
        client.admin.command("shardCollection", "shop.stock", key={"_id": "hashed"})


def write_round(server, name):
    settings = {"bootstrap.servers": server.address, "compression.type": "zstd"}
    producer = Producer(settings | {"enable.idempotence": True})
    for n, (key, value) in enumerate(records(name)):
        producer.produce("events", value, key, partition=n % 2)
    assert producer.flush(60) == 0
    producer = Producer(settings | {"transactional.id": "cashier"})
    producer.init_transactions()
    ends = {"aborted": producer.abort_transaction, name: producer.commit_transaction}
    for value, end in ends.items():
        producer.begin_transaction()
        producer.produce("payments", value)
        assert producer.flush(60) == 0
        end()
    readers = consumer(server)
    position = TopicPartition("events", ROUNDS.index(name), COMMITTED_OFFSET)
    readers.commit(offsets=[position], asynchronous=False)
    readers.close()
    with mongo(server) as client, client.start_session() as session:
        client.shop.orders.insert_many(orders(name))
        client.shop.orders.delete_one({"_id": f"{name}-00"})
        with session.start_transaction():
            paid = {"$set": {"paid": True}}
            client.shop.orders.update_one({"_id": f"{name}-01"}, paid, session=session)
            client.shop.stock.insert_many(orders(name), session=session)


def read_topic(server, topic, partitions, count):
    reader, found, deadline = consumer(server), [], Deadline()
    reader.assign([TopicPartition(topic, n, 0) for n in range(partitions)])
    while len(found) < count:
        deadline.check(f"{topic} has {len(found)} of {count} records")
        if (record := reader.poll(0.1)) is not None:
            assert not record.error(), record.error()
            found.append((record.key(), record.value()))
    reader.close()
    return found


def check_data(server):
    expected = [record for name in ROUNDS for record in records(name)]
    assert sorted(read_topic(server, "events", 2, len(expected))) == sorted(expected)
    assert read_topic(server, "payments", 1, 2) == [(None, name.encode()) for name in ROUNDS]
    readers = consumer(server)
    positions = readers.committed([TopicPartition("events", n) for n in range(2)], 60)
    assert [it.offset for it in positions] == [COMMITTED_OFFSET] * 2, positions
    readers.close()
    with fails(AUTHENTICATION_FAILED), mongo(server, username="ann", password="wrong") as client:
        client.admin.command("ping")
    with mongo(server, username="ann", password="secret") as client:
        shop, inserted = client.shop, [it for name in ROUNDS for it in orders(name)]
        assert list(shop.stock.find().sort("_id")) == inserted
        kept = [it | {"paid": True} if it["n"] == 1 else it for it in inserted if it["n"] != 0]
        assert list(shop.orders.find().sort("_id")) == kept
        assert list(shop.orders.find().hint("code_1")) == kept
        tagged = shop.orders.find({"tags": 1}).hint("tags_1_n_-1").sort("_id")
        assert list(tagged) == [it for it in kept if 1 in it["tags"]]
        for name in ROUNDS:
            with fails(DUPLICATE_KEY):
                shop.orders.insert_one({"code": f"{name}-02"})


def stop(server):
    server.process.terminate()
    assert server.process.wait() == 0


def without_owner(entry):
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def write(server, archive):
    with server:
        create(server)
        write_round(server, "flushed")
        until(lambda: len({it.parent for it in server.data.rglob("*.seg")}) >= 2, "no segments")
        millpond(server, "topic", "alter", "events", "--set", "segment.ms=604800000")
        stop(server)
    assert any(server.data.rglob("*.tbl")), "no table was written"
    with server:
        write_round(server, "journal")
        check_data(server)
    with tarfile.open(archive, "w:xz") as tar:
        tar.add(server.data, ".", filter=without_owner)


def check(server, archive):
    with tarfile.open(archive) as tar:
        tar.extractall(server.data)
    with server:
        check_data(server)
        millpond(server, "cluster", "upgrade", "finalize")
        with mongo(server) as client:
            client.shop.later.insert_one({"_id": 1})
        stop(server)
    with server:
        check_data(server)
        with mongo(server) as client:
            assert list(client.shop.later.find()) == [{"_id": 1}]
        millpond(server, "cluster", "health")


if __name__ == "__main__":
    action, program, archive, port = sys.argv[1:]
    # Beside the program, because an in-memory file system lacks O_DIRECT.
    with tempfile.TemporaryDirectory(dir=Path(program).parent) as directory:
        node = Server(program, directory, int(port), memory="256MiB", cores=2)
        {"write": write, "check": check}[action](node, archive)
