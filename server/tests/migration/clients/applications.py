"""Moves Parse Server and Payload from a real MongoDB while they are in use. Only the host changes.

    applications.py PROGRAM PORT MONGOD DIRECTORY_WITH_THE_APPLICATIONS
"""

import json
import subprocess
import sys
import tempfile
import threading
import urllib.parse
import urllib.request
from contextlib import contextmanager

from common import MongoDb, Runner, shell
from launcher import Server
from waiting import until

PROGRAM, PORT, MONGOD, APPLICATIONS = sys.argv[1], int(sys.argv[2]), *sys.argv[3:]


class Application:
    headers = {}

    def __init__(self, port):
        self.port, self.titles, self.attempts = port, [], 0

    def call(self, path, body=None, **query):
        """Returns the reply, or None if the request has failed."""
        url = f"http://127.0.0.1:{self.port}{path}?{urllib.parse.urlencode(query)}".rstrip("?")
        headers = {"Content-Type": "application/json"} | self.headers
        try:
            request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
            with urllib.request.urlopen(request) as response:
                return json.load(response)
        except OSError:
            return None

    @contextmanager
    def running(self, host):
        uri = f"mongodb://{host}/{self.name}?replicaSet=rs0"
        process = subprocess.Popen(["node", f"{self.name}.js", uri, str(self.port)], cwd=APPLICATIONS, stdout=subprocess.DEVNULL)
        try:
            until(lambda: self.stored() is not None or process.poll() is not None, f"{self.name} does not start")
            yield
        finally:
            process.kill()
            process.wait()

    def use(self):
        self.attempts += 1
        title = f"post {self.attempts}"
        if is_stored := self.post(title, self.attempts / 100):
            self.titles.append(title)
        return is_stored

    def check(self):
        assert self.log_in(), f"the user of {self.name} cannot log in"
        self.fail_in_a_transaction()
        assert sorted(self.stored()) == sorted(self.titles)
        assert self.nearest() == self.titles[:3]


class Parse(Application):
    name, user = "parse", {"username": "ann", "password": "secret"}
    headers = {"X-Parse-Application-Id": "app", "X-Parse-Master-Key": "master"}
    origin = {"__type": "GeoPoint", "latitude": 0, "longitude": 0}

    def sign_up(self):
        return self.call("/parse/users", self.user)

    def log_in(self):
        return self.call("/parse/login", self.user) and not self.call("/parse/users", self.user)

    def post(self, title, longitude):
        return self.call("/parse/classes/Post", {"title": title, "place": self.origin | {"longitude": longitude}})

    def stored(self, **query):
        found = self.call("/parse/classes/Post", **{"limit": 10_000} | query)
        return found and [it["title"] for it in found["results"]]

    def nearest(self):
        return self.stored(limit=3, where=json.dumps({"place": {"$nearSphere": self.origin}}))

    def fail_in_a_transaction(self):
        create = lambda name: {"method": "POST", "path": "/parse/roles", "body": {"name": name, "ACL": {}}}
        batch = lambda *names: self.call("/parse/batch", {"transaction": True, "requests": [*map(create, names)]})
        assert self.call("/parse/roles", create(f"plain {self.attempts}")["body"])
        assert batch(f"kept {self.attempts}") and not batch("fails", 5)
        names = [it["name"] for it in self.call("/parse/roles")["results"]]
        assert f"kept {self.attempts}" in names and "fails" not in names


class Payload(Application):
    name, user = "payload", {"email": "ann@example.org", "password": "secret"}

    def sign_up(self):
        return self.call("/api/users", self.user)

    def log_in(self):
        return self.call("/api/users/login", self.user) and not self.call("/api/users", self.user)

    def post(self, title, longitude):
        return self.call("/api/posts", {"title": title, "place": [longitude, 0]})

    def stored(self, collection="posts", **query):
        found = self.call(f"/api/{collection}", **{"limit": 10_000} | query)
        return found and [it["title"] for it in found["docs"]]

    def nearest(self):
        return sorted(self.stored(**{"where[place][near]": "0,0,3900"}))

    def fail_in_a_transaction(self):
        assert not self.post("fails", 0)
        assert sorted(self.stored("audits")) == sorted(self.titles)


def keep_using(application, stop):
    while not stop.wait(0.2):
        application.use()


with tempfile.TemporaryDirectory() as directory, MongoDb(MONGOD, directory, PORT + 4) as mongodb:
    with Server(PROGRAM, directory, PORT, "--replica-set", "rs0") as server:
        parse, payload, stop = Parse(PORT + 2), Payload(PORT + 3), threading.Event()
        with parse.running(f"127.0.0.1:{mongodb.port}"), payload.running(f"127.0.0.1:{mongodb.port}"):
            for application in [parse, payload]:
                assert application.sign_up() and all(application.use() for _ in range(5))
                application.check()
            users = [threading.Thread(target=keep_using, args=[it, stop], daemon=True) for it in [parse, payload]]
            for user in users:
                user.start()
            with Runner(server, "mongodb", f"millpond migrate mongodb '{mongodb.uri}'"):
                print(shell(server, "millpond migrate wait; millpond migrate cutover"))
            stop.set()
            for user in users:
                user.join()
        with parse.running(server.address), payload.running(server.address):
            for application in [parse, payload]:
                assert len(application.titles) > 5 and all(application.use() for _ in range(5))
                application.check()
