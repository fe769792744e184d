"""What a user does with the console. Each result is checked through another protocol."""

import datetime
import json
import math
import zoneinfo
from tempfile import TemporaryDirectory

from browser import HEALTHY, chromium, console, expect
from bson import Binary, Decimal128, Int64, ObjectId, encode
from confluent_kafka import Consumer, Producer, TopicPartition
from nodes import NODES, TEST, cli, values
from waiting import until

KAFKA = {"bootstrap.servers": NODES[0].address}
SHOP = NODES[0].client.shop
ZONE = zoneinfo.ZoneInfo("America/New_York")
YESTERDAY = datetime.datetime.now(ZONE).date() - datetime.timedelta(days=1)
NOON = datetime.datetime.combine(YESTERDAY, datetime.time(12), ZONE)


def topics_are_created_changed_and_deleted(ui):
    ui.open("topics")
    ui.act("Create topic", {"Name": "notes", "Partitions": "2"}, "Create")
    ui.sees("The topic has no records.")
    ui.page.get_by_role("switch", name="Live tail").check()
    ui.sees("Waiting for records")
    cli("produce", "notes", input="from outside\n")
    ui.sees("from outside")
    ui.click("Produce record")
    ui.fill({"Key": "k", "Value": "by hand", "Headers": "trace: 7", "Partition": "1"})
    ui.click("Produce")
    ui.sees("of partition 1")
    ui.inspect("produce")
    ui.page.keyboard.press("Escape")
    expect(ui.page.get_by_role("button", name="Produce record")).to_be_focused()
    records = map(json.loads, cli("replay", "notes", "--json").splitlines())
    [record] = [it for it in records if it["key"] == "k"]
    assert (record["value"], record["headers"]) == ("by hand", [{"name": "trace", "value": "7"}])

    ui.click("Settings", "link")
    ui.click("Edit retention.ms")
    ui.fill({"Value": "259200000"})
    ui.confirm("notes", "Save")
    assert "259200000" in cli("topic", "describe", "notes")
    ui.click("Delete topic")
    ui.confirm("notes", "Delete topic")
    assert "notes" not in cli("topic", "list")


def records_are_found(ui):
    """Order N is N seconds after 11:00, so 3,600 of the 6,000 orders precede noon."""
    cli("topic", "create", "orders", "--partitions", "3")
    producer = Producer(KAFKA)
    for n in range(6000):
        value = json.dumps({"order": n, "customer": {"name": f"Customer {n % 1000}"}})
        time = int(NOON.timestamp() + n - 3600) * 1000
        producer.produce("orders", value, f"order-{n}", timestamp=time, headers={"via": f"web{n}"})
    producer.flush()
    rows = ui.rows("Records")

    def search(fields, count):
        ui.open("topics/orders")
        ui.page.get_by_text("By time, JSON field").click()
        ui.fill(fields)
        ui.click("Search")
        ui.sees(f"{count} record{'s' * (count != 1)} in all")
        expect(rows).to_have_count(count)

    ui.open("topics/orders")
    expect(rows.first).to_contain_text("order-5999")
    ui.click("Load more")
    expect(rows.nth(99)).to_contain_text("order-5900")
    search({"JSON field": "customer.name", "Field equals": "Customer 42"}, 6)
    search({"Contains": "WEB599"}, 11)
    minutes = {"From (America/New_York)": f"{YESTERDAY}T12:00", "Until": f"{YESTERDAY}T12:01"}
    search(minutes | {"Contains": "order-360"}, 10)
    search({"Key is": "order-1"}, 1)
    rows.get_by_role("button").click()
    expect(rows).to_contain_text("web1")
    assert json.loads(ui.download("Download the value"))["order"] == 1
    ui.inspect("record")


def lag_is_explained_and_offsets_are_reset(ui):
    def lag():
        group = json.loads(cli("group", "describe", "billing", "--json"))
        return sum(position["lag"] for position in group["positions"])

    consumer = Consumer(KAFKA | {"group.id": "billing", "client.id": "b1", "enable.auto.commit": 0})
    consumer.commit(offsets=[TopicPartition("orders", n, 10) for n in range(3)], asynchronous=False)
    cli("topic", "create", "refunds")
    cli("produce", "refunds", input="1\n2\n")
    ui.open("groups")
    ui.click("billing", "link")
    ui.sees("5,970 records behind, because it has no members")
    consumer.subscribe(["orders", "refunds"])
    until(lambda: consumer.poll(0.1))
    ui.sees("because b1 on 127.0.0.1 has committed nothing")
    ui.sees("no offset in refunds-0. So the lag omits up to 2 records")
    consumer.close()

    ui.open("groups/billing")
    expect(ui.page.get_by_role("figure")).to_contain_text("5.97K")
    ui.click("Reset offsets")
    ui.fill({"Time (America/New_York)": f"{YESTERDAY}T12:00"})
    ui.click("Preview")
    ui.sees("read 0 records again, and skip 3,570")
    assert lag() == 5970
    ui.inspect("reset")
    ui.confirm("billing", "Reset offsets")
    assert lag() == 2400


def edit_changes_only_what_the_user_has_changed(ui):
    document = {
        "_id": ObjectId(),
        "name": "tea",
        "2": 1.0,
        "1": [Int64(5), Int64(2**62 + 1), -0.0, 1e300, float("inf"), Decimal128("1.10"), None],
        "nested": {"when": datetime.datetime(2020, 1, 2), "id": Binary(bytes(16), 4), "n": 1},
        "text": 'a "quoted"\n\\ \u2028 😀',
    }
    SHOP.items.insert_many([document, {"_id": 2, "name": "other"}])
    stored = lambda: encode(SHOP.items.find_one(document["_id"]))
    ui.open("collections")
    ui.click("shop.items", "link")
    ui.fill({"Filter": "{name: 'tea}"})
    ui.click("Find")
    ui.sees("expected a closing quote")
    ui.fill({"Filter": "{name: /^T/i}"})
    ui.click("Find")
    ui.sees("1 document")
    editor = ui.page.get_by_role("textbox", name="Document")
    edit = f'Edit document ObjectId("{document["_id"]}")'

    ui.click(edit)
    editor.fill(editor.input_value().replace("n: 1\n", "n: 2\n").replace("null", "true"))
    ui.inspect("editor")
    ui.submit("Save")
    document["nested"]["n"], document["1"][-1] = 2, True
    assert stored() == encode(document)

    ui.click(edit)
    editor.fill(editor.input_value().replace("n: 2\n", "n: 3\n"))
    SHOP.items.update_one({"name": "tea"}, {"$set": {"2": 7.5}})
    ui.click("Save")
    ui.sees("The document has changed since you opened it")
    assert stored() == encode(document | {"2": 7.5})
    ui.submit("Cancel")

    ui.fill({"Project": "{_id: {$literal: 2}}"})
    ui.click("Find")
    ui.sees("_id: 2")
    expect(ui.page.get_by_role("button", name="Delete document")).to_have_count(0)
    ui.page.go_back()
    expect(ui.page.get_by_label("Project")).to_have_value("")

    ui.click(edit.replace("Edit", "Delete"))
    ui.confirm("items", "Delete")
    typed = r'{_id: 3, n: Long(4), at: ISODate("2026-12-01T10:00"), text: "\x41"}'
    inserted = {"_id": 3, "n": 4, "at": datetime.datetime(2026, 12, 1, 10), "text": "A"}
    ui.act("Insert document", {"Document, or an array of them": typed}, "Insert")
    assert list(SHOP.items.find()) == [{"_id": 2, "name": "other"}, inserted]


def documents_are_imported_indexed_and_exported(ui):
    ui.open("collections")
    ui.act("Create collection", {"Database": "shop", "Collection": "stock"}, "Create")
    ui.click("Import")
    lines = "_id,n\n" + "".join(f"{n},{n % 10}\n" for n in [*range(100), 5])
    file = {"name": "stock.csv", "mimeType": "text/csv", "buffer": lines.encode()}
    ui.page.get_by_label("File").set_input_files(file)
    ui.click("Import")
    ui.sees("Imported 100 documents; 1 failed")
    ui.sees("line 102")
    ui.submit("Close")
    ui.fill({"Filter": "{n: 3}", "Sort": "{_id: -1}"})
    ui.click("Explain")
    ui.sees("it examined 100 documents to return 10")
    ui.submit("Close")

    ui.click("Indexes", "link")
    ui.act("Create index", {"Fields": "{n: 1}"}, "Create")
    assert "n_1" in SHOP.stock.index_information()
    ui.click("Documents", "link")
    ui.fill({"Filter": "{$or: [{n: 3}, {_id: 93}]}", "Sort": "{_id: -1}"})
    ui.click("Find")
    ui.sees("10 documents")
    ui.click("Explain")
    ui.sees('index "n_1"')
    ui.inspect("explain")
    ui.submit("Close")
    ui.click("Export")
    ui.fill({"Format": "CSV"})
    expect(ui.page.get_by_label("Columns")).to_have_value("_id\nn")
    assert ui.download("Export").decode().split() == [
        "_id,n",
        *(f"{n},3" for n in range(93, 0, -10)),
    ]


def projections_are_built_and_swapped(ui):
    definition = "{source: {topic: 'orders'}, pipeline: [{$group: {_id: 0, n: {$sum: %d}}}]}"
    ui.open("projections")
    ui.act("Create projection", {"Name": "shop.total", "Definition": definition % 1}, "Create")
    until(lambda: SHOP.total.find_one() == {"_id": 0, "n": 6000})
    changed = {"Definition of the newest version": definition % 2}
    ui.act("Definition of shop.total", changed, "Build a new version")
    ui.click("Activate version 2 of shop.total")
    until(lambda: SHOP.total.find_one() == {"_id": 0, "n": 12000})
    ui.click("Pause version 1 of shop.total")
    ui.sees("paused")


def keyboard_reaches_the_pages(ui):
    ui.open("")
    ui.sees(HEALTHY)
    for _ in range(4):
        ui.page.keyboard.press("Tab")
    ui.page.keyboard.press("Enter")
    expect(ui.page.get_by_role("heading", name="Topics")).to_be_focused()
    ui.page.keyboard.press("Tab")
    ui.page.keyboard.press("Enter")
    ui.page.keyboard.type("typed\n")
    ui.sees("The topic has no records.")
    assert values("typed") == []


def dropped_collection_comes_back(ui):
    SHOP.mistake.insert_one({"_id": 1})
    ui.open("collections/shop.mistake")
    ui.click("Drop collection")
    ui.confirm("shop.mistake", "Drop collection")
    expect(ui.rows("Dropped").first).to_contain_text("shop.mistake")
    ui.act("Undrop shop.mistake", {"Name": "shop.saved"}, "Undrop")
    assert list(SHOP.saved.find()) == [{"_id": 1}]


def backup_is_shown_and_restored(ui, directory):
    ui.open("backups")
    ui.sees("This cluster has no backup.")
    cli("backup", "enable", f"{directory}/backup", "--key-file", f"{directory}/key")
    ui.sees("Restorable to")
    ui.act("Restore", {"Database, collection or topic": "shop.saved", "New name": "shop.copy"}, "Restore")
    ui.sees("Nothing expires in shop.copy")
    assert list(SHOP["copy"].find()) == [{"_id": 1}]
    ui.click("Run a drill")
    ui.sees("has passed")


def shards_are_split_and_the_balancer_is_paused(ui):
    SHOP.wide.insert_many({"_id": n} for n in range(10))
    ui.open("collections/shop.wide/shards")
    ui.click("Split shard 0")
    ui.sees("sealed")
    assert [it["count"] for it in SHOP.client.admin.command("listChunks", "shop.wide")["chunks"]] == [5, 5, 10]
    ui.open("balancer")
    ui.click("Pause")
    ui.sees("paused")
    assert SHOP.client.admin.command("balancerStatus")["mode"] == "off"


def capacity_shows_the_history_and_the_first_limit(ui):
    now, minute = datetime.datetime.now(ZONE), datetime.timedelta(minutes=1)
    node = {"nodes": 1, "cores": 8, "nodesWanted": 1, "storedBytes": 1e9, "diskBytes": 1e12}
    load = lambda ago: (2 + math.sin(ago / 46)) * (1 - ago / 9000)
    loads = lambda ago: {"load": load(ago), "forecast": load(ago - 12)}
    samples = ({"_id": now - 5 * ago * minute} | loads(ago) | node for ago in range(10 * 288))
    SHOP.client.config.load.insert_many(samples)
    ui.open("capacity")
    expect(ui.rows("Limits").first).to_contain_text("cpu")
    expect(ui.page.get_by_role("img", name="Busy cores: the highest value is 2.9")).to_be_visible()
    ui.inspect("capacity")


def stopped_migration_is_shown(ui):
    ui.open("migrations")
    ui.sees("There are no migrations.")
    status = {"timeMs": Int64(0), "phase": "copying", "done": Int64(1), "total": Int64(4), "warnings": []}
    selection = {"include": ["shop"], "exclude": []}
    SHOP.client.config.migrations.insert_one({"_id": "old", "source": "mongodb://db1", "selection": selection, "status": status})
    ui.sees("1 of 4")
    ui.sees("Repeat the command that has started it.")


def everything():
    with chromium() as browser, console(browser) as ui, TemporaryDirectory() as directory:
        topics_are_created_changed_and_deleted(ui)
        records_are_found(ui)
        lag_is_explained_and_offsets_are_reset(ui)
        edit_changes_only_what_the_user_has_changed(ui)
        documents_are_imported_indexed_and_exported(ui)
        projections_are_built_and_swapped(ui)
        dropped_collection_comes_back(ui)
        backup_is_shown_and_restored(ui, directory)
        shards_are_split_and_the_balancer_is_paused(ui)
        capacity_shows_the_history_and_the_first_limit(ui)
        stopped_migration_is_shown(ui)
        keyboard_reaches_the_pages(ui)


globals()[TEST]()
