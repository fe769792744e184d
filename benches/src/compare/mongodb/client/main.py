"""Runs the plan of `millpond bench compare mongodb`, which is the argument, in JSON.

Prints progress to standard error, and the tables as JSON to standard output.
"""

import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pymongo
from data import LARGE_DOCUMENT_BYTES, Data
from meter import Meter
from servers import Failure, Millpond, MongoDB
from works import WORKS


def same(a, b):
    """Compares results. Sums of floating-point numbers may differ by their order of addition."""
    if isinstance(a, float) and isinstance(b, float):
        return math.isclose(a, b)
    if isinstance(a, dict) and isinstance(b, dict):
        return same(list(a), list(b)) and same(list(a.values()), list(b.values()))
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(same, a, b))
    return type(a) is type(b) and a == b


def measure(plan, meter, works):
    """Yields a measurement, or the text of an error, for each row."""
    for work in works:
        try:
            meter.servers.check()
            cells = work.run(meter)
        except (Failure, pymongo.errors.PyMongoError) as error:
            cells = [str(error)] * len(work.rows)
        for name, cell in zip(work.rows, cells):
            if not plan["quiet"]:
                is_error = isinstance(cell, str)
                text = cell if is_error else f"{cell.cpu_s * 1e6:,.1f} µs, {cell.per_s:,.1f}/s"
                print(f"{meter.servers.directory.name}: {name}: {text}", file=sys.stderr)
            yield cell


def row(name, cells):
    """Returns a row of the table. The last cell is MongoDB's, which defines the right result."""
    errors = [cell for cell in cells if isinstance(cell, str)]
    if not errors:
        expected = cells[-1].results[0]
        wrong = [result for cell in cells for result in cell.results if not same(result, expected)]
        errors = [f"results differ: {result!s:.300} and {expected!s:.300}" for result in wrong]
    figures = [None if isinstance(it, str) else {**vars(it), "results": None} for it in cells]
    return {"work": name, "cells": figures, "error": errors[0] if errors else None}


def table(plan, data, data_set, nodes, works):
    limit = plan["limit_bytes"] if data_set == "large" else None
    columns, is_limited = [], True
    for name, program in plan["systems"]:
        kind = MongoDB if name == "MongoDB" else Millpond
        memory = int(limit * kind.limit_share) if limit else plan["memory_bytes"]
        directory = Path(plan["dir"], f"{name}-{data_set}-{nodes}")
        try:
            with kind(program, directory, plan["ports"][:nodes], plan["cpus"], memory, limit) as it:
                columns.append(list(measure(plan, Meter(it, data), works)))
                is_limited &= all(it.limits)
        except Failure as error:
            sys.exit(f"{name} did not start: {error}")
    names = [name for work in works for name in work.rows]
    large = {"data_bytes": data.large_count * LARGE_DOCUMENT_BYTES, "is_limited": is_limited}
    rows = list(map(row, names, zip(*columns)))
    return {"nodes": nodes, "large": large if limit else None, "rows": rows}


def version(program):
    try:
        output = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"{program} is missing or does not work: {error}; see --help")
    return output.stdout.splitlines()[0].split()[-1].lstrip("v")


def end_with(parent):
    while os.getppid() == parent:
        time.sleep(1)
    os.kill(os.getpid(), signal.SIGTERM)


def main(plan):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    threading.Thread(target=end_with, args=[os.getppid()], daemon=True).start()
    systems = [f"{name} {version(program)}" for name, program in plan["systems"]]
    parts = plan["works"] or [""]
    works = [work for work in WORKS if work.data_set in plan["data_sets"]]
    names = [name for work in works for name in work.rows]
    for part in parts:
        if not any(part in name for name in names):
            sys.exit("\n  ".join([f"--work {part} matches none of these:", *names]))
    chosen = [work for work in works if any(part in name for part in parts for name in work.rows)]
    data, tables = Data(plan), []
    for data_set in plan["data_sets"]:
        if works := [work for work in chosen if work.data_set == data_set]:
            tables += [table(plan, data, data_set, nodes, works) for nodes in plan["nodes"]]
    print(json.dumps({"pymongo": pymongo.version, "systems": systems, "tables": tables}))


main(json.loads(sys.argv[1]))
