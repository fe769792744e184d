"""Tests MongoDB's drivers and tools against a millpond binary."""

import argparse
import shutil
import sys
import tempfile
import traceback
from contextlib import closing
from pathlib import Path

import failover
import install
import scenario
import tools
import transactions
from cluster import Cluster
from driver import Driver

CLIENTS = [*install.DRIVERS, "tools", "streams"]
MAJORITY = ["w=majority", "journal=true", "readConcernLevel=majority", "compressors=zlib"]


def one_node(cluster, adapter):
    with Driver(adapter, cluster.uri()) as driver:
        scenario.run(driver)
    with Driver(adapter, cluster.uri(password="wrong")) as driver:
        (result,) = driver.run({"op": "count"})
        assert "authentication failed" in result.get("message", "").lower(), result


def three_nodes(cluster, adapter, concurrent):
    options = [*MAJORITY, "readPreference=primaryPreferred", "heartbeatFrequencyMS=1000"]
    with Driver(adapter, cluster.uri(*options)) as driver:
        scenario.run(driver)
        load = failover.Load(driver, concurrent)
        failover.kill_leader(cluster, load, "insert").start()
        failover.kill_leader(cluster, load, "update")
        scenario.run(driver)
    assert_features_used(cluster.requests)


def transactions_on_one_node(cluster, adapter):
    with Driver(adapter, cluster.uri()) as driver:
        transactions.run(cluster, driver)


def transactions_on_three_nodes(cluster, adapter):
    with Driver(adapter, cluster.uri(*MAJORITY)) as driver:
        transactions.run(cluster, driver)


def assert_features_used(requests):
    """Drivers silently omit features that they do not find in the server's replies."""
    last = {request.name: request for request in requests}
    assert {"saslContinue", "getMore", "killCursors", "bulkWrite"} <= set(last), set(last)
    find, insert = last["find"], last["insert"]
    assert find.compressor == "zlib", find
    assert find.body["readConcern"]["level"] == "majority", find
    assert "afterClusterTime" in find.body["readConcern"], find
    assert insert.body["writeConcern"] == {"w": "majority", "j": True}, insert


def other_compressors(cluster, adapter):
    for compressor in ["snappy", "zstd"]:
        with Driver(adapter, cluster.uri(f"compressors={compressor}", "w=1")) as driver:
            scenario.run(driver)
        assert any(request.compressor == compressor for request in cluster.requests), compressor


def checks(client, documents):
    """Yields the number of nodes, the function and the arguments of each check of a client."""
    if client == "tools":
        yield 1, tools.round_trips, documents
        yield 1, tools.empty_timestamps
    elif client == "streams":
        yield 3, tools.streams_table
    else:
        adapter = install.DRIVERS[client]()
        yield 1, one_node, adapter
        yield 3, three_nodes, adapter, client not in ["node", "mongosh"]  # See README.md.
        yield 1, transactions_on_one_node, adapter
        yield 3, transactions_on_three_nodes, adapter
        if client == "go":  # The other drivers need more packages for these.
            yield 1, other_compressors, adapter


def passes(binary, client, size, check, *arguments):
    home = Path(tempfile.mkdtemp(prefix="cluster-", dir=install.CACHE))
    cluster = Cluster(binary, home)
    try:
        with closing(cluster):
            cluster.start(size)
            check(cluster, *arguments)
    except Exception:
        for node in cluster.nodes:
            node.print_log()
        traceback.print_exc()
        print(f"FAILED {client} {check.__name__}; logs and data are in {home}")
        return False
    shutil.rmtree(home)
    print(f"ok     {client} {check.__name__}")
    return True


def main():
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("clients", nargs="*", default=CLIENTS, help=" ".join(CLIENTS))
    parser.add_argument("--documents", type=Path, help=".ndjson or .ndjson.zst file for `tools`")
    args = parser.parse_intermixed_args()
    if unknown := set(args.clients) - set(CLIENTS):
        parser.error(f"unknown clients: {' '.join(unknown)}")
    results = [passes(args.binary.resolve(), client, *check)
               for client in args.clients for check in checks(client, args.documents)]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
