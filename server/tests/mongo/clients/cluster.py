"""Routing of commands on documents. Each test of cluster.rs runs one function."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pymongo
from bson import json_util
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import NODES, TEST, largest_document
from support import Raw, fails, op_msg
from waiting import until

CASELESS = {"locale": "en", "strength": 2}
KAFKA = {"bootstrap.servers": ",".join(node.address for node in NODES), "log_level": 0}


def partition_of(topic):
    return AdminClient(KAFKA).list_topics(timeout=30).topics[topic].partitions[0]


def leader_first(topic):
    leader = until(lambda: max(partition_of(topic).leader, 0))
    return sorted(NODES, key=lambda node: node.id != leader)


def consumed(topic):
    """The documents that a Kafka consumer has after it has read from offset 0 to the end."""
    consumer = Consumer(KAFKA | {"group.id": "table", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, 0)])
    table = {}
    while not (record := consumer.poll(60)).error():
        table[record.key()] = record.value()
    assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
    documents = (json_util.loads(value) for value in table.values() if value)
    return sorted(documents, key=lambda document: document["_id"])


def replica_set():
    client = pymongo.MongoClient(NODES[0].address, replicaSet="rs0", heartbeatFrequencyMS=500)
    counters, admin = client.test.counters, client.admin
    states = lambda: sorted(it["stateStr"] for it in admin.command("replSetGetStatus")["members"])
    with fails(23):
        admin.command("replSetInitiate")
    assert client.local["oplog.rs"].find_one()
    hosts = [it["host"] for it in admin.command("replSetGetConfig")["config"]["members"]]
    assert hosts == [node.address for node in NODES], hosts
    counters.insert_many({"_id": key, "n": 0} for key in "ab")
    add = lambda key, session=None: counters.update_one({"_id": key}, {"$inc": {"n": 1}}, session=session)
    for _ in range(2):
        until(lambda: states() == ["PRIMARY", "SECONDARY", "SECONDARY"] and len(client.secondaries) == 2)
        primary = next(node for node in NODES if node.address == admin.command("hello")["me"])
        attempts = []

        def transfer(session):
            attempts.append(add("a", session))
            if len(attempts) == 1:
                primary.request("kill")
            add("b", session)

        with client.start_session() as session:
            session.with_transaction(transfer)
        until(lambda: states() == ["(not reachable/healthy)", "PRIMARY", "SECONDARY"])
        add("a")
        primary.request("start")
    with client.start_session() as session:
        add("b", session)
        followers = counters.with_options(read_preference=pymongo.ReadPreference.SECONDARY)
        assert [it["n"] for it in followers.find(session=session)] == [4, 3]


def failover():
    orders = pymongo.MongoClient([node.address for node in NODES]).test.orders
    orders.insert_many({"_id": -key, "n": 0} for key in range(1, 201))
    tickets, stop = [], threading.Event()

    def write():
        # Only the driver retries: any error fails the test.
        while not stop.is_set():
            ticket = orders.find_one_and_update({"_id": -1}, {"$inc": {"n": 1}})["n"]
            orders.insert_many([{"_id": 2 * ticket}, {"_id": 2 * ticket + 1}])
            assert orders.update_one({"_id": 2 * ticket}, {"$inc": {"n": 1}}).modified_count == 1
            assert orders.delete_one({"_id": 2 * ticket + 1}).deleted_count == 1
            tickets.append(ticket)

    def await_progress():
        goal = len(tickets) + 20
        until(lambda: len(tickets) >= goal or any(w.done() and w.result() for w in writers))

    with ThreadPoolExecutor(6) as pool:
        writers = [pool.submit(write) for _ in range(6)]
        try:
            for _ in range(3):
                await_progress()
                leader, other, _ = leader_first("test.orders")
                cursor = other.client.test.orders.find({"_id": {"$lt": 0}}, batch_size=50)
                first = next(cursor)
                leader.request("kill")
                assert [order["_id"] for order in [first, *cursor]] == list(range(-200, 0))
                await_progress()
                leader.request("start")
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert sorted(tickets) == list(range(len(tickets)))
    found = list(orders.find())
    assert found[200:] == [{"_id": 2 * ticket, "n": 1} for ticket in range(len(tickets))]
    assert consumed("test.orders") == found


def any_node():
    NODES[0].client.test.small.insert_many({"_id": key} for key in range(100))
    cores = [Raw(core) for node in NODES for core in node.cores]
    cursor = cores[3].command({"find": "small", "sort": {"_id": -1}, "batchSize": 0})["cursor"]
    more = {"getMore": cursor["id"], "collection": "small", "batchSize": 5}
    keys = [found["_id"] for core in cores for found in core.command(more)["cursor"]["nextBatch"]]
    assert keys == list(range(99, 69, -1))
    assert cores[0].command(more | {"collection": "other"})["code"] == 13
    killed = cores[4].command({"killCursors": "small", "cursors": [cursor["id"]]})
    assert killed["cursorsKilled"] == [cursor["id"]]
    assert cores[0].command(more)["code"] == 43

    NODES[1].client.test.create_collection("large")
    _, writer, reader = leader_first("test.large")
    documents = [largest_document(key) for key in range(2)]
    writer.client.test.large.insert_many(documents)
    assert list(reader.client.test.large.find()) == documents
    cursor = Raw(reader.address).command({"find": "large"})["cursor"]
    more = Raw(writer.address).command({"getMore": cursor["id"], "collection": "large"})
    assert cursor["firstBatch"] + more["cursor"]["nextBatch"] == documents
    assert writer.client.test.large.find_one_and_delete({"_id": 1}) == documents[1]


def forwarding():
    NODES[0].client.test.words.insert_many({"_id": key, "w": "aAb"[key % 3]} for key in range(900))
    leader, other, _ = leader_first("test.words")
    words = other.client.test.words
    assert len(list(words.find({"w": "a"}, collation=CASELESS, batch_size=70))) == 600
    assert 350 < words.count_documents({"$sampleRate": 0.5}) < 550, "it is applied once"
    with fails(2):
        failing = {"x": {"$divide": [1, "$_id"]}}
        words.find_one_and_update({"_id": 0}, {"$set": {"w": "changed"}}, failing)
    assert words.find_one(0)["w"] == "a"

    # Two nodes forward more getMores to each other than they have memory for, and each calls back.
    for number in range(12):
        leader.client.test[f"c{number}"].insert_one({})
        if leader_first(f"test.c{number}")[0] is other:
            break
    waiting = []
    for name, here, there in (("words", leader, other), (f"c{number}", other, leader)):
        for core in map(Raw, there.cores):
            for _ in range(120):
                cursor = core.command({"find": name, "batchSize": 0})["cursor"]["id"]
                raw = Raw(here.address)
                raw.command({"ping": 1})
                waiting.append((raw, {"getMore": cursor, "collection": name, "batchSize": 1}))
    with leader.paused(), other.paused():
        for raw, more in waiting:
            raw.socket.sendall(op_msg(more))
    assert all(raw.exchange(b"")["cursor"]["nextBatch"] for raw, _ in waiting)


def outputs():
    [node] = NODES
    db = node.client.test
    db.numbers.insert_many({"_id": key, "odd": key % 2} for key in range(1500))
    counts = {"$group": {"_id": "$odd", "n": {"$sum": 1}}}
    add = [{"$set": {"n": {"$add": ["$n", "$$new.n"]}}}]
    db.numbers.aggregate([{"$match": {"odd": 1}}, counts, {"$out": "counts"}])
    db.numbers.aggregate([counts, {"$merge": {"into": "counts", "whenMatched": add}}])
    with fails(11000):
        db.counts.aggregate([{"$set": {"_id": 0}}, {"$out": "counts"}])
    assert list(db.counts.find()) == [{"_id": 0, "n": 750}, {"_id": 1, "n": 1500}]

    db.numbers.aggregate([{"$set": {"_id": {"$add": ["$_id", 1500]}}}, {"$merge": "numbers"}])
    assert db.numbers.estimated_document_count() == 3000
    db.create_collection("cases", collation=CASELESS).insert_one({"_id": "A"})
    add_n = {"$merge": {"into": "cases", "whenMatched": [{"$set": {"n": "$$new.n"}}]}}
    db.aggregate([{"$documents": [{"_id": "a", "n": 1}]}, add_n])
    assert list(db.cases.find()) == [{"_id": "A", "n": 1}]

    # An unfinished $out is invisible, and the restart after a crash removes it.
    before, topics = node.partitions(), set(AdminClient(KAFKA).list_topics(timeout=30).topics)
    copies = [{"$set": {"n": {"$range": [0, 9999]}}}, {"$unwind": "$n"}, {"$unset": "_id"}]
    endless = {"aggregate": "numbers", "pipeline": [*copies, {"$out": "all"}], "cursor": {}}
    raw = Raw(node.address)
    raw.socket.sendall(op_msg(endless))
    until(lambda: node.partitions() == before + 1)
    assert set(AdminClient(KAFKA).list_topics(timeout=30).topics) == topics
    node.request("kill")
    node.request("start")
    until(lambda: node.partitions() == before)


def renames():
    documents = [{"_id": key, "odd": key % 2} for key in range(10)]
    first, second, third = (node.client for node in NODES)
    second.test["größe 1"].insert_many(documents)
    third.other.target.insert_one({"_id": "replaced"})
    cursor = third.test["größe 1"].find(batch_size=1)
    next(cursor)
    with fails(48):
        first.admin.command("renameCollection", "test.größe 1", to="other.target")
    second.admin.command("renameCollection", "test.größe 1", to="other.target", dropTarget=True)
    for client in (third, first, second):
        assert list(client.test["größe 1"].find()) == []
        assert list(client.other.target.find()) == documents
    with fails(175):
        next(cursor)
    assert consumed("other.target") == documents

    # A node that has missed a rename, and still thinks that it leads, finds requests waiting.
    first.test.old.insert_many(documents)
    stale, other, _ = leader_first("test.old")
    waiting = {name: Raw(stale.address) for name in ("old", "new")}
    assert [raw.command({"count": name})["n"] for name, raw in waiting.items()] == [10, 0]
    with stale.paused():
        other.client.test.old.rename("new")
        for name, raw in waiting.items():
            raw.socket.sendall(op_msg({"count": name}))
    assert [raw.exchange(b"")["n"] for raw in waiting.values()] == [0, 10]

    stale.request("kill")
    other.client.drop_database("other")
    stale.request("start")
    assert list(stale.client.other.target.find()) == []
    assert list(stale.client.test.new.find()) == documents

    admin = AdminClient(KAFKA)
    admin.create_topics([NewTopic("test.plain", 1)])["test.plain"].result()
    with fails(48):
        other.client.test.plain.insert_one({})


globals()[TEST]()
