"""Diagnostic commands on an open server; then, after a restart with logins, users and roles.

admin.py SERVER open|secured
"""

import hashlib
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import bson
from pymongo import MongoClient
from support import fails

server, phase = sys.argv[1:]


def connect(user, password="secret"):
    return MongoClient(server, username=user, password=password, authSource="shop" if user == "ann" else "admin")


def checks_read_the_documents(shop):
    documents = [{"_id": n, "text": "x" * n} for n in range(100)]
    shop.orders.insert_many(documents[::-1])
    encoded = [bson.encode(document) for document in documents]
    expected = hashlib.md5(b"".join(encoded)).hexdigest()
    assert shop.command("dbHash")["collections"] == {"orders": expected}
    size = shop.command("dataSize", "shop.orders", min={"_id": 10}, max={"_id": 20})
    assert (size["numObjects"], size["size"]) == (10, sum(map(len, encoded[10:20])))
    shop.orders.create_index("text")
    checked = shop.command("validate", "orders")
    assert checked["keysPerIndex"] == {"_id_": 100, "text_1": 100} and not checked["warnings"]
    assert checked["valid"] and checked["nrecords"] == 100
    shop.fs.chunks.insert_many([{"files_id": 1, "n": n, "data": b"%d" % n} for n in (1, 0)])
    assert shop.command("filemd5", 1)["md5"] == hashlib.md5(b"01").hexdigest()


def commands_are_counted(client):
    before = client.admin.command("serverStatus")["opcounters"]["insert"]
    client.shop.counted.insert_many([{}, {}, {}])
    client.shop.counted.find_one()
    assert client.admin.command("serverStatus")["opcounters"]["insert"] == before + 3
    usage = client.admin.command("top")["totals"]["shop.counted"]
    assert [usage[kind]["count"] for kind in ("insert", "queries", "total")] == [1, 1, 2]
    stats = client.shop.counted.aggregate([{"$collStats": {"latencyStats": {}}}]).next()
    assert stats["latencyStats"]["writes"]["ops"] == 1


def expiry_can_be_hastened(client):
    series = client.shop.create_collection("series", timeseries={"timeField": "at"}, expireAfterSeconds=1)
    series.insert_one({"at": datetime(2020, 1, 1)})
    assert client.admin.command("setParameter", ttlMonitorSleepSecs=1)["was"] == 60
    while series.find_one():
        pass
    with fails(2):
        client.admin.command("setParameter", ttlMonitorSleepSecs=0)


def slow_commands_are_logged(admin):
    admin.command("setParameter", logLevel=1)
    assert admin.command("profile", 0, slowms=0)["slowms"] == 100
    admin.command("whatsmyuri")
    admin.command("profile", 0, slowms=100)
    assert admin.command("setParameter", logLevel=0)["was"] == 1
    while not any("whatsmyuri" in line for line in admin.command("getLog", "global")["log"]):
        pass


def roles_decide(root):
    ann = connect("ann")
    assert ann.shop.orders.count_documents({}) == 100
    status = ann.admin.command("connectionStatus")["authInfo"]
    assert status["authenticatedUserRoles"] == [{"role": "read", "db": "shop"}]
    with fails(13):
        ann.shop.orders.insert_one({})
    root.shop.command("grantRolesToUser", "ann", roles=["dbOwner"])
    ann.shop.orders.insert_one({})
    with fails(13):
        ann.other.orders.insert_one({})
    root.shop.command("revokeRolesFromUser", "ann", roles=["dbOwner"])
    with fails(13):
        ann.shop.orders.insert_one({})
    assert ann.shop.command("usersInfo", "ann")["users"][0]["customData"] == {"desk": 7}


def no_user_gains_rights_by_itself(root):
    roles = ["clusterAdmin", "readWriteAnyDatabase", "dbAdminAnyDatabase", "dbOwner"]
    root.admin.command("createUser", "operator", pwd="secret", roles=roles)
    operator = connect("operator")
    for command in [
        {"createUser": "eve", "pwd": "x", "roles": ["root"]},
        {"grantRolesToUser": "operator", "roles": ["root"]},
        {"updateUser": "root", "pwd": "x"},
        {"dropUser": "root"},
        {"dropAllUsersFromDatabase": 1},
    ]:
        with fails(13):
            operator.admin.command(command)
    ann = connect("ann")
    for command in [{"usersInfo": "root"}, {"currentOp": 1}, {"top": 1}, {"profile": 0, "slowms": 1}]:
        with fails(13):
            ann.admin.command(command)
    with fails(115):
        root.admin.command("usersInfo", "root", showCredentials=True)


def operations_are_listed_and_killed(root):
    block = {"failCommands": ["find"], "blockConnection": True, "blockTimeMS": 600_000}
    root.admin.command("configureFailPoint", "failCommand", mode={"times": 1}, data=block)
    root.admin.command("createUser", "monitor", pwd="secret", roles=["clusterMonitor"])
    ann, monitor = connect("ann"), connect("monitor")
    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(ann.shop.orders.find_one, {"card": 1234})
        while not (found := root.admin.command("currentOp", ns="shop.orders")["inprog"]):
            pass
        assert found[0]["command"]["filter"] == {"card": 1234}
        seen = monitor.admin.command("currentOp", ns="shop.orders")["inprog"]
        assert seen[0]["command"] == {"find": "orders"}
        with fails(13):
            monitor.admin.command("killOp", op=found[0]["opid"])
        ann.admin.command("killOp", op=found[0]["opid"])
        with fails(11601):
            blocked.result()
    with ann.start_session() as session:
        listed = ann.admin.aggregate([{"$listLocalSessions": {}}], session=session)
        assert session.session_id["id"] in [entry["_id"]["id"] for entry in listed]


def profiles_need_rights(root):
    root.admin.command("createUser", "dba", pwd="secret", roles=[{"role": "dbAdmin", "db": "shop"}])
    ann, dba, monitor = connect("ann"), connect("dba"), connect("monitor")
    root.admin.command("setParameter", internalQueryStatsRateLimit=-1)
    dba.shop.command("profile", 2)
    ann.shop.orders.find_one({"card": 1234})
    dba.shop.command("profile", 0)
    for refused in [
        lambda: ann.shop.command("profile", 2),
        lambda: ann.shop.command("profile", -1),
        lambda: ann.shop.system.profile.find_one(),
        lambda: ann.shop.system.profile.count_documents({}),
        lambda: ann.shop.orders.aggregate([{"$unionWith": "system.profile"}]),
        lambda: monitor.shop.command("profile", 2),
        lambda: dba.other.command("profile", 2),
        lambda: dba.other.system.profile.find_one(),
        lambda: dba.shop.command("profile", 1, slowms=1),
        lambda: dba.admin.aggregate([{"$queryStats": {}}]),
    ]:
        with fails(13):
            refused()
    assert root.shop.system.profile.find_one({"user": "ann"})["command"]["filter"] == {"card": 1234}
    for client in (dba, monitor):
        entry = client.shop.system.profile.find_one({"user": "ann"})
        assert entry["command"] == {"find": 1} and entry["queryShape"]["filter"] == {"card": "?number"}
        assert not client.shop.system.profile.find_one({"command.filter.card": 1234})
    assert list(monitor.admin.aggregate([{"$queryStats": {}}, {"$match": {"key.queryShape.cmdNs.coll": "orders"}}]))
    root.admin.command("dropUser", "dba")


def users_change_and_go(root):
    with fails(51003):
        root.shop.command("createUser", "ann", pwd="x", roles=[])
    with fails(31):
        root.shop.command("createUser", "bob", pwd="x", roles=["root"])
    with fails(11):
        root.other.command("dropUser", "ann")
    root.shop.command("updateUser", "ann", pwd="new")
    with fails(18):
        connect("ann").shop.orders.find_one()
    ann = connect("ann", "new")
    assert ann.shop.orders.find_one()
    assert root.shop.command("dropAllUsersFromDatabase")["n"] == 1
    with fails(13):
        ann.shop.orders.find_one()
    everyone = root.admin.command("usersInfo", {"forAllDBs": True})["users"]
    assert [user["_id"] for user in everyone] == ["admin.monitor", "admin.operator", "admin.root"]


if phase == "open":
    client = MongoClient(server)
    checks_read_the_documents(client.shop)
    commands_are_counted(client)
    expiry_can_be_hastened(client)
    slow_commands_are_logged(client.admin)
    client.admin.command("createUser", "root", pwd="secret", roles=["root"])
    client.shop.command("createUser", "ann", pwd="secret", roles=["read"], customData={"desk": 7})
else:
    root = connect("root")
    roles_decide(root)
    no_user_gains_rights_by_itself(root)
    operations_are_listed_and_killed(root)
    profiles_need_rights(root)
    users_change_and_go(root)
