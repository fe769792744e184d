"""Runs a script against MongoDB and against Millpond, and fails if their answers differ."""

import argparse
import importlib
import inspect
import sys
from pathlib import Path

from known_differences import KNOWN
from pymongo import MongoClient
from recorder import Recorder, Work, digest, show
from waiting import HANG_SECONDS, until

SCRIPTS = sorted(path.stem for path in Path(__file__).with_name("scripts").glob("*.py"))
SHOWN_CHARACTERS_MAX = 2000


def connect(address):
    limits = {
        "socketTimeoutMS": HANG_SECONDS * 1000,
        "serverSelectionTimeoutMS": HANG_SECONDS * 1000,
    }
    return MongoClient(
        address, directConnection=True, datetime_conversion="DATETIME_AUTO", **limits
    )


def prepare_mongod(mongod, address):
    """Makes `mongod` the primary of a replica set, which transactions and change streams need."""
    admin = mongod.admin
    if "setName" not in admin.command("hello"):
        admin.command("replSetInitiate", {"_id": "rs0", "members": [{"_id": 0, "host": address}]})
    until(lambda: admin.command("hello")["isWritablePrimary"], "mongod has no primary")
    # By default a transaction fails if it waits 5 ms for a lock, as it may on a busy machine.
    admin.command("setParameter", maxTransactionLockRequestTimeoutMillis=HANG_SECONDS * 1000)


def record(client, script):
    """Runs each section of a script in an empty database, and returns the cases by name."""
    module, cases = importlib.import_module(f"scripts.{script}"), {}
    for name, section in vars(module).items():
        is_own = inspect.isfunction(section) and section.__module__ == module.__name__
        if is_own and not name.startswith("_"):
            database = client[f"{script}_{name}"]
            client.drop_database(database)
            section(Recorder(database, f"{script}/{name}", cases))
    return cases


def agree(theirs, ours):
    if isinstance(theirs.answer, Work) and isinstance(ours.answer, Work):
        return ours.answer.is_close_to(theirs.answer)
    return show(theirs.answer) == show(ours.answer)


def print_case(title, theirs, ours):
    mongodb, millpond = (show(it.answer) if it else "(case not reached)" for it in (theirs, ours))
    first = next((at for at, (a, b) in enumerate(zip(mongodb, millpond)) if a != b), 0)
    start = 0 if first < SHOWN_CHARACTERS_MAX / 2 else first - SHOWN_CHARACTERS_MAX // 2
    print(f"{title}\n  request:  {show((theirs or ours).request)}")
    for label, text in [("MongoDB: ", mongodb), ("Millpond:", millpond)]:
        end = start + SHOWN_CHARACTERS_MAX
        print(f"  {label} {'...' * (start > 0)}{text[start:end]}{'...' * (end < len(text))}")


def fault(name, theirs, ours):
    """Returns the title of the report if a case fails, and otherwise `None`."""
    if theirs is None or ours is None:
        return f"NOT REACHED {name}"
    if agree(theirs, ours):
        stale = f"NO LONGER DIFFERENT {name}: remove it from known_differences.py"
        return stale if name in KNOWN else None
    actual = digest(ours.answer)
    if name not in KNOWN:
        return f"DIFFERENT {name}: Millpond's answer has the hash {actual}"
    pinned, _ = KNOWN[name]
    if actual != pinned:
        return f"CHANGED {name}: Millpond's answer has the hash {actual}, not {pinned}"
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mongod", help="host:port of a mongod that runs with --replSet rs0")
    parser.add_argument("millpond", help="host:port of a node")
    parser.add_argument("script", choices=SCRIPTS)
    parser.add_argument("--verbose", action="store_true", help="print the cases that pass, too")
    arguments = parser.parse_args()

    # A driver that has connected before the initiation does not know that there are sessions.
    with connect(arguments.mongod) as early:
        prepare_mongod(early, arguments.mongod)
    mongod = connect(arguments.mongod)
    theirs = record(mongod, arguments.script)
    ours = record(connect(arguments.millpond), arguments.script)
    assert theirs, "the script has no cases"

    failures, known = 0, 0
    for name in theirs | ours:
        pair = theirs.get(name), ours.get(name)
        if title := fault(name, *pair):
            failures += 1
            print_case(title, *pair)
            continue
        known += name in KNOWN
        if arguments.verbose:
            title = f"known {name}: {KNOWN[name][1]}" if name in KNOWN else f"same {name}"
            print_case(title, *pair)
    for name in KNOWN:
        script = name.split("/")[0]
        if script not in SCRIPTS or (script == arguments.script and name not in theirs | ours):
            failures += 1
            print(f"NO SUCH CASE {name}: remove it from known_differences.py")
    version = mongod.server_info()["version"]
    print(f"{len(theirs)} cases, MongoDB {version}: {failures} failed, {known} known to differ")
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
