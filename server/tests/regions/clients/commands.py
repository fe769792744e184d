"""The commands of `millpond region`, and the HTTP endpoints, on three regions of one node."""

import json
import threading

import confluent_kafka as kafka
import pymongo
from confluent_kafka.admin import AclBinding, AclBindingFilter, AdminClient
from confluent_kafka.admin import AclOperation as Op
from confluent_kafka.admin import AclPermissionType as Permit
from confluent_kafka.admin import ResourcePatternType as Pattern
from confluent_kafka.admin import ResourceType as Resource
from regions import REGIONS, converged, join, wait_healthy
from waiting import until

eu, us, asia = REGIONS


def refused(reason, command):
    try:
        command()
        raise AssertionError(f"it has succeeded, although {reason}")
    except pymongo.errors.OperationFailure as error:
        assert reason in str(error), error


def regions_are_added():
    eu.refuses("not a region", "region", "status")
    eu.refuses("not a region", "region", "add", "us", "--at", us.servers)
    eu.refuses("HOST:PORT", "region", "add", "eu", "--at", "no-port")
    eu.refuses("cannot resolve", "region", "add", "eu", "--at", "nowhere.invalid:7400")
    eu.mongo.admin.command("createUser", "early", pwd="x", roles=[])
    assert eu.get("/regionz")[0] == 503
    join()
    by_name = us.servers.replace("127.0.0.1", "localhost")
    eu.cli("region", "add", "us", "--at", by_name)
    wait_healthy()
    assert [region["name"] for region in asia.json("region", "list")] == ["eu", "us", "asia"]
    assert eu.json("region", "describe", "us")[0]["addresses"] == [by_name]


def users_and_acls_are_shared():
    def users(region):
        return {it["user"]: it["roles"] for it in region.mongo.admin.command("usersInfo")["users"]}

    def acls(admin):
        any_acl = AclBindingFilter(Resource.ANY, None, Pattern.ANY, None, None, Op.ANY, Permit.ANY)
        return admin.describe_acls(any_acl).result()

    read = [{"role": "read", "db": "shop"}]
    asia.mongo.admin.command("createUser", "ann", pwd="x", roles=read)
    until(lambda: converged("users", users) == {"early": [], "ann": read}, "both users arrive")
    us.mongo.admin.command("dropUser", "early")
    until(lambda: converged("users", users) == {"ann": read}, "the deletion arrives")
    admins = [AdminClient({"bootstrap.servers": it.servers, "log_level": 0}) for it in REGIONS]
    acl = AclBinding(Resource.TOPIC, "t", Pattern.LITERAL, "User:ann", "*", Op.READ, Permit.ALLOW)
    admins[1].create_acls([acl])[acl].result()
    until(lambda: all(acls(admin) == [acl] for admin in admins), "the ACL arrives")


def database_covers_what_is_created_later():
    def modes():
        topics = us.mongo.admin.command("regionStatus")["topics"]
        return {it["name"]: it["mode"] for it in topics if it["partOf"] == "app.*"}

    def change(mode):
        us.cli("region", "replicate", "app", "--mode", mode)
        assert set(modes().values()) == {mode}
        for region in REGIONS:
            region.mongo.app.first.insert_one({"_id": f"{region} in {mode}"})

    eu.mongo.app.first.insert_one({"_id": "history"})
    eu.cli("region", "replicate", "app", "--mode", "home")
    until(lambda: "app.first" in modes(), "us knows the pattern")
    us.mongo.app.second.insert_one({"_id": "from us"})
    until(lambda: asia.mongo.app.second.find_one() == {"_id": "from us"}, "it arrives")
    wait_healthy()
    for mode in ["quorum", "active", "home"]:
        change(mode)
    assert len(converged("app.first", lambda it: sorted(it.mongo.app.first.distinct("_id")))) == 10
    refused("must begin empty", lambda: eu.mongo.app.first.aggregate([{"$out": "report"}]))
    refused("in its home", lambda: us.mongo.app.second.drop())
    eu.refuses("reserved", "topic", "create", "__region_journal_3")
    us.refuses("as a part of app.*", "region", "unreplicate", "app.first")
    us.cli("region", "switchover", "app.first", "--to", "us")
    assert us.homes()["app.second"] == "us"
    us.mongo.app.second.drop()
    until(lambda: asia.mongo.app.list_collection_names() == ["first"], "the drop arrives")
    us.cli("region", "unreplicate", "app")


def topics_are_replicated():
    eu.cli("topic", "create", "orders")
    eu.refuses("--mode", "region", "replicate", "orders")
    eu.refuses("policy", "region", "replicate", "orders", "--mode", "home", "--conflicts", "lww")
    eu.cli("region", "replicate", "orders", "--mode", "home")
    larger = {"$cond": [{"$gt": ["$$older.n", "$$newer.n"]}, "$$older", "$$newer"]}
    for name, options in {
        "lww": [],
        "fields": ["--conflicts", "fields", "--counter", "n", "--set", "tags"],
        "rule": ["--conflicts", "rule", "--rule", json.dumps(larger)],
    }.items():
        eu.mongo.shop[name].insert_many({"_id": key, "n": 0, "tags": []} for key in (1, 2, 3))
        eu.cli("region", "replicate", f"shop.{name}", "--mode", "active", *options)
    wait_healthy()
    for name in ("lww", "fields", "rule"):
        converged(name, lambda region: region.documents(name))


def endpoints_name_the_home():
    until(lambda: eu.get("/regionz?topic=orders")[0] == 200, "eu is the home")
    until(lambda: "its home is eu" in us.get("/regionz?topic=orders")[1], "us names it")
    until(lambda: us.get("/regionz?topic=shop.lww")[0] == 200, "us writes")
    assert us.get("/regionz")[0] == 200 and us.get("/regionz?topic=unknown")[0] == 503
    assert 'millpond_region_reachable{core="0",peer_region="eu"} 1' in us.get("/metrics")[1]


def write(region, n):
    shop, name = region.mongo.shop, region.name
    shop.lww.update_many({"_id": {"$lt": 3}}, {"$set": {"by": name}})
    shop.lww.update_one({"_id": 3}, {"$set": {"by": name, "large": name[0] * 2_200_000}})
    change = {"$inc": {"n": n}, "$addToSet": {"tags": name}, "$set": {"last.by": name}}
    shop.fields.update_one({"_id": 1}, change)
    shop.rule.update_one({"_id": 1}, {"$set": {"n": n}})


def concurrent_writes_merge():
    """Neither region can receive the writes of the other before it writes."""
    us.kill()
    asia.kill()
    write(eu, 5)
    until(lambda: eu.get("/regionz")[0] == 503, "eu is unhealthy")
    eu.kill()
    us.start()
    write(us, 2)
    eu.start()
    asia.start()
    wait_healthy()
    assert [it["by"] for it in converged("lww", lambda it: it.documents("lww"))] == ["us"] * 3
    merged = converged("fields", lambda it: it.documents("fields"))[0]
    assert (merged["n"], sorted(merged["tags"]), merged["last"]) == (7, ["eu", "us"], {"by": "us"})
    assert converged("rule", lambda it: it.documents("rule"))[0]["n"] == 5


def conflicts_are_resolved():
    def listed(*args):
        return asia.json("region", "conflicts", "list", *args)

    def shown(conflict):
        return asia.json("region", "conflicts", "show", conflict["_id"])[0]

    until(lambda: len(listed("shop.lww")) == 3 and listed("shop.fields"), "the conflicts arrive")
    first, second, large = sorted(map(shown, listed("shop.lww")), key=lambda it: it["key"])
    assert (first["loser"]["region"], first["winner"]["document"]["by"]) == ("eu", "us")
    assert large["parts"] > 1 and first["_id"] in asia.cli("region", "conflicts", "list")
    asia.mongo.shop.lww.update_one({"_id": 2}, {"$set": {"by": "asia"}})
    asia.refuses("--force", "region", "conflicts", "apply", second["_id"])
    asia.cli("region", "conflicts", "dismiss", second["_id"])
    of_fields = listed("shop.fields")[0]
    asia.cli("region", "conflicts", "apply", first["_id"], large["_id"], of_fields["_id"])
    asia.refuses("already applied", "region", "conflicts", "apply", first["_id"])
    asia.refuses("already applied", "region", "conflicts", "dismiss", first["_id"])
    of_rule = shown(until(lambda: listed("shop.rule"), "the rule's conflict arrives")[0])
    assert [of_rule[side]["document"]["n"] for side in ("winner", "loser")] == [5, 2]
    assert listed("shop.lww") == [] and len(listed("shop.lww", "--all")) == 3
    resolved = converged("lww", lambda it: it.documents("lww"))
    assert [it["by"] for it in resolved] == ["eu", "asia", "eu"]
    merged = converged("fields", lambda it: it.documents("fields"))[0]
    assert (merged["n"], merged["last"]) == (7, {"by": "eu"})


def lost_record_is_produced_again():
    headers = [{"key": b"h", "value": None}]
    record = {"partition": 0, "key": None, "value": b"v", "headers": headers}
    # Two failovers have each left an attempt of the record behind.
    ids = ["lost@1", "lost@20000000000"]
    conflict = {"topic": "orders", "state": "open", "record": record}
    us.mongo.config.conflicts.insert_many([{"_id": id, **conflict} for id in ids])
    us.cli("region", "conflicts", "apply", *ids)
    us.mongo.config.conflicts.insert_one(conflict | {"_id": "interrupted@1", "state": "applying"})
    us.refuses("has not finished", "region", "conflicts", "apply", "interrupted@1")
    us.cli("region", "conflicts", "dismiss", "interrupted@1")
    assert [value for _, _, value in converged("orders", lambda it: it.records("orders"))] == ["v"]


def lost_changes_are_merged():
    def change(key, before, after):
        sides = [it and {"_id": key} | it for it in (before, after)]
        return {"topic": "seats.all", "key": key, "before": sides[0], "after": sides[1]}

    def transaction(id, *changes, **more):
        fields = {"kind": "transaction", "state": "open", "topics": ["seats.all"], "records": []}
        return fields | {"_id": id, "changes": changes} | more

    seats = eu.mongo.seats.all
    seats.insert_many([{"_id": 1, "seat": 1, "n": 5, "new": True}, {"_id": 2, "seat": 2}])
    seats.create_index("seat", unique=True)
    eu.cli("region", "replicate", "seats", "--mode", "home")
    single = {"_id": "single", "kind": "unreplicated", "state": "open", "topic": "seats.all"}
    single |= {"key": 1, "winner": {"document": {"n": 1}}, "loser": {"document": {"n": 3}}}
    swap = [change(1, {"seat": 1}, {"seat": 2}), change(2, {"seat": 2}, {"seat": 1})]
    half = transaction("half", change(3, None, {"seat": 3}), partial=True)
    eu.mongo.config.conflicts.insert_many([half, single, transaction("swap", *swap)])
    eu.refuses("1 of 3", "region", "conflicts", "apply", "--all", "--force", "--counter", "n")
    assert seats.find().to_list() == [
        {"_id": 1, "seat": 2, "n": 7, "new": True},
        {"_id": 2, "seat": 1},
    ]
    eu.cli("region", "unreplicate", "seats")


def values(region, topic):
    return [value for _, _, value in region.records(topic)]


def refused_transaction_takes_no_offset_of_a_copy():
    producer = us.producer(**{"transactional.id": "refused"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", "refused")
    try:
        producer.commit_transaction(60)
        raise AssertionError("the transaction has committed")
    except kafka.KafkaException as error:
        assert error.args[0].txn_requires_abort(), error
    producer.abort_transaction(60)
    eu.cli("produce", "orders", input="next\n")
    assert converged("orders", lambda it: values(it, "orders")) == ["v", "next"]


def events_of_a_transaction_need_the_home_of_their_topic():
    def commit(region):
        with region.mongo.start_session() as session, session.start_transaction():
            region.mongo.shop.local.insert_one({}, session=session)
            region.mongo["_topics"].orders.insert_one({"value": region.name}, session=session)

    refused("has its home in another region", lambda: commit(us))
    commit(eu)
    until(lambda: values(asia, "orders")[2:] == ["eu"], "the event arrives")


def transactions_run_in_the_home():
    def begin(region, value, timeout_ms=60_000):
        settings = {"transactional.id": "teller", "transaction.timeout.ms": timeout_ms}
        producer = region.producer(**settings)
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("ledger", value)
        assert producer.flush(60) == 0
        return producer

    def is_home(region):
        return region.get("/regionz?topic=ledger")[0] == 200

    def ledger():
        return [value for _, _, value in converged("ledger", lambda it: it.records("ledger"))]

    eu.cli("topic", "create", "ledger", "--partitions", "1")
    eu.cli("region", "replicate", "ledger", "--mode", "home")
    wait_healthy()
    begin(eu, "aborted").abort_transaction(60)
    producer, consumer = begin(eu, "committed"), eu.consumer("auditor")
    position = [kafka.TopicPartition("ledger", 0, 1)]
    producer.send_offsets_to_transaction(position, consumer.consumer_group_metadata(), 60)
    producer.commit_transaction(60)
    moved = asia.consumer("auditor")
    until(lambda: moved.committed(position, 30)[0].offset == 1, "the offset arrives")

    # A switchover waits for an open transaction.
    producer = begin(eu, "during the move")
    move = threading.Thread(target=us.cli, args=("region", "switchover", "ledger", "--to", "us"))
    move.start()
    until(lambda: not is_home(eu), "the move begins")
    until(lambda: "is still open" in us.run("region", "status").stdout, "it is reported")
    assert not is_home(us)
    producer.commit_transaction(60)
    move.join()
    until(lambda: ledger() == ["committed", "during the move"], "all arrives")

    # A transaction that is open at a failover is aborted, and is no conflict.
    begin(us, "interrupted", timeout_ms=5_000)
    us.request("kill", us.nodes)
    until(lambda: is_home(eu), "eu takes over")
    # Consumers reach the end across the gap. They never get a batch without records.
    until(lambda: moved.get_watermark_offsets(position[0], 30)[1] >= 10**10, "asia has the gap")
    after_last = asia.batches("ledger", 0)[1][-1][0] + 1
    assert asia.batches("ledger", after_last) == (after_last, [])
    begin(eu, "after the failover").commit_transaction(60)
    base, count = until(lambda: asia.batches("ledger", after_last)[1], "the record arrives")[0]
    assert base >= 10**10 and count == 1
    us.start()
    until(lambda: ledger()[2:] == ["after the failover"], "us catches up")
    wait_healthy()
    assert us.json("region", "conflicts", "list", "ledger") == []
    us.cli("region", "switchover", "ledger", "--to", "us")
    begin(us, "after the failback").commit_transaction(60)
    until(lambda: ledger()[3:] == ["after the failback"], "it arrives")


def records_that_the_home_deletes_are_deleted_everywhere():
    trim = ["topic", "trim", "ledger", "--before", str(us.records("ledger")[-1][1]), "--yes"]
    asia.refuses("another region writes", *trim)
    us.cli(*trim)
    until(lambda: values(asia, "ledger") == ["after the failback"], "asia follows")


def large_batches_for_another_lane_do_not_deadlock():
    eu.cli("topic", "create", "large", "--partitions", "1")
    eu.cli("region", "replicate", "large", "--mode", "active")
    until(lambda: us.get("/regionz?topic=large")[0] == 200, "us has its lane")
    producers, errors = [us.producer() for _ in range(6)], []
    for producer in producers * 4:
        report = lambda error, _: errors.append(error)
        producer.produce("large", "x" * 900_000, partition=0, on_delivery=report)
    assert sum(producer.flush(60) for producer in producers) == 0 and errors == [None] * 24


def regions_are_removed():
    us.cli("region", "switchover", "orders", "--to", "asia")
    us.refuses("switch over first", "region", "remove", "asia")
    us.refuses("without force", "region", "remove", "asia", "--force")
    us.cli("region", "unreplicate", "orders")
    us.cli("region", "remove", "asia")
    until(lambda: asia.json("region", "list") == [], "asia is no region")
    assert len(asia.documents("lww")) == 3 and len(eu.records("orders")) == 3


def last_region_takes_over_by_force():
    eu.cli("topic", "create", "kept")
    eu.cli("region", "replicate", "kept", "--mode", "quorum")
    eu.cli("produce", "kept", input="before\n")
    eu.request("kill", eu.nodes)
    until(lambda: us.run("region", "remove", "eu", "--force").returncode == 0, "eu is removed")
    us.cli("produce", "kept", input="after\n")
    assert sorted(values(us, "kept")) == ["after", "before"]


regions_are_added()
users_and_acls_are_shared()
database_covers_what_is_created_later()
topics_are_replicated()
endpoints_name_the_home()
concurrent_writes_merge()
conflicts_are_resolved()
lost_record_is_produced_again()
lost_changes_are_merged()
refused_transaction_takes_no_offset_of_a_copy()
events_of_a_transaction_need_the_home_of_their_topic()
transactions_run_in_the_home()
records_that_the_home_deletes_are_deleted_everywhere()
large_batches_for_another_lane_do_not_deadlock()
regions_are_removed()
last_region_takes_over_by_force()
