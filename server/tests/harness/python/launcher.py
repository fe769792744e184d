"""One `millpond serve`, for the Python programs that start their servers themselves."""

import subprocess
import sys
from pathlib import Path

from waiting import until

LOG_LINES_MAX = 100


class Server:
    """A node that listens on `port`, and on one further port for each core.

    Its data and its log are in `directory`, which is also its working directory. As a context
    manager it runs for the block, and prints the end of its log if the block fails.
    """

    def __init__(self, program, directory, port, *options, memory="1GiB", cores=1):
        self.program, self.directory = Path(program).resolve(), Path(directory).resolve()
        self.address = f"127.0.0.1:{port}"
        self.data, self.log = self.directory / str(port), self.directory / f"{port}.log"
        self.options = ["--memory", memory, "--cores", str(cores), *options]
        self.process = None

    def start(self):
        """Returns when the node has printed its addresses. A restart keeps the data and the log."""
        command = [self.program, "serve", "--data", self.data, "--listen", self.address]
        command += ["--json", "--http", "off", "--no-pin", *self.options]
        output = self.log.with_suffix(".json")
        with open(output, "w") as stdout, open(self.log, "a") as stderr:
            self.process = subprocess.Popen(
                command, cwd=self.directory, stdout=stdout, stderr=stderr
            )
        try:
            until(lambda: output.stat().st_size or self.has_exited(), "the server does not start")
            assert not self.has_exited(), f"the server exited with {self.process.returncode}"
        except BaseException:
            self.kill()
            self.print_log()
            raise

    def has_exited(self):
        return self.process.poll() is not None

    def kill(self):
        self.process.kill()
        self.process.wait()

    def print_log(self):
        lines = self.log.read_text(errors="replace").splitlines()[-LOG_LINES_MAX:]
        print(f"--- log of {self.address}", *lines, sep="\n", file=sys.stderr)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, error_type, *_):
        self.kill()
        if error_type:
            self.print_log()
