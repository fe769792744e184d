"""The console's page of regions in Chromium, before and after a failover."""

import os
import sys

import confluent_kafka as kafka

sys.path.append(os.path.join(os.path.dirname(__file__), "../../console/clients"))
from browser import PORTS, chromium, console, expect  # noqa: E402
from regions import REGIONS, join, wait_healthy  # noqa: E402
from waiting import until  # noqa: E402

eu, us, asia = REGIONS


def open_bank():
    join()
    eu.mongo.bank.accounts.insert_many(
        [{"_id": "ann", "balance": 90}, {"_id": "bob", "balance": 0}]
    )
    eu.cli("topic", "create", "bank.ledger", "--partitions", "1")
    eu.cli("produce", "bank.ledger", input="1\n2\n3\n")
    consumer = eu.consumer("audit")
    consumer.commit(offsets=[kafka.TopicPartition("bank.ledger", 0, 0)], asynchronous=False)
    consumer.close()
    eu.cli("region", "replicate", "bank", "--mode", "home")
    wait_healthy()


def transfer(session):
    for account, change in [("ann", -25), ("bob", 25)]:
        update = {"$inc": {"balance": change}}
        eu.mongo.bank.accounts.update_one({"_id": account}, update, session=session)
    eu.mongo["_topics"]["bank.ledger"].insert_one({"value": "ann pays bob"}, session=session)


def lose_a_transfer():
    """The home commits it while its lease lasts. No other region runs, and so none receives it."""
    with eu.mongo.start_session() as session, session.start_transaction():
        transfer(session)
        us.kill()
        asia.kill()
    eu.kill()
    us.start()
    asia.start()
    until(lambda: us.get("/regionz?topic=bank.ledger")[0] == 200, "us takes over")


with chromium() as browser, console(browser, f"http://127.0.0.1:{PORTS[1]}") as ui:
    ui.open("regions")
    ui.sees("This cluster is not a region")
    open_bank()
    ui.open("regions")
    expect(ui.page.get_by_role("img", name="eu: up, us: this region, asia: up")).to_be_visible()
    expect(ui.rows("Homes")).to_contain_text(["bank.accounts, bank.ledger"])
    ui.inspect("regions-healthy")

    lose_a_transfer()
    ui.open("")
    ui.sees("The region eu is lost")
    expect(ui.page.get_by_text("Healthy")).to_have_count(0)
    assert "eu is lost" in us.run("cluster", "health").stderr
    ui.open("regions")
    expect(ui.page.get_by_role("img", name="eu: lost")).to_be_visible()
    ui.inspect("regions-lost")

    # Counts leave out the offsets that the failover has skipped.
    us.cli("produce", "bank.ledger", input="4\n5\n6\n")
    assert us.json("group", "describe", "audit")[0]["positions"][0]["lag"] == 6
    assert us.cli("consume", "bank.ledger", "--from", "-4", "--until-end").split() == list("3456")
    ui.open("topics/bank.ledger")
    ui.sees("6 records in all")
    expect(ui.page.locator(".facts dd").first).to_have_text("6")

    eu.start()
    wait_healthy()
    [conflict] = until(lambda: us.json("region", "conflicts", "list", "bank.ledger"), "a conflict")
    ui.open("regions")
    ui.click(conflict["_id"], role="link")
    expect(ui.page.get_by_label("Before the transaction").first).to_contain_text("90")
    expect(ui.page.get_by_label("After the transaction").first).to_contain_text("65")
    ui.sees("ann pays bob")
    ui.inspect("regions-conflict")

    us.mongo.bank.accounts.update_one({"_id": "bob"}, {"$inc": {"balance": 1}})
    apply = ["region", "conflicts", "apply", conflict["_id"]]
    us.refuses("balance of the document", *apply)
    assert us.mongo.bank.accounts.distinct("balance") == [1, 90]
    ui.act("Dismiss", {}, "Dismiss")
    ui.sees("dismissed")
    us.cli(*apply, "--force", "--counter", "balance")
    assert us.mongo.bank.accounts.distinct("balance") == [26, 65]

    ui.open("regions")
    ui.act("Switch over bank.*", {"New home": "asia"}, "Switch over")
    assert us.homes()["bank.ledger"] == "asia"
