"""Waiting for a state, for all Python programs of the tests.

The time limit only ends a test that hangs. A test must not use it to assert that something is fast.
"""

import asyncio
import time

HANG_SECONDS = 60
PAUSE_SECONDS = 0.02


class Deadline:
    """The time limit of a loop that blocks by itself, such as one that polls a consumer."""

    def __init__(self, seconds=HANG_SECONDS):
        self.seconds, self.end = seconds, time.monotonic() + seconds

    def check(self, what):
        """Fails after the limit. `what` is a text, or a function that describes the state."""
        if time.monotonic() > self.end:
            what = what() if callable(what) else what
            raise AssertionError(f"timed out after {self.seconds} s: {what}")


def until(condition, what="the condition is still false", failures=list):
    """Returns the first true result of `condition`.

    `failures` returns the errors of the threads that the condition depends on. Any ends the wait.
    """
    deadline = Deadline()
    while not (result := condition()):
        assert not failures(), failures()
        deadline.check(what)
        time.sleep(PAUSE_SECONDS)
    return result


async def until_async(condition, what):
    """Returns the first true result of the coroutine function `condition`."""
    deadline = Deadline()
    while not (result := await condition()):
        deadline.check(what)
        await asyncio.sleep(PAUSE_SECONDS)
    return result
