"""Attacks on the console, and the rights of its users. pages.py tests script injection."""

import http.client
import http.server
import socket
import threading

from browser import HEALTHY, PORTS, chromium, console, expect
from nodes import TEST, cli
from waiting import until

OWN = {"x-millpond-console": "1", "content-type": "application/json"}


def serve_attacker(script):
    """Serves a page on another port of this host, and returns its address."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("content-type", "text/html")
            self.end_headers()
            self.wfile.write(script.encode())

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def status_of(path, headers, body=None, host="127.0.0.1"):
    connection = http.client.HTTPConnection(host, PORTS[0])
    connection.request("POST" if body else "GET", path, body, headers)
    return connection.getresponse().status


def own_address():
    """An address of this machine that is not loopback, if it has one. No packet is sent."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        return None if probe.connect_ex(("192.0.2.1", 9)) else probe.getsockname()[0]


def strangers():
    cli("topic", "create", "precious")
    url, body = f"http://127.0.0.1:{PORTS[0]}", '{"name": "precious"}'
    with chromium("--host-resolver-rules=MAP evil.test 127.0.0.1") as browser:
        page = browser.new_page()
        page.goto(serve_attacker(f"<iframe src='{url}/'></iframe>"))
        assert page.frames[1].url.startswith("chrome-error:"), "the console was shown in a frame"
        forge = """([url, options]) => fetch(url, {method: "POST", credentials: "include", ...options})
            .then((response) => response.status, () => "blocked")"""
        for options in [{"mode": "no-cors"}, {"headers": OWN}, {"mode": "no-cors", "headers": OWN}]:
            assert (
                page.evaluate(forge, [f"{url}/api/topics/delete", options | {"body": body}]) != 200
            )
        # After DNS rebinding, the attacker's page has the origin of the console.
        assert page.goto(f"http://evil.test:{PORTS[0]}/").status == 403
        with console(browser) as ui:
            ui.open("topics")
            ui.sees("precious")
            inject = "() => { try { document.body.innerHTML = '<b>' } catch { return 'refused' } }"
            assert browser.new_page().goto(url).frame.evaluate(inject) == "refused"

    delete = lambda headers, **to: status_of("/api/topics/delete", headers, body, **to)
    assert delete({"content-type": "application/json"}) == 403
    assert delete(OWN | {"sec-fetch-site": "same-site"}) == 403
    assert delete(OWN | {"host": f"evil.test:{PORTS[0]}"}) == 403
    assert status_of("/api/topics/delete?name=precious", OWN) == 405
    assert status_of("/assets/../Cargo.toml", {}) == 404
    if address := own_address():
        assert delete(OWN | {"host": "localhost"}, host=address) == 403
        assert status_of("/livez", {}, host=address) == 200
    assert (
        status_of("/api/records/get", OWN, '{"topic": "precious", "partition": 0, "offset": 9}')
        == 404
    )
    assert "precious" in cli("topic", "list")
    assert delete(OWN) == 200


def log_in(ui, user, password):
    ui.open("")
    ui.fill({"User": user, "Password": password})
    ui.click("Log in")


def status_in(ui, path, body):
    send = """async ([path, headers, body]) =>
        (await fetch(`api/${path}`, {method: "POST", headers, body: JSON.stringify(body)})).status"""
    token = ui.page.evaluate("localStorage.getItem('token')")
    return ui.page.evaluate(send, [path, OWN | {"authorization": f"Bearer {token}"}, body])


def rights():
    url = f"https://127.0.0.1:{PORTS[0]}"
    with chromium() as browser, console(browser, url) as root, console(browser, url) as ann:
        log_in(root, "root", "wrong")
        expect(root.page.get_by_role("alert")).to_be_visible()
        assert status_in(root, "topics", {}) == 401
        root.open("")
        root.inspect("login")
        log_in(root, "root", "secret")
        root.sees(HEALTHY)
        assert not root.page.context.cookies()
        for name in ["public", "secret"]:
            assert status_in(root, "topics/create", {"name": name}) == 200
        insert = {"database": "shop", "command": '{"insert": "items", "documents": [{"_id": 1}]}'}
        assert status_in(root, "command", insert) == 200
        root.open("users")
        root.act("Create user", {"Name": "ann", "Password": "hers", "Roles": "read@shop"}, "Create")
        root.act("Add ACL", {"User": "ann", "Name of the resource": "pub*"}, "Add")
        root.sees("pub*")
        root.inspect("acls")

        log_in(ann, "ann", "hers")
        ann.click("Topics", "link")
        expect(ann.rows("Topics")).to_have_count(1)
        ann.click("public", "link")
        ann.sees("The topic has no records.")
        ann.open("collections/shop.items")
        ann.click("Edit document 1")
        expect(ann.page.get_by_role("textbox", name="Document")).to_be_visible()
        ann.click("Save")
        ann.sees("not authorized")
        record = {"topic": "public", "value": "x", "headers": []}
        for path, body in [
            ("records", {"topic": "secret"}),
            ("records/get", {"topic": "secret", "partition": 0, "offset": 0}),
            ("records/produce", record),
            ("topics/create", {"name": "hers"}),
            ("topics/alter", {"name": "public", "settings": {"retention.ms": "1"}}),
            ("topics/delete", {"name": "public"}),
            ("groups/delete", {"name": "g"}),
            ("command", insert),
            ("documents/export", {"query": {"namespace": "other.items"}, "format": "json"}),
            ("cluster", {}),
            ("cluster/activity", {"slowCommands": True}),
            ("cluster/node", {"node": 1, "action": "drain"}),
            ("acls", {}),
            ("acls/alter", {}),
        ]:
            assert status_in(ann, path, body) == 403, path

        root.click("Delete the ACL read on topic pub* for ann")
        root.confirm("ann", "Delete")
        assert status_in(ann, "records", {"topic": "public"}) == 403
        root.act("Edit user ann", {"New password": "changed"}, "Save")
        until(lambda: status_in(ann, "topics", {}) == 401)
        ann.submit("Cancel")
        ann.click("Topics", "link")
        ann.sees("Password")
        root.click("Log out")
        root.sees("Password")
        assert status_in(root, "topics", {}) == 401


globals()[TEST]()
