"""Requests to the API server of the test. They cost far less CPU time than kubectl."""

import json
import os
import pathlib
import ssl
import threading
import urllib.error
import urllib.request

DIR = pathlib.Path(os.environ["KUBE_TEST_DIR"])
CONTEXT = ssl._create_unverified_context()


def send(path, body=None):
    data = body and json.dumps(body).encode()
    headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}
    request = urllib.request.Request(f"https://10.96.0.1{path}", data, headers)
    return urllib.request.urlopen(request, context=CONTEXT)


def get(path):
    """Returns an object, or None if it does not exist."""
    try:
        with send(path) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return None


def watch(path, on_change=lambda changed: None):
    """Returns the objects of a collection by namespace and name. A thread keeps them current, and
    calls `on_change` with each one that has changed."""
    objects = {}

    def follow():
        while True:
            for line in send(f"{path}?watch=true&timeoutSeconds=86400"):
                event = json.loads(line)
                if event["type"] == "ERROR":  # The cache of a new API server is not filled yet.
                    break
                metadata = event["object"]["metadata"]
                key = metadata.get("namespace"), metadata.get("name")
                objects[key] = event["object"]
                if event["type"] == "DELETED":
                    del objects[key]
                on_change(event["object"])

    threading.Thread(target=follow, daemon=True).start()
    return objects
