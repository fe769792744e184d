"""What the programs on migrations share: the real MongoDB, and the commands of `millpond`."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

from pymongo import MongoClient
from pymongo.errors import PyMongoError
from waiting import HANG_SECONDS, until


def environment(server):
    path = f"{server.program.parent}:{os.environ['PATH']}"
    return os.environ | {"PATH": path, "MILLPOND_SERVER": server.address}


def shell(server, script, code=0, **variables):
    """Runs commands against a server, in its directory, and returns all that they print."""
    done = subprocess.run(
        ["timeout", str(2 * HANG_SECONDS), "bash", "-ec", script], cwd=server.directory, env=environment(server) | variables,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )
    assert done.returncode == code, f"{script}\nended with {done.returncode}:\n{done.stdout}"
    return done.stdout


def guide(name, heading, number=0):
    """Returns a block of commands of a guide."""
    text = (Path(__file__).parents[4] / "docs" / name).read_text()
    return text.split(f"## {heading}\n")[1].split("```sh\n")[1 + number].split("```")[0]


class Runner:
    """The process that runs a migration."""

    def __init__(self, server, name, script, **variables):
        self.server, self.name, self.script, self.variables = server, name, script, variables
        self.log = server.directory / f"{name}.log"

    def record(self, collection="migrations"):
        with MongoClient(self.server.address, directConnection=True) as client:
            return client.config[collection].find_one({"_id": self.name}) or {}

    def start(self):
        """Returns once this process is the runner and, for MongoDB, has waited for the writes of the last."""
        former = self.record().get("runner")
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(
                ["bash", "-ec", "exec " + self.script], cwd=self.server.directory,
                env=environment(self.server) | self.variables, stdout=log, stderr=log,
            )
        until(lambda: self.process.poll() is not None or self.record().get("runner") != former)
        if self.name == "mongodb":
            saved = self.record("migrationCheckpoints")
            until(lambda: self.process.poll() is not None or self.record("migrationCheckpoints") != saved)
        assert not self.process.poll(), f"the runner ended with {self.process.returncode}"

    def kill(self):
        assert not self.process.poll(), f"the runner ended with {self.process.returncode}"
        self.process.kill()
        self.process.wait()

    def cut_over_under_kills(self, script, rng, kills):
        """Runs the command of a cut-over, and kills the runner meanwhile."""
        command = subprocess.Popen(["bash", "-ec", script], env=environment(self.server))
        for _ in range(kills):
            until(lambda: self.record()["status"]["phase"] in ("cutting-over", "done") or command.poll())
            time.sleep(rng.random() / 2)
            if self.record()["status"]["phase"] != "done":
                self.kill()
                self.start()
        assert command.wait(2 * HANG_SECONDS) == 0 and self.process.wait() == 0

    def status(self):
        return json.loads(shell(self.server, f"millpond migrate status {self.name} --json"))

    def __enter__(self):
        try:
            self.start()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, error_type, *_):
        self.process.kill()
        self.process.wait()
        if error_type:
            print(f"--- log of {self.name}", *self.log.read_text().splitlines()[-40:], sep="\n")


def answers(client, command="ping"):
    try:
        return client.admin.command(command)
    except PyMongoError:
        return None


class MongoDb:
    """A replica set of one server or, with `shards`, a sharded cluster. It uses up to four ports."""

    def __init__(self, mongod, directory, port, shards=0):
        self.programs, self.directory = Path(mongod).resolve().parent, Path(directory)
        self.port, self.shards, self.processes = port, shards, []
        self.uri = f"mongodb://127.0.0.1:{port}/" + ("" if shards else "?replicaSet=rs0")

    def launch(self, program, port, *options):
        log = self.directory / f"mongo-{port}.log"
        command = [self.programs / program, "--port", str(port), "--nounixsocket", "--logpath", log]
        self.processes.append(subprocess.Popen([*command, *options]))
        client = MongoClient("127.0.0.1", port, directConnection=True, serverSelectionTimeoutMS=500)
        until(lambda: answers(client), f"{program} does not start")
        return client

    def replica_set(self, name, port, *options):
        (data := self.directory / f"mongo-{port}").mkdir()
        options += ("--replSet", name, "--dbpath", data, "--wiredTigerCacheSizeGB", "0.25")
        with self.launch("mongod", port, *options) as client:
            members = [{"_id": 0, "host": f"127.0.0.1:{port}"}]
            client.admin.command("replSetInitiate", {"_id": name, "members": members})
            until(lambda: client.admin.command("hello")["isWritablePrimary"])
        return f"{name}/127.0.0.1:{port}"

    def __enter__(self):
        try:
            if not self.shards:
                self.replica_set("rs0", self.port)
                return self
            config = self.replica_set("config", self.port + 1, "--configsvr")
            with self.launch("mongos", self.port, "--configdb", config) as router:
                for n in range(self.shards):
                    router.admin.command("addShard", self.replica_set(f"s{n}", self.port + 2 + n, "--shardsvr"))
            return self
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        for process in self.processes:
            process.send_signal(signal.SIGKILL)
            process.wait()
