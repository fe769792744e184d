"""The scenarios of the operator on a real Kubernetes. `run` starts this with the names to select.

Helm installs the operator as a pod with its own service account. It exits after each action. Most
scenarios share one cluster with TLS and passwords, to which clients of both protocols write all the
time. After each scenario, every acknowledged write must be stored exactly once.
"""

import contextlib
import json
import os
import re
import secrets
import shutil
import ssl
import sys
import time
import urllib.error
import urllib.request

import pymongo

import api
import clients
from cluster import (
    CHART,
    ROOT,
    SMALL,
    Cluster,
    condition,
    is_ready,
    pod_observers,
    pods,
    run,
    until,
)

SCENARIOS = {}
db = Cluster("test", "db")
writers = []


def scenario(function):
    SCENARIOS[function.__name__] = function


def install():
    """Installs the chart, and starts the writers."""
    values = {
        "image": "millpond:new",
        "operator": {"env": {"MILLPOND_OPERATOR_EXIT_AFTER_ACTION": "1"}},
        "cluster": {"image": "millpond:old"} | SMALL,
        "seccomp": {"profile": json.dumps({"defaultAction": "SCMP_ACT_ALLOW"})},
    }
    db.helm("install", "db", CHART, "--create-namespace", "-f-", input=json.dumps(values))
    db.reach("Ready")
    writers.extend([clients.kafka_writer(db), clients.mongo_writer(db)])


def members(count):
    """Checks that the cluster has `count` healthy nodes, pods and claims. Returns the nodes."""
    db.millpond("cluster", "health", "--nodes", count, "--wait", "2m")
    nodes = db.status()["nodes"]
    by_ordinal = {int(re.match(r"db-(\d+)\.", it["address"])[1]): it for it in nodes}
    assert len(nodes) == count and all(it["state"] == "in" for it in nodes), nodes
    assert sorted(by_ordinal) == sorted(db.pods()) == sorted(db.claims()) == list(range(count))
    return by_ordinal


def resize(count):
    db.kubectl("scale", "mpc/db", "--replicas", count)
    db.reach("Ready")
    if count > 3:
        db.millpond("cluster", "rebalance")
    nodes = members(count)
    assert all(it["replicas"] > 0 for it in nodes.values()), nodes
    return nodes


def finalize():
    """For scenarios that need the features of this release, also if they run alone."""
    db.change(image="millpond:new", upgrade={"finalize": "millpond:new"})


def uids(cluster=db):
    return {ordinal: pod["metadata"]["uid"] for ordinal, pod in cluster.pods().items()}


@contextlib.contextmanager
def one_pod_down_at_a_time():
    count, ready = len(db.pods()), []
    pod_observers.append(lambda: ready.append(sum(map(is_ready, db.pods().values()))))
    yield
    pod_observers.pop()
    assert min(ready) == count - 1, f"only {min(ready)} of {count} pods were ready"


def operators():
    """Returns the pods of the operator by name."""
    return {
        name: pod
        for (space, name), pod in pods.copy().items()
        if space == "test" and "-operator-" in name
    }


def lease():
    return db.get("leases/millpond-operator", "apis/coordination.k8s.io/v1")["spec"]


def let_the_operator_run(rounds=4):
    """Waits for rounds of the operator, before a check that it has done nothing."""
    renewals = set()
    until("the operator runs", lambda: renewals.add(lease()["renewTime"]) or len(renewals) > rounds)


@scenario
def create():
    assert {it["rack"] for it in members(3).values()} == {"zone-a"}
    assert db.resource()["status"]["clusterId"] == db.status()["cluster_id"]
    db.helm("test", "db")
    assert not may_log_in("wrong")
    assert db.kubectl("logs", "deployment/db-operator").count("has exited after an action") >= 10
    budget = db.get("poddisruptionbudgets/db", "apis/policy/v1")["status"]
    assert (budget["expectedPods"], budget["desiredHealthy"]) == (3, 2), budget


def may_log_in(password):
    with clients.mongo(db, password) as client:
        try:
            return client.admin.command("ping")
        except pymongo.errors.OperationFailure:
            return False


@scenario
def invalid_resources():
    for case in json.loads((ROOT / "operator/tests/invalid.json").read_text()):
        manifest = Cluster("test", case.get("name", "a")).manifest({"image": "a"} | case["spec"])
        response = db.kubectl("create", "-f-", input=manifest, check=False)
        assert case["reason"] in response, (case, response)
    assert "none may fail" in db.kubectl("scale", "mpc/db", "--replicas", 2, check=False)
    assert "tls cannot be changed" in db.patch(tls={"enabled": False}, check=False)
    assert "storage cannot be changed" in db.patch(storage={"size": "1Ti"}, check=False)

    # Only the operator can know that the name is in use.
    labels = {"app": "other"}
    template = {
        "metadata": {"labels": labels},
        "spec": {"containers": [{"name": "a", "image": "a"}]},
    }
    spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
    api.send(
        "/apis/apps/v1/namespaces/test/statefulsets", {"metadata": {"name": "used"}, "spec": spec}
    )
    used = Cluster("test", "used")
    used.create()
    used.reach("Invalid", "is not the operator's")
    assert condition(used.resource(), "Valid")["status"] == "False" and not used.get(
        "services/used"
    )
    used.kubectl("delete", "mpc/used", "statefulset/used")


@scenario
def foreign_objects():
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    manifest = {"metadata": {"name": "data-db-7"}, "spec": claim}
    api.send("/api/v1/namespaces/test/persistentvolumeclaims", manifest)
    db.kubectl("create", "secret", "generic", "taken-tls", "--from-literal=ca.crt=mine")
    db.kubectl("create", "service", "clusterip", "taken", "--tcp", "5432")
    taken = Cluster("test", "taken")
    taken.create()
    taken.reach("RequestFailed", "the Service taken exists")
    db.kubectl("delete", "service/taken")
    taken.reach("RequestFailed", "the Secret taken-tls exists")
    assert taken.secret("tls", "ca.crt") == "mine"
    members(3)
    db.kubectl("delete", "mpc/taken", "secret/taken-tls", "pvc/data-db-7")


@scenario
def grow_and_shrink():
    first = resize(5)
    resize(3)
    second = resize(5)
    assert [first[at]["node"] == second[at]["node"] for at in range(5)] == [True] * 3 + [False] * 2


@scenario
def reversed_shrink():
    """Pod 4 is past the point of no return, and pod 3 is not."""
    before, claims = resize(5), db.claims()
    # The finalizer holds the shrink at the deletion of the first claim.
    hold = lambda change: db.kubectl(
        "patch", "pvc/data-db-4", "--type=json", "-p", json.dumps([change])
    )
    hold({"op": "add", "path": "/metadata/finalizers/0", "value": "test/hold"})
    db.patch(nodes=3)
    until(
        "claim 4 is deleted",
        lambda: "deletionTimestamp" in db.get("persistentvolumeclaims/data-db-4")["metadata"],
    )
    assert [it["state"] for it in db.status()["nodes"] if it["node"] == before[3]["node"]] == [
        "leaving"
    ]
    db.patch(nodes=5)
    db.reach("Shrinking", "pod 4 and its claim")
    hold({"op": "remove", "path": "/metadata/finalizers/0"})
    db.reach("Ready")
    after = members(5)
    assert after[3]["node"] == before[3]["node"] and db.claims()[3] == claims[3]
    assert after[4]["node"] != before[4]["node"] and db.claims()[4] != claims[4]


@scenario
def replication_factor():
    resize(5)
    db.millpond("topic", "create", "wide", "--replication", 4)
    db.patch(nodes=1)
    db.reach("BelowReplicationFactor", "data has 4 replicas")
    members(4)
    db.millpond("topic", "delete", "wide", "--yes")
    db.reach("BelowReplicationFactor", "data has 3 replicas")
    members(3)
    db.change(nodes=3)


@scenario
def bad_image():
    image, before = db.resource()["spec"]["image"], uids()
    last = max(before)

    def crashes():
        status = db.pods().get(last, {}).get("status", {}).get("containerStatuses", [{}])[0]
        return (
            "bad" in db.pods()[last]["spec"]["containers"][0]["image"]
            and status.get("restartCount", 0) >= 2
        )

    def waits_for_the_image():
        return "millpond:missing" in json.dumps(db.pods().get(last, {}).get("status"))

    with one_pod_down_at_a_time():
        for bad, fails in [("millpond:bad", crashes), ("millpond:missing", waits_for_the_image)]:
            db.patch(image=bad)
            until(f"{bad} fails", lambda: last in db.pods() and fails())
            db.reach("UpgradeWaiting", f"pod {last} is not")
            let_the_operator_run()
            budget = db.get("poddisruptionbudgets/db", "apis/policy/v1")
            assert budget["spec"]["maxUnavailable"] == 0
            check_writes()
        db.change(image=image)
    assert [at for at in before if uids()[at] != before[at]] == [last]
    members(len(before))


@scenario
def upgrade():
    """A topic with two replicas holds the upgrade up until it has three."""
    version = lambda: json.loads(db.millpond("cluster", "upgrade", "status", "--json"))[
        "cluster_version"
    ]
    before, old_version = uids(), version()
    db.millpond("topic", "create", "narrow", "--partitions", len(before), "--replication", 2)
    with one_pod_down_at_a_time():
        db.patch(image="millpond:new", upgrade={"finalize": "millpond:old"})
        db.reach("CannotStop", "fewer than three replicas")
        assert uids() == before
        db.millpond("topic", "alter", "narrow", "--replication", 3)
        db.reach("Ready")
    assert {pod["spec"]["containers"][0]["image"] for pod in db.pods().values()} == {"millpond:new"}
    assert version() == old_version
    db.change(upgrade={"finalize": "millpond:new"})
    assert version() > old_version
    members(len(before))


def wipe(cluster, ordinal):
    """Kills a node and empties its volume. The pod and the claim stay."""
    pod = cluster.pods()[ordinal]
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    task = lambda signal: run("ctr", "-n", "k8s.io", "task", "kill", "-s", signal, container)
    task("SIGSTOP")
    volume = cluster.claims()[ordinal]
    shutil.rmtree(volume / "millpond")
    (volume / "zone").unlink()
    task("SIGKILL")


@scenario
def lost_volume():
    def replaces(ordinal, lose):
        before = members(len(db.pods()))
        lose()
        old = before[ordinal]["node"]
        instruction = lambda: (
            db.pods()
            .get(ordinal, {})
            .get("metadata", {})
            .get("annotations", {})
            .get("millpond.io/instruction")
        )
        until("a new node has joined", lambda: instruction() not in (None, f"replace {old}"))
        db.reach("Ready")
        after = members(len(before))
        assert [at for at in after if after[at]["node"] != before[at]["node"]] == [ordinal]
        assert after[ordinal]["replicas"] >= before[ordinal]["replicas"] > 0
        check_writes()

    decommissions = len(db.events("Decommission"))
    replaces(1, lambda: db.kubectl("delete", "--wait=false", "pvc/data-db-1", "pod/db-1"))
    # The founder's pod has once had the instruction to found a cluster.
    replaces(0, lambda: wipe(db, 0))
    assert len(db.events("Decommission")) == decommissions, "a node has joined without --replace"


@scenario
def backup():
    finalize()
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    api.send(
        "/api/v1/namespaces/test/persistentvolumeclaims",
        {"metadata": {"name": "backups"}, "spec": claim},
    )
    # The scheduler can miss a later binding, and then retries only after five minutes.
    db.kubectl("wait", "--for", "jsonpath={.status.phase}=Bound", "pvc/backups")
    db.patch(backup={"url": "/backup/db", "secretName": "key", "claimName": "backups"})
    db.reach("RequestFailed", "the Secret key does not exist")
    key = secrets.token_hex(32)
    db.kubectl("create", "secret", "generic", "key", f"--from-literal=key={key}\n")
    db.reach("Ready")
    written = set(writers[0].acknowledged)
    with clients.mongo(db) as client:
        now = client.admin.command("backupStatus")["nowMs"]
        last = lambda: client.admin.command("backupStatus")["backup"].get("lastMs") or 0
        until("the present is restorable", lambda: last() >= now)
    db.millpond("backup", "verify", "/backup/db", "--key-file", "/dev/stdin", input=key)
    db.millpond("restore", clients.TOPIC, "--as", "restored")
    db.millpond("restore", "finish")
    assert written <= set(clients.consume(db, "restored", clients.PARTITIONS))
    db.change(backup=None)
    with clients.mongo(db) as client:
        assert not client.admin.command("backupStatus").get("backup")


@scenario
def credentials():
    before, old_password = uids(), db.secret("superuser", "password")
    set_password = lambda it: db.kubectl(
        "patch", "secret/db-superuser", "-p", json.dumps({"stringData": {"password": it}})
    )
    set_password("changed")
    until("the new password works", lambda: may_log_in("changed"))
    assert not may_log_in(old_password)
    set_password(old_password)
    until("the old password works", lambda: may_log_in(old_password))

    old_authority, old_certificate = db.authority(), db.secret("tls", "tls.crt")
    trusting = ssl.create_default_context(cafile=old_authority)
    past = "millpond.io/renew-after=2000-01-01T00:00:00Z"
    db.kubectl("annotate", "--overwrite", "secret/db-authority", past)
    until("the certificate is renewed", lambda: db.secret("tls", "tls.crt") != old_certificate)
    for ordinal in before:
        served = lambda: ssl.get_server_certificate((f"db-{ordinal}.db-nodes.test.svc", 7400))
        until(
            "the node has loaded it",
            lambda: served().split() == db.secret("tls", "tls.crt").split(),
        )
    assert uids() == before

    # A client that has only the old authority reads the metrics as the PodMonitor does.
    metrics = lambda: urllib.request.urlopen("https://db.test.svc:7480/metrics", context=trusting)
    with contextlib.suppress(urllib.error.HTTPError):
        metrics()
        raise AssertionError("the metrics need no certificate")
    files = [db.file(name, db.secret("metrics", name)) for name in ("tls.crt", "tls.key")]
    trusting.load_cert_chain(*files)
    assert b"millpond_catalog_partitions" in metrics().read()
    monitoring = "image=a,monitoring.podMonitor=true,monitoring.alerts=true"
    rendered = db.helm(
        "template", "db", CHART, "--set", monitoring, "-s", "templates/monitoring.yaml"
    )
    alerts = (ROOT / "docs/operations/alerts.yml").read_text()
    assert rendered.count("- alert:") == alerts.count("- alert:") and "db-metrics" in rendered


@scenario
def autoscale():
    finalize()
    resize(3)
    wanted = lambda: db.resource()["status"].get("nodesWanted")
    db.change(autoscale={"mode": "advise", "min": 4, "max": 5})
    assert condition(db.resource(), "Autoscaling")["status"] == "True", db.resource()["status"]
    until("the server wants four nodes", lambda: wanted() == 4)
    let_the_operator_run(2)
    members(3)
    db.patch(autoscale={"mode": "on"})
    until("the cluster has grown", lambda: len(db.pods()) == 4)
    db.reach("Ready")
    members(4)
    db.change(autoscale=None)
    members(3)


@scenario
def two_operators():
    """The operator is restarted with two replicas in the middle of a change."""
    count, holder = len(db.pods()), lease()["holderIdentity"]
    db.kubectl("scale", "deployment/db-operator", "--replicas", 2)
    until("two operators run", lambda: sum(map(is_ready, operators().values())) == 2)
    drains = len(db.events("Drain"))
    with one_pod_down_at_a_time():
        db.patch(pod={"env": {"MILLPOND_NUM_PARTITIONS": "2"}})
        until("a node is drained", lambda: len(db.events("Drain")) > drains)
        [standby] = set(operators()) - {holder}
        assert db.kubectl("logs", standby) == "" and lease()["holderIdentity"] == holder
        db.kubectl("rollout", "restart", "deployment/db-operator")
        db.kubectl("rollout", "status", "deployment/db-operator")
        until("another operator acts", lambda: lease().get("holderIdentity") not in (None, holder))
        db.reach("Ready")
    db.kubectl("scale", "deployment/db-operator", "--replicas", 1)
    members(count)


@scenario
def single_node_without_tls():
    one = Cluster("test", "one")
    one.create(nodes=1, tls={"enabled": False})
    one.reach("Ready")
    one.millpond("topic", "create", "t")
    one.millpond("produce", "t", input="kept\n")
    before = uids(one)
    one.patch(pod={"env": {"MILLPOND_LOG": "warn"}})
    one.reach("CannotStop", "acceptDowntime")
    assert uids(one) == before
    one.change(upgrade={"acceptDowntime": True})
    assert uids(one) != before and one.millpond("replay", "t") == "kept\n"
    one.kubectl("delete", "mpc/one")


@scenario
def own_certificate_and_external_clients():
    own, directory = Cluster("test", "own"), api.DIR / "certificates"
    hosts = ["own", "*.own-nodes.test.svc", "*.test.external.test"]
    script = 'cd /data; millpond certificate authority; millpond certificate node "$@"'
    db.kubectl("exec", "db-0", "--", "sh", "-ec", script, "sh", *hosts)
    shutil.move(db.claims()[0] / "certificates", directory)
    own.create(nodes=1, tls={"secretName": "mine"}, external={"domain": "test.external.test"})
    own.reach("RequestFailed", "the Secret mine does not exist")
    files = {"ca.crt": "ca.pem", "tls.crt": "own.pem", "tls.key": "own.key.pem"}
    own.kubectl(
        "create",
        "secret",
        "generic",
        "mine",
        *(f"--from-file={key}={directory / file}" for key, file in files.items()),
    )
    own.reach("Ready")
    assert not own.get("secrets/own-authority")
    assert [it["port"] for it in own.get("services/own-0")["spec"]["ports"]] == [7400, 7401]
    assert own.status()["nodes"][0]["address"] == "own-0.test.external.test:7400"
    own.address = "own-0.test.external.test:7400"
    own.millpond("topic", "create", "t")
    own.millpond("produce", "t", input="7\n")
    assert clients.consume(own, "t", 1) == [7]
    own.kubectl("delete", "mpc/own")


@scenario
def all_volumes_lost():
    """Ends the shared cluster."""
    while writers:
        writers.pop().stop()
    cluster_id = db.resource()["status"]["clusterId"]

    def founds_nothing():
        db.reach("VolumesLost")
        let_the_operator_run()
        assert db.state()["reason"] == "VolumesLost"
        assert db.claims() and not any(
            (it / "millpond/node").exists() for it in db.claims().values()
        )

    def lose(*more):
        before = set(uids().values())
        db.kubectl("delete", "--wait=false", "pvc", "-l", "millpond.io/cluster=db")
        db.kubectl("delete", *more)
        until("the pods are new", lambda: uids() and not before & set(uids().values()))

    lose("pod", "-l", "millpond.io/cluster=db")
    founds_nothing()
    db.kubectl("patch", "mpc/db", "--subresource=status", "--type=merge", "-p", '{"status": null}')
    founds_nothing()
    db.patch(paused=True)
    db.reach("Paused")
    db.kubectl("delete", "statefulset/db", "--cascade=foreground")
    db.kubectl("delete", "pvc", "-l", "millpond.io/cluster=db")
    db.patch(paused=False)
    founds_nothing()
    db.kubectl("delete", "mpc/db", "--cascade=foreground")
    db.create()
    founds_nothing()

    # The user can start anew, as the condition describes.
    db.kubectl("delete", "mpc/db", "--cascade=foreground")
    db.kubectl("delete", "pvc", "-l", "millpond.io/cluster=db")
    db.create(nodes=1)
    db.reach("Ready")
    assert db.resource()["status"]["clusterId"] != cluster_id
    db.helm("uninstall", "db")


@scenario
def guide():
    """Runs the commands of docs/kubernetes.md, and reads their data with the settings it names."""
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.DOTALL)
    directory = api.DIR / "guide"
    directory.mkdir()
    (directory / "operator").symlink_to(ROOT / "operator")
    config = shutil.copy(os.environ["KUBECONFIG"], directory)
    env = os.environ | {"IMAGE": "millpond:old", "NEW_IMAGE": "millpond:new", "KUBECONFIG": config}
    script = "exec > output.log 2>&1\n" + "".join(blocks) + 'printf %s "$PASSWORD" > password'
    run("bash", "-euxo", "pipefail", "-c", script, cwd=directory, env=env, timeout=1200)
    assert "no upgrade is under way" in (directory / "output.log").read_text()
    shop = Cluster("shop", "db")
    assert (directory / "ca.pem").read_text() == open(shop.authority()).read()
    assert sorted(clients.consume(shop, "orders", 3)) == list(range(1, 1001))
    with clients.mongo(shop, (directory / "password").read_text()) as client:
        assert list(client.shop.customers.find()) == [{"_id": 1, "name": "Ann"}]


def check_writes():
    for writer in writers:
        print(f"    {writer.check()}")


def main(names):
    assert set(names) <= set(SCENARIOS), f"the scenarios are: {' '.join(SCENARIOS)}"
    began = time.monotonic()
    for name in names or SCENARIOS:
        print(f"{time.monotonic() - began:5.0f} s  {name}")
        if name != "guide" and not writers:
            install()
        SCENARIOS[name]()
        check_writes()
    print(f"{time.monotonic() - began:5.0f} s  all scenarios have passed")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except BaseException:
        print(run("kubectl", "get", "mpc,pods,pvc", "--all-namespaces", "-o", "wide", check=False))
        raise
    finally:
        (api.DIR / "events.log").write_text(
            run("kubectl", "events", "--all-namespaces", check=False)
        )
