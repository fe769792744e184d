"""`millpond region upgrade` restarts all nodes under writes, and `capacity` plans a region's loss."""

import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from threading import Event

import pymongo
from regions import REGIONS, join, wait_healthy
from waiting import until

eu, us, asia = REGIONS
ending, acknowledged = Event(), []


def keep_writing():
    """Inserts numbers through one region, which forwards them to the home."""
    while not ending.wait(0.05):
        try:
            asia.mongo.shop.orders.insert_one({"_id": len(acknowledged)})
        except pymongo.errors.DuplicateKeyError:
            pass
        except pymongo.errors.PyMongoError:
            continue
        acknowledged.append(len(acknowledged))


def upgrade(directory, broken=None):
    """Plays the machines of the nodes. Returns the command's result, and the regions it has reached."""
    asked, done = directory / "asked", directory / "done"
    wait = f"until [ -e {done} ]; do sleep 0.05; done; rm {done}"
    hook = f"echo $REGION $NODE_PORT > {asked}.new; mv {asked}.new {asked}; {wait}"
    limit = "20s" if broken else "2m"
    command = [os.environ["PROGRAM"], "region", "upgrade", "--restart", hook, "--wait", limit]
    pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
    process = subprocess.Popen([*command, "--server", eu.servers], **pipes)
    reached = []
    while until(lambda: asked.exists() or process.poll() is not None) and asked.exists():
        name, port = asked.read_text().split()
        asked.unlink()
        region = next(it for it in REGIONS if it.name == name)
        assert name not in [region.homes()[topic] for topic in ["shop.orders", "events"]]
        node = region.nodes[region.servers.split(",").index(f"127.0.0.1:{port}")]
        region.request("kill", [node])
        if region is not broken:
            region.request("start", [node])
        reached.append(name)
        done.touch()
    return process.returncode, process.stderr.read(), reached


def loss_of_a_region_is_planned():
    now = datetime.now(timezone.utc)
    for region, load in [(eu, 1.0), (us, 2.5)]:
        sample = {"nodes": 3, "cores": 6, "load": load, "diskBytes": 1e9}
        times = [now - timedelta(hours=hours) for hours in (1, 2)]
        region.mongo.config.load.insert_many([{"_id": at} | sample for at in times])
    [alone], [both] = eu.json("capacity"), eu.json("capacity", "--lose-region", "us")
    assert both["limits"][0]["resource"] == "cpu" and both["limits"][0]["used"] >= 3.5, both
    assert both["periods"][0]["nodes"] > alone["periods"][0]["nodes"], (alone, both)
    eu.refuses("there is no region", "capacity", "--lose-region", "mars")


join()
eu.mongo.shop.create_collection("orders")
eu.cli("region", "replicate", "shop", "--mode", "home")
us.cli("topic", "create", "events")
us.cli("region", "replicate", "events", "--mode", "quorum")
wait_healthy()
loss_of_a_region_is_planned()
with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor() as pool:
    writer = pool.submit(keep_writing)
    try:
        code, errors, reached = upgrade(Path(directory))
    finally:
        ending.set()
    writer.result()
    assert code == 0 and reached == ["eu"] * 3 + ["us"] * 3 + ["asia"] * 3, (errors, reached)
    assert [eu.homes()[topic] for topic in ["shop.orders", "events"]] == ["eu", "us"]
    for region in REGIONS:
        found = lambda: sorted(it["_id"] for it in region.mongo.shop.orders.find())
        until(lambda: found()[: len(acknowledged)] == acknowledged != [], f"{region} lacks orders")

    code, errors, reached = upgrade(Path(directory), broken=us)
    assert code == 1 and "stopped at the region us" in errors, errors
    assert reached == ["eu"] * 3 + ["us"] and eu.homes()["events"] == "asia", reached
