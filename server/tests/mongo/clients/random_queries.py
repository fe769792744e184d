"""Indexes, shards, compactions and restarts change the result of no query.

The expected results come from an unsharded collection without indexes. Two copies of it, with 1 and
with 16 shards, have all indexes and hide some of them. Each query runs on both copies with no
index, with all indexes, and with each single index on a field that it names.

Each round changes the documents and then has three phases: before a compaction of the store, after
it, and after a SIGKILL. Each query runs in every phase, with a third of its sets of indexes.
"""

import argparse
import re
import subprocess
import tempfile
from collections import Counter

import bson
import launcher
import query_generator as generate
from bson.raw_bson import RawBSONDocument
from pymongo import MongoClient
from query_generator import DOCUMENTS, INDEXES, rng
from waiting import Deadline

QUERIES_PER_ROUND = 1000
WRITES_PER_INDEX = 3
RAW = bson.CodecOptions(document_class=RawBSONDocument)
ALL = {index["name"] for index in INDEXES}
INDEX_SETS = [set(), *({index["name"]} for index in INDEXES), ALL]
COPIES = ["unsharded", "sharded"]
PHASES = ["before compaction", "after compaction", "after restart"]


class Server(launcher.Server):
    def start(self):
        super().start()
        self.db = MongoClient(self.address).random

    def tables(self):
        """Returns the paths of the tables that the store's manifest lists."""
        paths = set()
        for manifest in self.data.rglob("manifest"):
            report = subprocess.run([self.program, "inspect", manifest], capture_output=True)
            names = re.findall(r"level \d+: (\S+),", report.stdout.decode())
            assert names, report
            paths |= {manifest.with_name(name) for name in names}
        return paths


def run(db, name, query):
    """Returns the results of a query as BSON, so that types and the order of fields count."""
    cursor = db.command(query.on(name), codec_options=RAW)["cursor"]
    found = cursor["firstBatch"]
    while cursor["id"]:
        cursor = db.command("getMore", cursor["id"], collection=name, codec_options=RAW)["cursor"]
        found += cursor["nextBatch"]
    found = [bytes(document.raw) for document in found]
    if query.has_groups:
        found = [bson.encode(generate.comparable(bson.decode(it))) for it in found]
    return found if query.is_ordered else sorted(found)


def index_sets(query):
    """Returns the sets of indexes to run a query with. There are at least three."""

    def is_named(index):
        field = next(iter(index["key"])).split(".")[0]
        return field == "$**" or re.search(rf"'\$?{field}['.]", repr(query.options))

    return [set(), *({index["name"]} for index in INDEXES if is_named(index)), ALL]


class Test:
    def __init__(self, server, is_exhaustive):
        self.server, self.is_exhaustive, self.visible = server, is_exhaustive, ALL
        self.comparisons, self.differences, self.accesses = 0, 0, Counter()

    @property
    def db(self):
        return self.server.db

    def load(self):
        shards = {"key": generate.SHARD_KEY, "numInitialChunks": 16}
        self.db.client.admin.command("shardCollection", self.db.sharded.full_name, **shards)
        documents = [generate.document(id) for id in range(DOCUMENTS)]
        self.db.plain.insert_many(documents)
        for name in COPIES:
            self.db[name].insert_many(documents[::2], ordered=False)
            self.db.command("createIndexes", name, indexes=INDEXES)
            self.db[name].insert_many(documents[1::2], ordered=False)

    def show(self, visible):
        """Hides all other indexes."""
        for index in sorted(visible ^ self.visible):
            for name in COPIES:
                change = {"name": index, "hidden": index not in visible}
                self.db.command("collMod", name, index=change)
        self.visible = visible

    def write(self, method, **arguments):
        def outcome(name):
            return repr(generate.outcome(getattr(self.db[name], method)(**arguments)))

        expected = outcome("plain")
        for name in COPIES:
            assert outcome(name) == expected, (name, self.visible, method, arguments)

    def change_documents(self):
        """Leaves versions and tombstones both in tables and in memtables."""
        deleted = set(range(DOCUMENTS)) - set(self.db.plain.distinct("_id"))
        if deleted:
            self.write("insert_many", documents=[generate.document(id) for id in sorted(deleted)])
        self.flush()
        for index in INDEXES:
            self.show({index["name"]})
            for _ in range(WRITES_PER_INDEX):
                method, arguments = generate.write()
                self.write(method, **arguments)

    def rewrite_documents(self):
        """Deletes some documents and inserts them again, which changes no result."""
        # Not random: the number of calls depends on timing, and must not change later queries.
        some = {"_id": {"$mod": [7, 0]}}
        documents = list(self.db.plain.find(some))
        self.write("delete_many", filter=some)
        self.write("insert_many", documents=documents, ordered=False)

    def flush(self):
        # The command only flushes. A store compacts its tables after four flushes.
        self.db.command("compact", "sharded")

    def compact(self):
        """Writes and flushes until compactions have replaced every table."""
        old, deadline = self.server.tables(), Deadline()
        assert old, "the store has no tables"
        while remaining := old & self.server.tables():
            deadline.check(f"not compacted: {remaining}")
            self.rewrite_documents()
            self.flush()

    def restart(self):
        """Kills the server with writes that it must recover from the log."""
        self.rewrite_documents()
        self.db.client.close()
        self.server.kill()
        self.server.start()

    def index_accesses(self, name):
        stats = self.db[name].aggregate([{"$indexStats": {}}])
        return Counter({it["name"]: it["accesses"]["ops"] for it in stats if it["name"] in ALL})

    def compare(self, phase, cases):
        """Runs each query on both copies, with the sets of indexes that belong to a phase."""
        step = 1 if self.is_exhaustive else len(PHASES)
        turn = PHASES.index(phase)
        sets = [index_sets(query)[(n + turn) % step :: step] for n, (query, _) in enumerate(cases)]
        for visible in INDEX_SETS:
            self.show(visible)
            for name in COPIES:
                before = self.index_accesses(name)
                for (query, expected), due in zip(cases, sets):
                    if visible in due:
                        self.check(phase, name, query, expected)
                used = self.index_accesses(name) - before
                assert set(used) <= visible, f"hidden indexes were used: {used}"
                for index, count in used.items():
                    self.accesses.update({(name, index): count, (name, phase): count})

    def check(self, phase, name, query, expected):
        found = run(self.db, name, query)
        self.comparisons += 1
        if found != expected:
            self.differences += 1
            print(f"{phase}, {name}, with the indexes {sorted(self.visible)}: {query}")
            print("  expected", [bson.decode(document) for document in expected])
            print("  found", [bson.decode(document) for document in found], flush=True)

    def run(self, count):
        self.load()
        with_results = 0
        for done in range(0, count, QUERIES_PER_ROUND):
            self.change_documents()
            queries = [generate.query() for _ in range(min(QUERIES_PER_ROUND, count - done))]
            cases = [(query, run(self.db, "plain", query)) for query in queries]
            with_results += sum(bool(expected) for _, expected in cases)
            self.compare("before compaction", cases)
            self.compact()
            self.compare("after compaction", cases)
            self.restart()
            self.compare("after restart", cases)
            print(
                f"{done + len(cases)} queries, {with_results} with results:",
                f"{self.differences} differences in {self.comparisons} comparisons",
                flush=True,
            )
        assert self.differences == 0, "results differ"
        assert with_results > count / 2, "too few queries had results"
        for name in COPIES:
            accesses = {key: self.accesses[name, key] for key in [*sorted(ALL), *PHASES]}
            print(f"accesses to indexes, {name}: {accesses}")
            assert all(accesses.values()), "an index was not used, or none in a phase"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the program millpond")
    parser.add_argument("directory", help="the place for temporary data; not on tmpfs")
    parser.add_argument("queries", type=int, nargs="?", default=80)
    parser.add_argument("--port", type=int, default=7400, help="the server also uses the next one")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--exhaustive", action="store_true", help="use all sets in every phase")
    arguments = parser.parse_args()
    rng.seed(arguments.seed)
    with tempfile.TemporaryDirectory(dir=arguments.directory) as data:
        with Server(arguments.program, data, arguments.port) as server:
            Test(server, arguments.exhaustive).run(arguments.queries)


if __name__ == "__main__":
    main()
