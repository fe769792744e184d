"""Checks with MongoDB's database tools and with Kafka Streams."""

import subprocess
from functools import partial

import bson
from bson import json_util
from pymongo import MongoClient

import install
from cluster import PASSWORD, USER


def call(*command):
    done = subprocess.run(command, capture_output=True, timeout=600)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def call_tool(cluster, name, *options):
    return call(*install.tool(name), "--uri", cluster.uri("authSource=admin"), *options)


def read(path):
    """Returns the documents of an NDJSON file in `_id` order, or generated ones."""
    if not path:
        return [{"_id": id, "z": [id / 3, None], "a": "é" * id} for id in range(2000)]
    data = call("zstd", "-dc", path) if path.suffix == ".zst" else path.read_bytes()
    return sorted(map(json_util.loads, data.splitlines()), key=lambda document: document["_id"])


def round_trips(cluster, path):
    """Compares dumps of the original, the restored and the imported collection with the input."""
    documents = read(path)
    expected = b"".join(map(bson.encode, documents))
    dump, export = cluster.home / "dump", cluster.home / "export.json"
    tool = partial(call_tool, cluster)
    with MongoClient(cluster.uri()) as client:
        client.original.data.insert_many(documents)
    tool("mongodump", "--out", dump)
    assert (dump / "original/data.bson").read_bytes() == expected, "the dump differs"
    tool("mongorestore", "--drop", "--nsFrom=original.*", "--nsTo=restored.*", dump)
    tool("mongoexport", "-d", "original", "-c", "data", "--out", export)
    tool("mongoimport", "-d", "imported", "-c", "data", "--file", export)
    for db in ["restored", "imported"]:
        assert tool("mongodump", "-d", db, "-c", "data", "--out=-") == expected, f"{db} differs"
    print(f"{len(documents)} documents, {len(expected)} identical bytes")


def empty_timestamps(cluster):
    """An ordinary write replaces a timestamp of zero by the time. The tools ask to keep it."""
    document, file = {"_id": 1, "at": bson.Timestamp(0, 0)}, cluster.home / "zero.json"
    file.write_text(json_util.dumps(document))
    with MongoClient(cluster.uri()) as client:
        for mode in ["insert", "upsert"]:
            call_tool(cluster, "mongoimport", "--mode", mode, "--file", file)
            assert client.test.zero.find_one() == document, mode
            client.test.zero.replace_one({}, document)
            assert client.test.zero.find_one() != document


def streams_table(cluster):
    call(
        *install.java("Table"),
        cluster.uri(),
        "application.id=table",
        f"bootstrap.servers={cluster.nodes[0].address}",
        f"state.dir={cluster.home / 'streams'}",
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanism=SCRAM-SHA-256",
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required "
        f'username="{USER}" password="{PASSWORD}";',
    )
