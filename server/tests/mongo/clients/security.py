"""Logins and ACLs over TLS, with the super user root and the user ann.

security.py SERVER CA
"""

import ssl
import sys

from confluent_kafka.admin import AclBinding, AdminClient
from pymongo import MongoClient
from pymongo.errors import OperationFailure
from support import Raw, fails

server, ca = sys.argv[1:]
tls = ssl.create_default_context(cafile=ca)


def connect(user, password):
    return MongoClient(server, tlsCAFile=ca, username=user, password=password)


def allow(rights, permission="ALLOW"):
    settings = {"bootstrap.servers": server, "security.protocol": "SASL_SSL", "ssl.ca.location": ca}
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "root", "sasl.password": "secret"}
    admin = AdminClient(settings | login)
    acls = [AclBinding("TOPIC", t, "PREFIXED", "User:ann", "*", op, permission) for t, op in rights]
    for done in admin.create_acls(acls).values():
        done.result()


def only_the_handshake_needs_no_login():
    for user in ("root", "unknown"):
        with fails(18):
            connect(user, "wrong").shop.orders.find_one()
    raw = Raw(server, tls)
    commands = root.admin.command("listCommands")["commands"]
    assert {name for name in commands if raw.command({name: 1}).get("code") != 13} == {
        *("hello", "isMaster", "saslStart", "saslContinue", "authenticate", "logout"),
        *("ping", "buildInfo", "connectionStatus", "whatsmyuri"),
    }
    assert raw.command({"authenticate": 1, "mechanism": "MONGODB-X509"})["code"] == 18
    start = {"saslStart": 1, "mechanism": "SCRAM-SHA-256", "payload": b"n,,n=root,r=abc"}
    assert not raw.command(start)["done"]
    assert raw.command({"saslContinue": 1, "conversationId": 1, "payload": b""})["code"] == 18
    assert raw.command({"ping": "x" * 70_000})["code"] == 17


def every_namespace_of_a_command_is_authorized():
    everything = {"q": {}, "limit": 0}
    union = {"$unionWith": "secrets"}
    graph = {"startWith": 1, "connectFromField": "a", "connectToField": "a", "as": "b"}
    nested = {"$lookup": {"from": "orders", "pipeline": [union], "as": "b"}}
    joins = [union, nested, {"$graphLookup": graph | {"from": "secrets"}}]
    for command in [
        *({name: "secrets"} for name in ("find", "count", "listIndexes", "collStats")),
        *({name: "orders"} for name in ("drop", "collMod", "create")),
        {"distinct": "secrets", "key": "a"},
        {"explain": {"find": "secrets"}},
        {"explain": {"aggregate": "secrets", "pipeline": []}},
        {"aggregate": "secrets", "pipeline": [], "cursor": {}},
        {"aggregate": "orders", "pipeline": [{"$out": "inbox"}], "cursor": {}},
        {"aggregate": "orders", "pipeline": [{"$merge": "secrets"}], "cursor": {}},
        *({"aggregate": "orders", "pipeline": [stage], "cursor": {}} for stage in joins),
        *({"aggregate": of, "pipeline": [{"$changeStream": {}}], "cursor": {}} for of in ("secrets", 1)),
        {"insert": "orders", "documents": [{}]},
        {"insert": "inbox", "documents": [{}], "bypassDocumentValidation": True},
        {"cloneCollectionAsCapped": "secrets", "toCollection": "inbox", "size": 1},
        {"insert": "inbox2", "documents": [{}]},
        {"update": "orders", "updates": [{"q": {}, "u": {}}]},
        {"delete": "inbox", "deletes": [everything]},
        {"findAndModify": "inbox", "remove": True},
        {"dropDatabase": 1},
    ]:
        with fails(13):
            ann.shop.command(command)
    inserts = [{"insert": n, "document": {}} for n in (0, 1)]
    for command in [
        {"bulkWrite": 1, "ops": inserts, "nsInfo": [{"ns": "ann.a"}, {"ns": "shop.orders"}]},
        # It must not write to the first collection and then fail to create the second.
        {"bulkWrite": 1, "ops": inserts, "nsInfo": [{"ns": "shop.inbox"}, {"ns": "shop.inbox2"}]},
        {"renameCollection": "shop.secrets", "to": "ann.loot"},
        {"renameCollection": "ann.a", "to": "shop.orders", "dropTarget": True},
        {"killAllSessions": []},
        {"serverStatus": 1},
    ]:
        with fails(13):
            ann.admin.command(command)


def listings_and_cursors_are_private():
    assert ann.list_database_names() == ["shop"]
    assert sorted(ann.shop.list_collection_names()) == ["inbox", "orders"]
    assert ann.shop.command("dbStats")["objects"] == 2
    cursor = root.shop.command("find", "orders", batchSize=0)["cursor"]["id"]
    with fails(13):
        ann.shop.command("getMore", cursor, collection="orders")
    with fails(13):
        ann.shop.command("killCursors", "orders", cursors=[cursor])


def allowed_commands_work():
    ann.shop.inbox.insert_one({})
    ann.shop.orders.aggregate([{"$out": {"db": "ann", "coll": "copy"}}])
    assert ann.ann.copy.count_documents({}) == 1
    ann.drop_database("ann")
    assert root.list_database_names() == ["admin", "hidden", "shop"]


def revoked_right_ends_a_join():
    root.ann.foreign.insert_one({})
    cursor = ann.ann.local.aggregate([{"$unionWith": "foreign"}], batchSize=0)
    allow([("ann.foreign", "READ")], "DENY")
    with fails(13):
        cursor.next()


def stream_ends_at_a_collection_that_it_may_not_read():
    root.ann2.open.insert_one({})
    allow([("ann2.open", "READ")])
    # The error of this stage would show the document.
    stream = ann.ann2.watch([{"$set": {"leak": {"$toInt": "$fullDocument.secret"}}}])
    root.ann2.closed.insert_one({"secret": "x"})
    with fails(13):
        stream.next()
    root.ann2.closed.drop()
    stream = ann.ann2.watch([{"$set": {"leak": {"$toInt": "$fullDocument.secret"}}}])
    allow([("ann2.open", "READ")], "DENY")
    root.ann2.open.insert_one({"secret": "hidden"})
    try:
        stream.next()
    except OperationFailure as error:
        assert "hidden" not in str(error)
    else:
        raise AssertionError("the stream went on")


def view_needs_the_rights_of_its_author():
    join = [{"$unionWith": "foreign"}]
    for definition in ({"viewOn": "foreign"}, {"viewOn": "local", "pipeline": join}):
        with fails(13):
            ann.ann.command("create", "peek", **definition)
    root.ann.command("create", "granted", viewOn="local", pipeline=join)
    assert len(list(ann.ann.granted.aggregate([], batchSize=0))) == 1
    with fails(13):
        ann.ann.granted.aggregate(join)


def conflicts_and_regions_need_rights_on_the_cluster():
    root.config.conflicts.insert_one({"_id": "a"})
    roles = ["readWriteAnyDatabase", {"role": "dbOwner", "db": "config"}]
    root.admin.command("createUser", "bob", pwd="secret", roles=roles)
    allow([("config.", "ALL")])
    for user in (ann, connect("bob", "secret")):
        for command in ({"find": "conflicts"}, {"insert": "conflicts", "documents": [{}]}):
            with fails(13):
                user.config.command(command)
        for name in ("addRegion", "removeRegion", "replicateTopic", "switchover", "regionStatus"):
            with fails(13):
                user.admin.command(name, "a")
        assert user.admin.command("regionHealth")["healthy"] is False
    with fails(20):
        root.config.regionProgress.insert_one({})


monitor, silent = Raw(server, tls), Raw(server, tls)
assert monitor.command({"hello": 1})["ok"] and silent.command({"ping": 1})["ok"]
root, ann = connect("root", "secret"), connect("ann", "chapter\u00a0\u2163")
for collection in (root.shop.orders, root.shop.inbox, root.shop.secrets, root.hidden.a):
    collection.insert_one({"a": 1})
allow([("shop.orders", "READ"), ("shop.inbox", "WRITE"), ("ann.", "ALL")])
only_the_handshake_needs_no_login()
every_namespace_of_a_command_is_authorized()
listings_and_cursors_are_private()
allowed_commands_work()
revoked_right_ends_a_join()
view_needs_the_rights_of_its_author()
stream_ends_at_a_collection_that_it_may_not_read()
conflicts_and_regions_need_rights_on_the_cluster()
# The login timeout closes a connection, unless it is a driver's monitor.
assert silent.exchange(b"") is None
assert monitor.command({"hello": 1})["ok"]
