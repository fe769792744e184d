"""Malformed, oversized and stalled messages, beside a client that must keep working.

hostile.py SERVER
"""

import random
import struct
import sys
import zlib

import bson
from support import Raw, message, op_msg
from waiting import until

server = sys.argv[1]
honest = Raw(server)
handshake = message(2004, b"\0\0\0\0admin.$cmd\0" + bytes(8) + bson.encode({"isMaster": 1}))
LIMIT = honest.exchange(handshake)["maxMessageSizeBytes"]
PING = op_msg({"ping": 1})


def greeted():
    raw = Raw(server)
    assert raw.exchange(PING)["ok"]
    return raw


def check_honest_client():
    document = {"_id": bson.ObjectId(), "a": "x" * 100_000}
    assert honest.command({"insert": "honest", "documents": [document]})["n"] == 1
    found = honest.command({"find": "honest", "filter": {"_id": document["_id"]}})
    assert found["cursor"]["firstBatch"] == [document]


def compressed(payload, declared):
    return message(2012, struct.pack("<iiB", 2013, declared, 2) + zlib.compress(payload))


def nested(depth):
    heads = (struct.pack("<i", 5 + 8 * level) + b"\x03a\0" for level in range(depth, 0, -1))
    return b"".join(heads) + bson.encode({}) + bytes(depth)


def invalid_commands_keep_the_connection():
    raw = greeted()
    for data, code in [
        (op_msg(nested(100_000)), 15),
        (op_msg(b"\xff\xff\xff\x7f\0"), 22),
        (op_msg(bson.encode({})), 59),
        (op_msg(bson.encode({"ping": 1})), 40414),
        (op_msg({"ping": 1} | {str(n): None for n in range(10_000)}), 2),
        (op_msg({"insert": "c", "documents": [{}] * 100_001}), 16),
        (op_msg({"find": "a\0b"}), 73),
        (handshake.replace(b"isMaster", b"shutdown"), 352),
    ]:
        reply = raw.exchange(data)
        assert reply["code"] == code, reply
    assert raw.exchange(op_msg({"unknown": 1}, flags=2) + PING)["ok"]


def invalid_frames_end_the_connection():
    for data in [
        *(struct.pack("<i", length) + PING[4:] for length in (-1, 0, 15, 2 * LIMIT)),
        message(2002, bytes(20)),
        op_msg({"ping": 1}, flags=1),
        op_msg({"ping": 1}, flags=4),
        compressed(PING[16:], 2**31 - 1),
        compressed(PING[16:], 4096),
        compressed(bytes(10 << 20), 100),
    ]:
        raw = greeted()
        reply = raw.exchange(data)
        assert reply is None or reply["code"] == 17, reply
        yield raw


def damaged_commands_get_replies():
    raw, choices = greeted(), random.Random(1)
    valid = op_msg({"update": "c", "updates": [{"q": {"a": {"$in": [1]}}, "u": [{"$set": {}}]}]})
    for _ in range(500):
        data = bytearray(valid)
        data[choices.randrange(20, len(data))] = choices.randrange(256)
        assert "ok" in raw.exchange(data)


def slow_large_query_does_not_block_others():
    assert honest.command({"insert": "slow", "documents": [{"n": 0}] * 50_000})["n"] == 50_000
    # The query would take billions of steps. It ends only because it is killed.
    slow, never = greeted(), {"$expr": {"$lt": [{"$sum": {"$range": ["$n", 50_000]}}, 0]}}
    find = {"find": "slow", "filter": never, "comment": "x" * (2 << 20)}
    slow.socket.sendall(op_msg(find))
    (query,) = until(lambda: honest.running("test.slow"), "the query does not start")
    kafka, topics = Raw(server), b"".join(b"\0\4" + b"%04d" % n for n in range(500))
    metadata = struct.pack(">hhihi", 3, 4, 1, 0, 500) + topics + b"\0"
    kafka.socket.sendall(struct.pack(">i", len(metadata)) + metadata)
    assert kafka.input.read(4)
    for size in (2000, 1 << 20):
        assert honest.command({"insert": "honest", "documents": [{"a": "x" * size}]})["n"] == 1
    assert honest.running("test.slow") == [query], "the others waited for the query"
    assert honest.admin({"killOp": 1, "op": query})["ok"]
    assert slow.exchange(b"")["code"] == 11601


def stalled_clients_do_not_block_others():
    stalled = [greeted() for _ in range(40)]
    for raw in stalled[:30]:
        raw.socket.sendall(struct.pack("<i", LIMIT) + PING[4:] + bytes(30_000))
    for raw in stalled[30:]:
        raw.socket.sendall(op_msg({"find": "honest"}) * 200)
    check_honest_client()


invalid_commands_keep_the_connection()
assert all(raw.exchange(b"") is None for raw in list(invalid_frames_end_the_connection()))
damaged_commands_get_replies()
check_honest_client()
stalled_clients_do_not_block_others()
slow_large_query_does_not_block_others()
