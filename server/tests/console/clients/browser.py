"""A page of Chromium that fails the test on any script error or request to another host."""

import contextlib
import os
import re
import shutil
from urllib.parse import urlparse

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

PORTS = [int(address.split(":")[1]) for address in os.environ["CONSOLES"].split(",")]
DESKTOP, PHONE = {"width": 1360, "height": 850}, {"width": 390, "height": 800}
# Other tests keep the machine busy. No test depends on a duration.
TIMEOUT_MS = 60_000
expect.set_options(timeout=TIMEOUT_MS)
# The headline of a single node without problems. The tests do not control how full the disk is.
HEALTHY = re.compile(r"Healthy: the node is up|Needs attention: the disk of node 1 is [\d.]+% full")


class Console:
    def __init__(self, page, url):
        self.page, self.url = page, url

    def open(self, path):
        self.page.goto("about:blank")
        self.page.goto(f"{self.url}/#/{path}")

    @property
    def scope(self):
        """The open dialog, or else the page."""
        dialog = self.page.locator("dialog[open]")
        return dialog if dialog.count() else self.page

    def click(self, name, role="button"):
        self.scope.get_by_role(role, name=name, exact=True).first.click()

    def fill(self, fields):
        for label, value in fields.items():
            field = self.scope.get_by_label(label, exact=True)
            is_select = field.evaluate("it => it.tagName") == "SELECT"
            field.select_option(label=value) if is_select else field.fill(value)

    def submit(self, name):
        """Submits the open dialog, and waits until it has closed."""
        self.click(name)
        expect(self.page.locator("dialog")).to_have_count(0)

    def act(self, opener, fields, submit):
        self.click(opener)
        self.fill(fields)
        self.submit(submit)

    def confirm(self, name, submit):
        """Checks that a destructive action needs the name, and performs it."""
        button = self.page.locator("dialog").get_by_role("button", name=submit, exact=True)
        self.fill({f"Type {name} to confirm": name + "x"})
        expect(button).to_be_disabled()
        self.fill({f"Type {name} to confirm": name})
        self.submit(submit)

    def sees(self, text):
        expect(self.page.get_by_text(text).first).to_be_visible()

    def rows(self, table):
        return self.page.get_by_role("table", name=table, exact=True).locator("> tbody")

    def download(self, name):
        with self.page.expect_download() as started:
            self.click(name)
        return started.value.path().read_bytes()

    def inspect(self, name, checks_access=True):
        """Checks that the page has loaded, is accessible, and fits a desktop and a phone."""
        expect(self.page.locator("h1")).to_be_visible()
        expect(self.page.locator(".loading")).to_have_count(0)
        expect(self.page.get_by_role("alert")).to_have_count(0)
        for viewport, scheme in [(PHONE, "dark"), (DESKTOP, "light")]:
            self.page.set_viewport_size(viewport)
            self.page.emulate_media(color_scheme=scheme)
            if directory := os.environ.get("SCREENSHOTS"):
                self.page.screenshot(path=f"{directory}/{name}-{viewport['width']}.png")
            for box in self.page.locator("html, dialog").all():
                assert box.evaluate("it => it.scrollWidth <= it.clientWidth"), f"{name} overflows"
            if checks_access:
                results = Axe().run(self.page)
                assert not results.violations_count, f"{name}: {results.generate_report()}"


@contextlib.contextmanager
def chromium(*arguments):
    with sync_playwright() as playwright:
        program = shutil.which("chromium")
        yield playwright.chromium.launch(executable_path=program, args=list(arguments))


@contextlib.contextmanager
def console(browser, url=f"http://127.0.0.1:{PORTS[0]}"):
    options = {"timezone_id": "America/New_York", "ignore_https_errors": True}
    page, problems = browser.new_context(viewport=DESKTOP, **options).new_page(), []
    page.set_default_timeout(TIMEOUT_MS)

    def on_message(message):
        # Chromium logs each response with an error status, which the pages handle.
        if message.type == "error" and "Failed to load resource" not in message.text:
            problems.append(message.text)

    page.on("console", on_message)
    page.on("pageerror", problems.append)
    page.on("dialog", lambda alert: (problems.append(alert.message), alert.dismiss()))
    hosts = set()
    page.on("request", lambda request: hosts.add(urlparse(request.url).netloc))
    try:
        yield Console(page, url)
    except Exception as error:
        raise AssertionError(f"{problems}\n{page.locator('body').inner_text()[:2000]!r}") from error
    assert not problems, problems
    assert hosts <= {urlparse(url).netloc, ""}, hosts
