"""A `MillpondCluster` of the test, as kubectl and the API server show it."""

import base64
import json
import pathlib
import subprocess
import time

import api

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "operator/chart"
TIMEOUT_SECS = 420
# Nodes that fit on a small machine. The server gets a quarter of the memory.
SMALL = {"cores": 1, "memory": "2Gi", "pod": {"shareMachines": True, "cpuRequest": "10m"}}

pods = api.watch("/api/v1/pods", lambda pod: [observer() for observer in list(pod_observers)])
pod_observers = []


def run(*command, input=None, check=True, **options):
    """Returns the output of a command. Without `check`, that includes its errors."""
    done = subprocess.run(
        [str(word) for word in command],
        input=input,
        capture_output=True,
        text=True,
        timeout=options.pop("timeout", TIMEOUT_SECS),
        **options,
    )
    assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout if check else done.stdout + done.stderr


def until(what, condition):
    """Waits until a condition returns something true, and returns that."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)
    return result


def condition(resource, kind):
    found = [it for it in resource.get("status", {}).get("conditions", []) if it["type"] == kind]
    return found[0] if found else {}


def is_ready(pod):
    is_deleted = "deletionTimestamp" in pod["metadata"]
    return not is_deleted and condition(pod, "Ready").get("status") == "True"


class Cluster:
    def __init__(self, namespace, name):
        self.namespace, self.name = namespace, name
        self.address = f"{name}.{namespace}.svc:7400"

    def kubectl(self, *words, **options):
        return run("kubectl", "--namespace", self.namespace, *words, **options)

    def helm(self, *words, **options):
        return run("helm", "--namespace", self.namespace, *words, **options)

    def millpond(self, *words, pod=0, **options):
        """Runs the command `millpond` in a pod."""
        pod = f"{self.name}-{pod}"
        return self.kubectl(
            "exec", "-i", pod, "--", "millpond", *words, input=options.pop("input", ""), **options
        )

    def get(self, path, group="api/v1"):
        return api.get(f"/{group}/namespaces/{self.namespace}/{path}")

    def resource(self):
        return self.get(f"millpondclusters/{self.name}", "apis/millpond.io/v1alpha1")

    def manifest(self, spec):
        metadata = {"name": self.name}
        head = {"apiVersion": "millpond.io/v1alpha1", "kind": "MillpondCluster"}
        return json.dumps(head | {"metadata": metadata, "spec": spec})

    def create(self, **spec):
        self.kubectl("create", "-f-", input=self.manifest({"image": "millpond:new"} | SMALL | spec))

    def patch(self, check=True, **spec):
        change = json.dumps({"spec": spec})
        return self.kubectl("patch", "mpc", self.name, "--type=merge", "-p", change, check=check)

    def state(self):
        """Returns the condition `Ready`, if the operator has seen the latest spec."""
        resource = self.resource()
        ready = condition(resource, "Ready")
        return (
            ready if ready.get("observedGeneration") == resource["metadata"]["generation"] else {}
        )

    def reach(self, reason, message=""):
        def is_reached():
            state = self.state()
            return state.get("reason") == reason and message in state["message"]

        until(f"{self.name} reports {reason} {message}", is_reached)

    def change(self, **spec):
        self.patch(**spec)
        self.reach("Ready")

    def pods(self):
        """Returns the pods of the nodes by ordinal."""
        return {
            int(name.rpartition("-")[2]): pod
            for (namespace, name), pod in pods.copy().items()
            if namespace == self.namespace
            and pod["metadata"].get("labels", {}).get("millpond.io/cluster") == self.name
        }

    def claims(self):
        """Returns the directories of the volumes by ordinal."""
        claims = self.get(f"persistentvolumeclaims?labelSelector=millpond.io/cluster={self.name}")
        return {
            int(it["metadata"]["name"].rpartition("-")[2]): api.DIR
            / "volumes"
            / it["metadata"]["uid"]
            for it in claims["items"]
        }

    def status(self):
        return json.loads(self.millpond("cluster", "status", "--json"))

    def events(self, reason):
        selector = f"involvedObject.name={self.name},involvedObject.kind=MillpondCluster"
        return self.get(f"events?fieldSelector={selector},reason={reason}")["items"]

    def secret(self, suffix, key):
        return base64.b64decode(self.get(f"secrets/{self.name}-{suffix}")["data"][key]).decode()

    def file(self, name, content):
        path = api.DIR / f"{self.namespace}-{self.name}-{name}"
        path.write_text(content)
        return str(path)

    def authority(self):
        """Returns a file with the authority for clients."""
        return self.file("ca.pem", self.get(f"configmaps/{self.name}-ca")["data"]["ca.crt"])
