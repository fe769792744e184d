"""Kills the leader of a collection under a load of retryable writes."""

from waiting import Deadline

ROUNDS = 5
PAIRS = 6


class Load:
    """Inserts, and as many increments of one counter. Every write must succeed."""

    def __init__(self, driver, concurrent):
        self.driver, self.concurrent, self.count = driver, concurrent, 0
        driver.call("insertOne", db="load", document={"_id": "counter", "n": 0})

    def round(self):
        ids = range(self.count, self.count + PAIRS)
        inserts = [dict(op="insertOne", db="load", document={"_id": id}) for id in ids]
        bump = dict(op="updateOne", db="load", filter={"_id": "counter"}, update={"$inc": {"n": 1}})
        steps = inserts + [bump] * PAIRS
        groups = [steps] if self.concurrent else [[step] for step in steps]
        results = [result for group in groups for result in self.driver.run(*group)]
        assert results == [{"value": value} for value in [*ids, *[[1, 1, None]] * PAIRS]], results
        self.count += PAIRS

    def verify(self):
        expected = [{"_id": id} for id in range(self.count)] + [{"_id": "counter", "n": self.count}]
        self.driver.check("find", expected, db="load")


def kill_leader(cluster, load, command):
    """Kills the leader after it has executed a `command` and before the driver has the reply.

    Returns the dead node.
    """
    cluster.await_health()
    for _ in range(ROUNDS):
        load.round()
    leader, lost = cluster.leader("load.orders"), []

    def kill(request, reply):
        leader.kill()
        lost.extend([request, reply])

    leader.proxy.intercept[command] = kill
    deadline = Deadline()
    while not lost:
        deadline.check("the driver sends nothing to the leader")
        load.round()
    for _ in range(ROUNDS):
        load.round()
    load.verify()

    request, reply = lost
    assert reply["n"] == 1, reply
    attempts = [sent for sent in cluster.requests
                if all(sent.body.get(field) == request[field] for field in ["lsid", "txnNumber"])]
    assert len(attempts) > 1, "the driver did not retry"
    return leader
