"""Commands on collections, and their options."""

from recorder import envelope

CASELESS = {"locale": "en", "strength": 2}


def _list(t, name):
    def without_uuid(entry):
        return envelope(entry | {"info": envelope(entry["info"], ["uuid"])})

    t.command(name, {"listCollections": 1, "filter": {"name": "c"}}, each=without_uuid)


def _rename(t, name, source, target, **options):
    names = {"renameCollection": t.db[source].full_name, "to": t.db[target].full_name}
    t.command(name, names | options, database="admin")


def lifecycle(t):
    t.command("create", {"create": "c"})
    t.command("create again", {"create": "c"})
    t.command("create with other options", {"create": "c", "capped": True, "size": 4096})
    t.command("invalid name", {"create": "a$b"})
    t.command("unknown option", {"create": "d", "unknown": 1})
    _list(t, "list")
    t.given({"a": 1}, collection="other")
    _rename(t, "rename of a missing collection", "missing", "d")
    _rename(t, "rename to itself", "c", "c")
    _rename(t, "rename to a taken name", "other", "c")
    _rename(t, "rename with dropTarget", "other", "c", dropTarget=True)
    t.find("documents after the rename", {})
    t.command("names", {"listCollections": 1, "nameOnly": True}, unordered=True)
    t.command("drop", {"drop": "c"})
    t.command("drop again", {"drop": "c"})
    t.command("collMod of a missing collection", {"collMod": "c"})
    t.command("unknown command", {"unknown": 1})


def validators(t):
    schema = {"required": ["n"], "properties": {"n": {"bsonType": "int", "minimum": 0}}}
    t.command("create", {"create": "c", "validator": {"$jsonSchema": schema}})
    _list(t, "list")
    t.insert("valid", {"_id": 0, "n": 1})
    t.insert("missing field", {"_id": 1})
    t.update("below the minimum", {"_id": 0}, {"$set": {"n": -1}})
    t.insert("bypass", {"_id": 2}, bypassDocumentValidation=True)
    t.command("moderate", {"collMod": "c", "validationLevel": "moderate"})
    t.update("update of an invalid document", {"_id": 2}, {"$set": {"a": 1}})
    t.command("filter", {"collMod": "c", "validator": {"n": {"$gt": 5}}})
    t.insert("against the filter", {"_id": 3, "n": 1})
    t.command("warn", {"collMod": "c", "validationAction": "warn"})
    t.insert("with a warning", {"_id": 4})


def capped(t):
    t.command("without a size", {"create": "c", "capped": True})
    t.command("create", {"create": "c", "capped": True, "size": 4096, "max": 3})
    _list(t, "list")
    for id in [5, 1, 4, 2]:
        t.c.insert_one({"_id": id})
    t.find("natural order", {}, sort={})
    t.find("reverse order", {}, sort={"$natural": -1})


def views(t):
    t.given({"n": 1}, {"n": 2}, collection="base")
    t.command("create", {"create": "c", "viewOn": "base", "pipeline": [{"$match": {"n": 2}}]})
    _list(t, "list")
    t.find("find", {})
    t.command("count", {"count": "c"})
    t.insert("insert", {"_id": 7})
    t.command("listIndexes", {"listIndexes": "c"})
    t.command("cycle", {"collMod": "c", "viewOn": "c", "pipeline": []})
    t.command("collMod", {"collMod": "c", "viewOn": "base", "pipeline": [{"$unset": "n"}]})
    t.find("find after collMod", {})


def default_collation(t):
    t.command("create", {"create": "c", "collation": CASELESS})
    _list(t, "list")
    t.given({"s": "a"}, {"s": "A"})
    t.find("inherited", {"s": "a"})
    t.find("overridden", {"s": "a"}, collation={"locale": "simple"})
    t.insert("ids that differ in case", {"_id": "a"}, {"_id": "A"})
