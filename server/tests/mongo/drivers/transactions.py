"""Transactions through the driver's `withTransaction`, and their events. Needs a new cluster."""

import json

from driver import DEFAULTS, Error
from waiting import until

TOPIC = "order-placed"
ORDERS = [{"_id": id, "item": "tea"} for id in range(3)]
SESSIONS, ROUNDS = 4, 5
WRITE_CONFLICT = 112


def step(op, **arguments):
    return DEFAULTS | dict(op=op, **arguments)


def event(value):
    return step("insertOne", db="_topics", collection=TOPIC, document={"key": "k", "value": value})


def place(order):
    """Returns steps that write to two collections and a topic, and read their own writes."""
    return [
        step("find", collection="stock"),
        step("insertOne", document=order),
        step("updateOne", collection="stock", update={"$inc": {"n": -1}}),
        step("find"),
        event(f"order {order['_id']}"),
    ]


def commits(d, orders):
    """Runs one transaction for each order, all in the adapter's first session."""
    for order in orders:
        id = order["_id"]
        *values, _ = d.call("transaction", steps=place(order))
        assert values == [[{"_id": "tea", "n": 10 - id}], id, [1, 1, None], ORDERS[:id + 1]], values


def aborts(d):
    steps = place({"_id": 99})
    d.call("transaction", steps=[*steps, step("abort")])
    d.check("transaction", Error(11000), steps=[*steps, step("insertOne", document=ORDERS[0])])


def change_stream(d, start):
    changes = d.call("watch", startAt=start, limit=len(ORDERS))
    assert [change["fullDocument"] for change in changes] == ORDERS, changes
    for seen, change in enumerate(changes[:-1], 1):
        d.check("watch", changes[seen:], resumeAfter=change["_id"], limit=len(changes) - seen)


def conflicts(cluster, d):
    """Increments a counter after reading it, which makes a concurrent write a `WriteConflict`."""
    d.call("insertOne", collection="counter", document={"_id": 0, "n": 0})
    increment = step("transaction", steps=[
        step("find", collection="counter"),
        event("increment"),
        step("findOneAndUpdate", collection="counter", update={"$inc": {"n": 1}}),
    ])
    results = [result for _ in range(ROUNDS) for result in d.run(*[increment] * SESSIONS)]
    assert all("value" in result for result in results), results
    values = [result["value"] for result in results]
    # Each transaction has changed the version that it read, so `$set` would give the same total.
    changes = sorted((read["n"], written["n"]) for (read,), _, written in values)
    assert changes == [(n, n + 1) for n in range(SESSIONS * ROUNDS)], changes
    d.check("find", [{"_id": 0, "n": SESSIONS * ROUNDS}], collection="counter")
    errors = [error for node in cluster.nodes for error in node.proxy.transaction_errors]
    assert any(error["code"] == WRITE_CONFLICT for error in errors), f"no conflict: {errors}"


def assert_events(cluster, expected):
    """Waits for the last event, because an event can follow the reply to its commit."""

    def values():
        lines = cluster.admin(f"replay {TOPIC} --isolation read-uncommitted").splitlines()
        return [json.loads(line)["value"] for line in lines]

    until(lambda: expected[-1] in values(), values)
    assert values() == expected, values()


def run(cluster, d):
    cluster.admin(f"topic create {TOPIC} --partitions 1")
    d.call("create")
    d.call("insertOne", collection="stock", document={"_id": "tea", "n": 10})
    start = d.call("command", command={"find": "orders"})["operationTime"]

    commits(d, ORDERS[:-1])
    aborts(d)
    commits(d, ORDERS[-1:])
    d.check("find", ORDERS)
    d.check("find", [{"_id": "tea", "n": 10 - len(ORDERS)}], collection="stock")
    change_stream(d, start)
    conflicts(cluster, d)

    d.call("transaction", steps=[event("end")])
    placed = [f"order {order['_id']}" for order in ORDERS]
    assert_events(cluster, placed + ["increment"] * SESSIONS * ROUNDS + ["end"])
