"""Isolation, conflicts and errors of transactions, and retryable writes."""

from bson import Int64

INCREMENT = {"update": "c", "updates": [{"q": {"_id": 0}, "u": {"$inc": {"n": 1}}}]}
READ = {"find": "c", "sort": {"_id": 1}}
RETRY_MARKS = ["retriedStmtId", "retriedStmtIds"]


def _begin(t):
    session = t.db.client.start_session()
    session.start_transaction()
    return session


def _end(t, name, session, command="commitTransaction"):
    # Only a router sends a recovery token, and Millpond acts as one.
    t.command(name, {command: 1}, session=session, database="admin", ignore=["recoveryToken"])
    session.end_session()


def _run(t, name, command, session):
    t.command(name, command, session=session, ignore=["recoveryToken"])


def _insert(*ids, collection="c"):
    return {"insert": collection, "documents": [{"_id": id} for id in ids]}


def visibility(t):
    for end in ["commitTransaction", "abortTransaction"]:
        t.given({"n": 0}, {"n": 0})
        tx = _begin(t)
        _run(t, f"{end}: update", INCREMENT, tx)
        _run(t, f"{end}: insert", _insert(2), tx)
        _run(t, f"{end}: delete", {"delete": "c", "deletes": [{"q": {"_id": 1}, "limit": 1}]}, tx)
        _run(t, f"{end}: read inside", READ | {"batchSize": 1}, tx)
        t.command(f"{end}: read outside", READ)
        _end(t, end, tx, end)
        t.command(f"{end}: read afterwards", READ)


def snapshot(t):
    t.given({"n": 0})
    tx = _begin(t)
    _run(t, "first read", READ, tx)
    t.write("update outside", INCREMENT)
    t.insert("insert outside", {"_id": 1})
    _run(t, "second read", READ, tx)
    _run(t, "update of a changed document", INCREMENT, tx)
    _end(t, "commit", tx)


def write_skew(t):
    t.given({"n": 0})
    first, second = _begin(t), _begin(t)
    _run(t, "first reads", READ, first)
    _run(t, "second reads", READ, second)
    _run(t, "first writes", INCREMENT, first)
    _run(t, "second writes", _insert(1), second)
    _end(t, "first commits", first)
    _end(t, "second commits", second)
    t.command("result", READ)


def write_after_a_concurrent_commit(t):
    t.given({"n": 0})
    tx = _begin(t)
    _run(t, "insert", _insert(1), tx)
    t.write("update outside", INCREMENT)
    _run(t, "update without a read", INCREMENT, tx)
    tx.end_session()


def errors(t):
    t.given({"n": "text"})
    for name, command in {
        "duplicate key": _insert(5, 0, 6),
        "failing update": INCREMENT,
        "count": {"count": "c"},
        "drop": {"drop": "c"},
        "$out": {"aggregate": "c", "pipeline": [{"$out": "out"}], "cursor": {}},
        "write concern": _insert(5) | {"writeConcern": {"w": 1}},
    }.items():
        tx = _begin(t)
        _run(t, f"before {name}", READ, tx)
        _run(t, name, command, tx)
        _end(t, f"abort after {name}", tx, "abortTransaction")
    t.command("result", READ)


def new_collections(t):
    t.given({})
    for name, command in {
        "insert": _insert(1, collection="new"),
        "create": {"create": "made"},
    }.items():
        tx = _begin(t)
        _run(t, name, command, tx)
        tx.end_session()


def retryable_writes(t):
    t.given({"n": 0})
    modify = {"findAndModify": "c", "query": {"_id": 0}, "update": {"$inc": {"n": 1}}}
    with t.db.client.start_session() as session:
        # The driver reuses sessions. These numbers exceed its own, so this section is the last.
        for number, command in enumerate([INCREMENT, _insert(1), modify], start=1000):
            name, command = next(iter(command)), command | {"txnNumber": Int64(number)}
            t.command(name, command, session=session)
            t.command(f"{name} again", command, session=session, ignore=RETRY_MARKS)
        t.command("mark of a retry", command, session=session)
        t.command("older number", INCREMENT | {"txnNumber": Int64(1000)}, session=session)
        t.command("result", READ)
