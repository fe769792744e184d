"""Each page with 5,000 topics, 10,000 partitions, the largest document, and hostile contents."""

import json
import os
from urllib.parse import quote

from browser import HEALTHY, chromium, console, expect
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import NODES, TEST, cli, largest_document
from waiting import until

KAFKA = {"bootstrap.servers": NODES[0].address}
CLIENT = NODES[0].client
TOPICS = 5000 if len(NODES) == 1 or os.environ.get("CONSOLE_SCALE") == "full" else 250
# The page would open an alert or request another host if it took this for HTML.
HTML = '"><img src=//evil.test/x onerror=alert(1)><script>alert(2)</script>'
RECORDS = [HTML.encode(), json.dumps({HTML: HTML}).encode(), b"caf\xe9", os.urandom(900_000), None]


def populate():
    admin = AdminClient(KAFKA)
    for first in range(0, TOPICS, 250):
        topics = [NewTopic(f"topic-{n:04}", 2) for n in range(first, first + 250)]
        [done.result() for done in admin.create_topics(topics, request_timeout=120).values()]
    producer = Producer(KAFKA)
    for value in RECORDS:
        producer.produce("topic-0000", value, value and value[:80], 0, headers={HTML: b"\xff\0"})
    assert producer.flush(60) == 0
    consumer = Consumer(KAFKA | {"group.id": HTML})
    consumer.commit(offsets=[TopicPartition("topic-0000", 0, 1)], asynchronous=False)
    consumer.close()
    CLIENT.shop.large.insert_many([largest_document(1), {"_id": HTML, HTML: HTML}])
    CLIENT.shop.large.create_index("n", name=HTML)
    CLIENT.shop.command("createProjection", "copy", source={"topic": "topic-0000"})
    # Its quarantine is the last of the topics.
    CLIENT.shop.command("alterProjection", "copy", action="wait")
    CLIENT.admin.command("createUser", "<b>ann", pwd="x", roles=[{"role": "read", "db": "shop"}])


def check_topics(ui, inspect):
    inspect("topics", "topics", f"1–25 of {TOPICS + 1:,}")
    ui.click("Next")
    ui.sees(f"26–50 of {TOPICS + 1:,}")
    ui.page.get_by_label("Filter topics").fill("C-024")
    expect(ui.rows("Topics")).to_have_count(10)
    inspect("partitions", "topics/topic-0000/partitions", "End offset")
    inspect("settings", "topics/topic-0000/settings", "retention.ms")
    ui.open("topics/topic-0000")
    for offset, text in enumerate(
        [HTML, "<script>alert(2)", "63 61 66 e9", "only the start", "null"]
    ):
        ui.page.get_by_role("button", name=f"Record {offset} of").click()
        expect(ui.page.locator(".detail")).to_contain_text(text)
        if offset == 3:
            assert ui.download("Download the value") == RECORDS[3]
            ui.inspect(f"{TEST}-records")
    ui.open("topics/shop.large")
    ui.sees("evil.test")


def check_documents(ui, inspect):
    inspect("collections", "collections", "shop.large")
    inspect("indexes", "collections/shop.large/indexes", HTML)
    inspect("documents", "collections/shop.large", "Omitted(")
    before = CLIENT.shop.large.find_one(1)
    ui.click("Edit document 1")
    editor = ui.page.get_by_role("textbox", name="Document")
    editor.fill(editor.input_value().replace("n: 0", "n: 1"))
    ui.submit("Save")
    assert CLIENT.shop.large.find_one(1) == before | {"n": 1}


def check_activity(inspect):
    producer = Producer(KAFKA | {"transactional.id": HTML})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("topic-0001", "open")
    producer.flush()
    with CLIENT.start_session() as session, session.start_transaction():
        CLIENT.shop.pending.insert_one({}, session=session)
        inspect("transactions", "transactions", HTML, "topic-0001", "shop.pending")
    CLIENT.shop.command("profile", 0, slowms=0)
    CLIENT.shop.large.find_one({"text": HTML})
    CLIENT.shop.command("profile", 0, slowms=100)
    inspect("slow", "slow", "evil.test", "?string", "COLLSCAN")


def check_pages(ui, health):
    def inspect(name, path, *texts):
        ui.open(path)
        [ui.sees(text) for text in texts]
        ui.inspect(f"{TEST}-{name}", checks_access=TEST == "alone" or name == "cluster")

    check_topics(ui, inspect)
    check_documents(ui, inspect)
    check_activity(inspect)
    inspect("groups", "groups", HTML)
    inspect("group", f"groups/{quote(HTML, safe='')}", "4 records behind")
    inspect("projections", "projections", "shop.copy")
    inspect("users", "users", "<b>ann", "read@shop")
    inspect("cluster", "cluster", "Under-replicated")
    inspect("overview", "", health, HTML, "Latency")


def alone():
    populate()
    with chromium() as browser, console(browser) as ui:
        check_pages(ui, HEALTHY)


def cluster():
    cli("cluster", "health", "--nodes", "3", "--wait", "60s")
    with chromium() as browser, console(browser) as ui:
        ui.open("cluster")
        ui.act("Drain node 2", {}, "Drain")
        ui.click("Return node 2 to service")
        ui.sees("No replica is being moved")
        ui.click("Rebalance")
        ui.sees("Preferred leaders")
        ui.submit("Rebalance")
        ui.page.goto("about:blank")
        populate()
        cli("cluster", "health", "--nodes", "3", "--wait", "120s")
        NODES[2].request("kill")
        status = lambda: json.loads(cli("cluster", "status", "--json"))
        until(lambda: not (it := status())["leaderless"] and not it["nodes"][2]["up"])
        check_pages(ui, "node 3 is down, but all partitions are available")


globals()[TEST]()
