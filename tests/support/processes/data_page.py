"""Operates the data page of a real node in a browser."""

import json
from contextlib import contextmanager
from itertools import count

from selenium.webdriver.support.select import Select

from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.dynamodb.native_access import new_call_id
from tests.support import leaks
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import running_cluster

NUMBERS = count()


class DataPage:
    """The data page, and a client that sets up and reads the same records."""

    def __init__(self, browser, admin, client):
        self.browser, self.admin, self.client = browser, admin, client

    def new_table(self, resolution, **settings):
        name = f"table{next(NUMBERS)}"
        return self.client.create_table(name, resolution=resolution, **settings).name

    def open(self, table, label="Edit"):
        """Open the editor of the key "k", and return its text, or None if it is refused."""
        browser = self.browser
        browser.get(f"http://{self.admin}/browse?table={table}&key=k")
        browser.wait_until(lambda: "of" in browser.text("#keys-status") or self.is_empty, "no keys")
        browser.wait_until(lambda: self.buttons(label), f"there is no button {label}")
        self.buttons(label)[0].click()
        browser.wait_until(lambda: browser.find_all(".editor") or self.error, "no editor is shown")
        return None if self.error else self.text

    @property
    def text(self):
        return self.browser.find(".editor textarea").get_property("value")

    def buttons(self, label):
        path = f"//button[text()='{label}'][not(ancestor::*[@hidden])]"
        return self.browser.driver.find_elements("xpath", path)

    @property
    def is_empty(self):
        return "No key" in self.browser.text("#keys-status")

    @property
    def error(self):
        return self.browser.text("#error")

    def enter(self, text=None, ttl=None):
        for selector, entered in ((".editor textarea", text), (".editor input", ttl)):
            if entered is not None:
                field = self.browser.find(selector)
                self.browser.driver.execute_script(
                    "arguments[0].value = arguments[1]", field, entered
                )

    def save(self, text=None, ttl=None, *, is_warned=False):
        """Enter a text or a time to live, and press Save. Return the page's message."""
        self.enter(text, ttl)
        self.browser.find(".editor .main").click()
        if is_warned:
            assert "changed" in self.browser.answer_dialog("yes")
        return self.message()

    def message(self):
        browser = self.browser
        browser.wait_until(lambda: self.error or browser.text("#notice"), "no message")
        return self.error or browser.text("#notice")

    def show(self, table, key=None):
        """Open the page, and wait for the keys of a table, and for the records of a key."""
        browser = self.browser
        browser.get(f"http://{self.admin}/browse?table={table}" + (f"&key={key}" if key else ""))
        browser.wait_until(
            lambda: browser.text("#keys-status") not in ("", "Searching…"), "no keys"
        )
        browser.wait_until(lambda: browser.text("#records-status"), "no records")

    def wait_for_editor(self):
        self.browser.wait_until(lambda: self.browser.find(".editor"), "no editor is shown")

    def choose(self, menu, option):
        Select(self.browser.find(menu)).select_by_visible_text(option)

    def fail_next_write(self, *, is_applied):
        """Make the next write lose its connection, either before or after the node applies it."""
        self.browser.run(
            "const realFetch = fetch; window.fetch = async (path, options) => {"
            " if (options.method !== 'POST') return realFetch(path, options);"
            " window.fetch = realFetch;"
            f" if ({json.dumps(is_applied)}) await realFetch(path, options);"
            " throw new TypeError(); }"
        )

    @contextmanager
    def delayed_write(self, start):
        """Call ``start``, and hold back the page's next write until the block has ended."""
        self.browser.run(
            "const realFetch = fetch; window.sendHeld = null;"
            " window.fetch = async (path, options) => {"
            " if (options.method !== 'POST') return realFetch(path, options);"
            " window.fetch = realFetch;"
            " await new Promise(resolve => window.sendHeld = resolve);"
            " return realFetch(path, options); }"
        )
        start()
        run = self.browser.driver.execute_script
        self.browser.wait_until(lambda: run("return Boolean(sendHeld)"), "no write is sent")
        yield
        run("sendHeld()")

    def choose_table(self, name):
        Select(self.browser.find("#table")).select_by_value(name)

    def dynamodb(self, operation, request):
        answer = self.client.runtime.run(DynamoRequest(operation, request, new_call_id()))
        return json.loads(body_of(answer, request["TableName"]))


@contextmanager
def shared_data_page():
    """Yield a page with its own node and browser, for all tests of a module."""
    with (
        running_cluster(nodes=1, partitions=4, admin=True) as cluster,
        cluster.connect(timeout_seconds=60) as client,
        open_browser(1280, 900) as browser,
    ):
        node = cluster.processes["a"]
        leaks.spared.append(node)
        yield DataPage(browser, node.admin, client)
        leaks.spared.remove(node)
