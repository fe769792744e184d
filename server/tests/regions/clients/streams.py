"""Change streams that resume in another region, on three regions of one node."""

import itertools
import threading
import time

import pymongo
from regions import REGIONS, converged, join, wait_healthy
from waiting import Deadline

eu, us, asia = REGIONS
NAMES = ["active", "home", "sharded"]


def read(stream, count):
    events, deadline = [], Deadline()
    while len(events) < count:
        deadline.check(f"{len(events)} of {count} events: {events[-3:]}")
        events += filter(None, [stream.try_next()])
    return events


def read_rest(stream, has_expected=lambda events: True):
    """Waits for the expected events, and returns them with any that follow before a pause."""
    events, quiet = [], 0
    while not has_expected(events):
        events += read(stream, 1)
    while quiet < 5:
        event = stream.try_next()
        events, quiet = (events + [event], 0) if event else (events, quiet + 1)
    return events


def watch(target, token=None, **options):
    return target.watch(resume_after=token, max_await_time_ms=50, **options)


def ids(events):
    return [event["documentKey"]["_id"] for event in events]


def settle(name):
    return converged(name, lambda region: region.documents(name))


def collections_are_replicated():
    join()
    key = {"_id": "hashed"}
    eu.mongo.admin.command("shardCollection", "shop.sharded", key=key, numInitialChunks=4)
    for name in NAMES:
        eu.mongo.shop[name].insert_one({"_id": "before replication"})
        mode = "home" if name == "home" else "active"
        eu.cli("region", "replicate", f"shop.{name}", "--mode", mode)
    wait_healthy()
    for name, region in itertools.product(NAMES, REGIONS):
        region.mongo.shop[name].insert_one({"_id": f"before the stream in {region}"})
    for name in NAMES:
        settle(name)


def moving_stream_reports_each_change_once(scope, target_in, names):
    """All regions write, while the stream continues elsewhere after every few events."""
    with watch(target_in(us)) as stream:
        token = stream.resume_token
    steps = list(itertools.product(range(30), names))
    writes = {it: [(name, f"{scope} {it} {name} {n}") for n, name in steps] for it in REGIONS}

    def write(region):
        for name, key in writes[region]:
            region.mongo.shop[name].insert_one({"_id": key})
            time.sleep(0.03)

    writers = [threading.Thread(target=write, args=[region]) for region in REGIONS]
    for writer in writers:
        writer.start()
    expected, reported = sorted(key for each in writes.values() for _, key in each), []
    for region in itertools.cycle([asia, eu, eu, us, eu, asia, asia, us]):
        with watch(target_in(region), token) as stream:
            reported += ids(read(stream, min(4, len(expected) - len(reported))))
            token = stream.resume_token
        if len(reported) == len(expected):
            break
    for writer in writers:
        writer.join()
    assert sorted(reported) == expected, (scope, set(reported) ^ set(expected))
    for name in names:
        settle(name)
    for region in REGIONS:
        with watch(target_in(region), token) as stream:
            assert ids(read_rest(stream)) == [], (scope, region)


def late_transaction_is_not_missed():
    with watch(us.mongo.shop.sharded) as stream, eu.mongo.start_session() as session:
        with session.start_transaction():
            documents = [{"_id": f"transaction {n}"} for n in range(8)]
            eu.mongo.shop.sharded.insert_many(documents, session=session)
        events = read(stream, 8)
    settle("sharded")
    for region, at in itertools.product([eu, asia], range(8)):
        with watch(region.mongo.shop.sharded, events[at]["_id"]) as stream:
            read_rest(stream, lambda found: set(ids(found)) >= set(ids(events[at + 1 :])))


def token_of_a_local_collection_is_refused():
    eu.mongo.shop.local.insert_one({})
    with watch(eu.mongo.shop.local) as stream:
        token = stream.resume_token
    try:
        watch(us.mongo.shop.local, token)
        raise AssertionError("the stream has resumed")
    except pymongo.errors.OperationFailure as error:
        assert error.code == 280, error


def last_event_is_the_state_after_a_conflict():
    """The stream reads in us, which never stores the write of eu. That loses against its own."""

    def has_both(events):
        found = [it["fullDocument"] for it in events]
        return {"_id": "unreplicated"} in found and {"_id": "conflict", "by": "last"} in found

    us.kill()
    asia.kill()
    eu.mongo.shop.active.insert_many([{"_id": "conflict", "by": "eu"}, {"_id": "unreplicated"}])
    eu.kill()
    us.start()
    with watch(us.mongo.shop.active) as stream:
        us.mongo.shop.active.insert_one({"_id": "conflict", "by": "us"})
        before = read(stream, 1)[0]["_id"]
        eu.start()
        asia.start()
        wait_healthy()
        settle("active")
        us.mongo.shop.active.replace_one({"_id": "conflict"}, {"by": "last"})
        settle("active")
        after = read_rest(stream, has_both)[-1]["_id"]
    us.request("kill", us.nodes)
    for token, region in itertools.product([before, after], [eu, asia]):
        with watch(region.mongo.shop.active, token) as stream:
            events = read_rest(stream, lambda found: token == after or has_both(found))
        assert ids(events).count("unreplicated") == (token == before), (region, events)
        states = [it["fullDocument"]["by"] for it in events if ids([it]) == ["conflict"]]
        assert states[-1:] == ["last"] or (token == after and states == []), (region, states)
    us.start()


collections_are_replicated()
for each in NAMES:
    moving_stream_reports_each_change_once(each, lambda it: it.mongo.shop[each], [each])
moving_stream_reports_each_change_once("database", lambda it: it.mongo.shop, NAMES)
late_transaction_is_not_missed()
token_of_a_local_collection_is_refused()
last_event_is_the_state_after_a_conflict()
