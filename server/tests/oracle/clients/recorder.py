"""Sends the requests of a script to one server, and records the answers as named cases.

Everything that the comparison ignores is named in this file, or in the call of a case. Types of
numbers and the order of the fields of a document always count.
"""

import hashlib
import itertools
from dataclasses import dataclass

from bson import Int64
from waiting import Deadline

# The fields of a reply that describe the server and not the result. Texts of errors are our own.
IGNORED_IN_REPLY = {"$clusterTime", "operationTime", "electionId", "opTime", "errmsg"}
# Only Millpond names the code of a write error. The case `crud/write_errors/fields` shows that.
IGNORED_IN_WRITE_ERROR = {"errmsg", "codeName"}
# The fields of a change event of which only the type is compared.
OPAQUE_IN_EVENT = {"_id", "clusterTime", "wallTime", "collectionUUID", "lsid", "txnNumber"}
LAST_ID = "end of the events"


@dataclass
class Case:
    request: object
    answer: object


@dataclass
class Work:
    """The index keys and the documents that a command has examined."""

    keys: int
    documents: int

    def is_close_to(self, reference):
        """Allows twice the reference plus 10: the servers count the ends of ranges differently."""
        pairs = [(self.keys, reference.keys), (self.documents, reference.documents)]
        return all(own <= 2 * other + 10 for own, other in pairs)


def show(value):
    """Returns a text that is equal for two values only if their types and field orders are."""
    match value:
        case dict():
            return "{" + ", ".join(f"{name!r}: {show(it)}" for name, it in value.items()) + "}"
        case list() | tuple():
            return "[" + ", ".join(map(show, value)) + "]"
        case Int64():
            return f"Int64({int(value)})"
    return repr(value)


def digest(answer):
    """Returns the short hash that identifies an answer in `known_differences.py`."""
    return hashlib.sha256(show(answer).encode()).hexdigest()[:8]


def envelope(fields, ignored=IGNORED_IN_REPLY):
    """Sorts the outermost fields of a reply, an error or an event, whose order has no meaning."""
    return {name: fields[name] for name in sorted(fields) if name not in ignored}


def values_named(value, name):
    """Returns the values of the outermost fields with a name, at any depth."""
    match value:
        case dict() if name in value:
            return [value[name]]
        case dict():
            return values_named(list(value.values()), name)
        case list():
            return [found for inner in value for found in values_named(inner, name)]
    return []


class Recorder:
    """One section of a script on one server. Its methods use the collection `c` by default."""

    def __init__(self, db, prefix, cases):
        self.db, self.c, self._prefix, self._cases = db, db.c, prefix, cases
        self._marker_numbers = itertools.count()
        # Millpond presents itself as a router, and the `mongod` is a member of a replica set.
        self.is_millpond = db.client.is_mongos

    def record(self, name, request, answer):
        """Adds a case. The other methods cover the usual ones."""
        name = f"{self._prefix}/{name}"
        assert name not in self._cases, f"two cases are named {name}"
        self._cases[name] = Case(request, answer)

    def given(self, *documents, collection="c"):
        """Replaces the documents of a collection. One without `_id` gets its position."""
        self.db[collection].delete_many({})
        if documents:
            self.db[collection].insert_many({"_id": at} | it for at, it in enumerate(documents))

    def send(self, command, session=None, database=None):
        """Returns the reply or the error of a command, with all `documents` of its cursor.

        The shape of the cursor is omitted: its namespace, the sizes of its batches, and whether
        it is still open after the last document. The section `queries/cursors` compares a shape.
        """
        db = self.db.client[database] if database else self.db
        options = {"check": False, "session": session, "codec_options": db.codec_options}
        reply, documents, deadline = db.command(command, **options), [], Deadline()
        while cursor := reply.pop("cursor", None):
            deadline.check(lambda: f"the cursor of {command} is still open")
            documents += cursor.get("firstBatch", []) + cursor.get("nextBatch", [])
            if cursor["id"]:
                collection = cursor["ns"].split(".", 1)[1]
                reply = db.command("getMore", cursor["id"], collection=collection, **options)
            else:
                reply["documents"] = documents
        if "writeErrors" in reply:
            reply["writeErrors"] = [
                envelope(it, IGNORED_IN_WRITE_ERROR) for it in reply["writeErrors"]
            ]
        return envelope(reply)

    def command(self, name, command, *, unordered=False, each=None, ignore=(), **options):
        """Compares the reply to a command.

        `unordered` sorts its documents, and `each` converts them. `ignore` names fields to omit.
        """
        reply = envelope(self.send(command, **options), ignore)
        if each and "documents" in reply:
            reply["documents"] = [each(it) for it in reply["documents"]]
        if unordered:
            reply.get("documents", reply.get("values", [])).sort(key=show)
        self.record(name, command, reply)

    def write(self, name, command, **options):
        """Compares the reply to a write, and the documents of its collection afterwards."""
        reply, collection = self.send(command, **options), next(iter(command.values()))
        stored = self.send({"find": collection, "sort": {"_id": 1}}, **options)
        self.record(name, command, {"reply": reply, "stored": stored.get("documents", stored)})

    def insert(self, name, *documents, **options):
        self.write(name, {"insert": "c", "documents": list(documents)} | options)

    def update(self, name, filter, change, **options):
        self.write(name, {"update": "c", "updates": [{"q": filter, "u": change} | options]})

    def find(self, name, filter, **options):
        """Compares the results of a query, by default in the order of `_id`."""
        self.command(name, {"find": "c", "filter": filter, "sort": {"_id": 1}} | options)

    def aggregate(self, name, *stages, unordered=False, **options):
        command = {"aggregate": "c", "pipeline": list(stages), "cursor": {}} | options
        self.command(name, command, unordered=unordered)

    def work(self, name, command):
        """Compares the keys and documents that `explain` reports. Millpond may examine fewer."""
        explanation = self.db.command("explain", command, verbosity="executionStats")
        counters = ["totalKeysExamined", "totalDocsExamined"]
        counts = [values_named(explanation, it) for it in counters]
        assert all(counts), f"no counters in {explanation}"
        work = Work(*map(sum, counts))
        assert self.is_millpond or work.keys + work.documents > 0, f"{name}: MongoDB did no work"
        self.record(name, command, work)

    def watch(self, *stages, scope=None, **options):
        """Opens a change stream for `events`. It must report the inserts into `c`."""
        scope = self.c if scope is None else scope
        return scope.watch(list(stages), max_await_time_ms=50, **options)

    def read_events(self, stream):
        """Returns the events of all writes so far, or those up to the end of the stream.

        An insert marks the end, so a missing or a surplus event is found without a quiet period.
        """
        last, events, deadline = f"{LAST_ID} {next(self._marker_numbers)}", [], Deadline()
        self.c.insert_one({"_id": last})
        self.c.delete_one({"_id": last})
        while stream.alive:
            deadline.check(lambda: f"the last event is missing after {events}")
            if event := stream.try_next():
                key = event.get("documentKey", {}).get("_id")
                if key == last:
                    break
                if not str(key).startswith(LAST_ID):
                    events.append(event)
        return events

    def events(self, name, stream):
        """Compares the events of the writes since the last call, in order, and returns them."""
        events = self.read_events(stream)
        types = [
            {key: type(it[key]).__name__ for key in OPAQUE_IN_EVENT & set(it)} for it in events
        ]
        self.record(name, "change events", [envelope(it | own) for it, own in zip(events, types)])
        return events
