"""The runner's side of the adapter protocol."""

import os
import select
import subprocess
from collections import namedtuple

from bson import json_util

TIMEOUT_SECS = 90
DEFAULTS = dict(db="shop", collection="orders", filter={}, sort={"_id": 1}, projection={},
                skip=0, limit=0, ordered=True, upsert=False)

Error = namedtuple("Error", "code")


class Driver:
    def __init__(self, command, uri):
        self.process = subprocess.Popen(command, env=os.environ | {"URI": uri}, encoding="utf-8",
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        try:
            if not failure:
                self.process.stdin.close()
                assert self.process.wait(TIMEOUT_SECS) == 0, "the adapter failed"
        finally:
            self.process.kill()

    def run(self, *steps):
        """Runs the steps concurrently and returns their results."""
        request = json_util.dumps({"steps": [DEFAULTS | step for step in steps]})
        print(request, file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], TIMEOUT_SECS)[0], f"timeout: {steps}"
        line = self.process.stdout.readline()
        assert line.startswith("{"), f"the adapter printed {line!r}"
        return json_util.loads(line)["results"]

    def call(self, op, **arguments):
        """Returns the value of a step that must succeed."""
        (result,) = self.run(dict(op=op, **arguments))
        assert "value" in result, f"{op} {arguments}: {result}"
        return result["value"]

    def check(self, op, expect, **arguments):
        """Asserts that a step gives the value or the `Error` in `expect`."""
        (result,) = self.run(dict(op=op, **arguments))
        got = result["value"] if "value" in result else Error(result.get("code"))
        assert got == expect, f"{op} {arguments}: expected {expect}, got {result}"
