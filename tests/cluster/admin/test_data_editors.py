"""The editors of the data page store what the operator entered, and change nothing else."""

import json
from itertools import count

import pytest
from selenium.webdriver.support.select import Select

from kvorum import TEXT, Codec
from kvorum.cli.data.dynamodb_tables import new_call_id
from kvorum.client.dynamodb import DynamoRequest, body_of
from tests.support import leaks
from tests.support.fakes.dynamodb import table as dynamodb_table
from tests.support.mentions import assert_mentions
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import running_cluster
from tests.support.requirements import requires

pytestmark = requires("chromium")

NUMBERS = count()
LARGE_ID = b"731004118220093441"
EXACT = b"0.12345678901234567890"
RAW_JSON = Codec(bytes, bytes, "application/json")


class Page:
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
        return self.browser.driver.find_elements("xpath", f"//button[text()='{label}']")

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
        browser.wait_until(lambda: self.error or browser.text("#records-status"), "no message")
        return self.error or browser.text("#records-status")

    def choose_table(self, name):
        Select(self.browser.find("#table")).select_by_value(name)

    def dynamodb(self, operation, request):
        answer = self.client.runtime.run(DynamoRequest(operation, request, new_call_id()))
        return json.loads(body_of(answer, request["TableName"]))


@pytest.fixture(scope="module")
def page():
    with (
        running_cluster(nodes=1, partitions=4, admin=True) as cluster,
        cluster.connect(timeout_seconds=60) as client,
        open_browser(1280, 900) as browser,
    ):
        node = cluster.processes["a"]
        leaks.spared.append(node)
        yield Page(browser, node.admin, client)
        leaks.spared.remove(node)


@pytest.mark.parametrize(
    ("resolution", "value", "ttl_seconds"),
    [
        ("siblings", b"open\r\nsecond line\r\n", None),
        ("siblings", b"\xef\xbb\xbf\nopen\r\nmixed\nline ends\r\\r \\ \0", 5000),
        ("lww", b'{"id": %b,  "state": "open"}\n' % LARGE_ID, 5000),
        ("atomic", b"open\r\n", None),
        ("atomic", b"open", 5000),
    ],
)
def test_edit_of_a_value_keeps_its_other_bytes_expiry_and_content_type(
    page, resolution, value, ttl_seconds
):
    table = page.client.table(page.new_table(resolution))
    table.set("k", value, content_type="text/x-note", ttl_seconds=ttl_seconds)
    page.client.set_table(table.name, ttl_seconds=90_000)
    before = table.get("k")
    page.open(table.name)
    assert page.save().startswith("Nothing")
    assert table.get("k") == before
    assert page.save(page.open(table.name).replace("open", "paid")).startswith("Saved")
    after = table.get("k")
    assert after.values == (value.replace(b"open", b"paid"),)
    assert (after.expires_at, after.siblings[0].content_type) == (before.expires_at, "text/x-note")


def test_edit_of_the_lifetime_keeps_a_binary_value(page):
    table = page.client.table(page.new_table("lww", ttl_seconds=90_000))
    table.set("k", b"\xff\r\n")
    default_expiry = table.get("k").expires_at
    page.open(table.name)
    page.save(ttl="5000")
    assert table.get("k").expires_at < default_expiry
    page.open(table.name)
    page.save(ttl="")
    assert (table.get("k").value, table.get("k").expires_at) == (b"\xff\r\n", None)


def test_new_value_gets_the_default_lifetime_of_its_table(page):
    table = page.client.table(page.new_table("siblings", ttl_seconds=90_000))
    page.open(table.name, "Add a value")
    page.save("book")
    assert table.get("k").value == b"book"
    assert table.get("k").expires_at is not None


def test_counter_opens_with_its_value_and_keeps_concurrent_additions(page):
    name = page.new_table("counter")
    counter = page.client.counters(name)["k"]
    counter.add(int(LARGE_ID))
    assert page.open(name) == LARGE_ID.decode() == page.browser.text("#records pre")
    assert "integer" in page.save("1.5")
    counter.add(7)
    page.save("100", is_warned=True)
    assert counter.read() == 107


@pytest.mark.parametrize("ttl_seconds", [None, 5000])
def test_edit_of_a_map_keeps_other_numbers_and_the_lifetime(page, ttl_seconds):
    name = page.new_table("map")
    cart = page.client.maps(name, values=RAW_JSON)["k"]
    order = b'{"id":%b,"rate":%b,"state":"open"}' % (LARGE_ID, EXACT)
    fields = {"order": order, "spaced": b"[1.0,  1e3]", "7": b'"\\u00e9\\r\\n"'}
    cart.change(fields | {"old": b"1"}, ttl_seconds=ttl_seconds)
    page.client.set_table(name, ttl_seconds=90_000)
    before = page.client.table(name).get("k")
    page.open(name)
    assert page.save().startswith("Nothing")
    assert page.client.table(name).get("k") == before
    text = page.open(name)
    assert "twice" in page.save(text.replace('"old"', '"order"'))
    page.save(text.replace("open", "paid").replace('"old"', '"new"'))
    assert cart.read() == fields | {"order": order.replace(b"open", b"paid"), "new": b"1"}
    assert page.client.table(name).get("k").expires_at == before.expires_at


def test_edit_of_a_set_keeps_other_numbers_and_the_lifetime(page):
    name = page.new_table("set", ttl_seconds=90_000)
    tags = page.client.sets(name, values=RAW_JSON)["k"]
    kept = {LARGE_ID, EXACT, b"0.12345678901234567891"}
    tags.change([*kept, b"0.12345678901234567892", b"[1,  2]"], ttl_seconds=5000)
    expiry = page.client.table(name).get("k").expires_at
    page.open(name)
    assert "object" in page.save('[{"a": 1}]')
    page.save(f"[{b','.join(kept).decode()}, 731004118220093442]")
    assert tags.read() == kept | {b"731004118220093442"}
    assert page.client.table(name).get("k").expires_at == expiry


def test_elements_of_another_codec_are_not_offered_for_editing(page):
    name = page.new_table("set")
    page.client.sets(name, values=TEXT)["k"].add("vip")
    assert page.open(name) is None
    assert "JSON" in page.error


def test_edit_of_a_dynamodb_item_writes_only_the_edited_attributes(page):
    page.dynamodb("CreateTable", dynamodb_table("orders", "user at:N"))
    key = {"user": {"S": "k"}, "at": {"N": "1.5"}}
    item = key | {
        "order": {"M": {"id": {"N": "1234567890" * 3}, "state": {"S": "open\r\n"}}},
        "photo": {"B": "AP8="},
    }

    def put(attributes):
        page.dynamodb("PutItem", {"TableName": "orders", "Item": item | attributes})

    def stored():
        request = {"TableName": "orders", "Key": key, "ConsistentRead": True}
        return page.dynamodb("GetItem", request)["Item"]

    put({"old": {"N": "1"}})
    text = page.open("dynamodb.orders")
    assert json.loads(text) == stored()
    assert "'at'" in page.save(text.replace("1.5", "2"))
    put({"old": {"N": "2"}})
    edited = text.replace("open", "paid").replace('"old"', '"new"')
    assert "another client" in page.save(edited, is_warned=True)
    put({"old": {"N": "1"}, "concurrent": {"BOOL": True}})
    assert_mentions(page.save(edited, is_warned=True), "Saved", '"1.5"', '"dynamodb.orders"')
    assert stored() == json.loads(edited) | {"concurrent": {"BOOL": True}}
    assert "paid" in page.browser.text("#item-grid")
    page.open("dynamodb.orders")
    page.enter("{}")
    page.buttons("Edit")[0].click()
    assert "not been saved" in page.browser.answer_dialog("yes")
    page.browser.wait_until(lambda: "paid" in page.text, "the item is not opened again")
    page.browser.save_screenshot("item-editor")
    assert page.save().startswith("Nothing")


def writer_of(page, name, resolution):
    """Return a function that changes the key "k" so that its contents show a number."""
    if resolution == "counter":
        counter = page.client.counters(name)["k"]
        return lambda number: counter.add(number - counter.read())
    if resolution == "set":
        return page.client.sets(name)["k"].add
    if resolution == "map":
        return lambda number: page.client.maps(name)["k"].update({"number": number})
    return lambda number: page.client.table(name).set("k", b"%d" % number)


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic", "set", "map", "counter"])
def test_save_and_delete_warn_of_a_changed_value(page, resolution):
    name, browser = page.new_table(resolution), page.browser
    table, write = page.client.table(name), writer_of(page, name, resolution)
    record = f'"k" in table "{name}"'
    write(111)
    page.enter(page.open(name).replace("111", "333"))
    assert record in browser.text(".editor h3")
    write(222)
    changed = table.get("k")
    browser.find(".editor .main").click()
    assert_mentions(browser.answer_dialog("no"), record, "222")
    assert table.get("k").values == changed.values
    assert page.save(is_warned=True).startswith(f"Saved {record}")
    merged = {"set": {b"222", b"333"}, "counter": {b"444"}}
    if resolution == "map":
        assert page.client.maps(name)["k"].read() == {"number": 333}
    else:
        assert set(table.get("k").values) == merged.get(resolution, {b"333"})

    write(555)
    page.buttons("Delete…")[0].click()
    assert record in browser.answer_dialog("yes")
    assert_mentions(browser.answer_dialog("no"), record, "555")
    browser.wait_for_text("#records pre", "555")
    page.buttons("Delete…")[0].click()
    if resolution in ("lww", "set"):  # The other types are deleted without a warning.
        write(666)
        browser.answer_dialog("yes")
    browser.answer_dialog("yes")
    browser.wait_for_text("#records-status", f"Deleted {record}")
    assert not table.get("k").values


def test_change_during_a_warning_is_shown_too(page):
    table, browser = page.client.table(page.new_table("lww")), page.browser
    table.set("k", b"first")
    page.open(table.name)
    page.enter("mine")
    table.delete("k")
    browser.find(".editor .main").click()
    browser.wait_for_text("dialog", "deleted")
    table.set("k", b"third")
    browser.answer_dialog("yes")
    browser.wait_for_text("dialog", "third")
    browser.save_screenshot("changed-value")
    assert browser.low_contrast_texts() == []
    browser.answer_dialog("no")
    assert (table.get("k").value, page.text) == (b"third", "mine")


def test_value_that_cannot_be_checked_is_saved_only_after_a_question(page):
    table = page.client.table(page.new_table("lww"))
    table.set("k", b"first")
    page.open(table.name)
    page.browser.run(
        "const realFetch = fetch; window.fetch = (path, options) =>"
        " options.method === 'POST' ? realFetch(path, options) : Promise.reject(new Error())"
    )
    page.enter("mine")
    for answer, value in (("no", b"first"), ("yes", b"mine")):
        page.browser.find(".editor .main").click()
        assert "unknown" in page.browser.answer_dialog(answer)
        page.browser.wait_until(lambda value=value: table.get("k").value == value, "wrong value")


def test_leaving_an_unsaved_edit_asks_first(page):
    other, name, browser = page.new_table("lww"), page.new_table("lww"), page.browser
    page.client.table(name).set_many({"k": b"first", "k2": b"", ("k", "s"): b""})
    page.client.table(other).set("k", b"other")
    is_unload_refused = "return !dispatchEvent(new Event('beforeunload', {cancelable: true}))"
    page.open(name)
    assert not browser.run(is_unload_refused)
    page.enter("mine")
    assert browser.run(is_unload_refused)

    def add_key():
        browser.find("#add").click()
        browser.find("#new-key input").send_keys("new\n")

    for leave in (
        lambda: page.choose_table(other),
        lambda: page.buttons("k2")[0].click(),
        *(
            lambda label=label: page.buttons(label)[0].click()
            for label in ("Cancel", "Edit", "Show replicas", "Apply", "Search")
        ),
        add_key,
    ):
        leave()
        assert f'"k" in table "{name}"' in browser.answer_dialog("no")
        assert (page.text, browser.find("#table").get_property("value")) == ("mine", name)
    browser.save_screenshot("unsaved-edit")
    page.choose_table(other)
    browser.answer_dialog("yes")
    browser.wait_for_text("#records pre", "other")
    assert other in browser.text("#records-table")
    assert not browser.run(is_unload_refused)
    assert page.client.table(name).get("k").value == b"first"


def test_records_of_the_previous_table_or_key_do_not_stay_on_the_screen(page):
    other, name, browser = page.new_table("lww"), page.new_table("lww"), page.browser
    page.client.table(name).set_many({"k": b"first", "k2": b""})
    page.open(name)
    browser.find("#prefix").clear()
    page.choose_table(other)
    browser.wait_for_text("#keys-status", "empty")
    assert browser.find_all("#records *") == []
    assert name not in browser.text("[aria-labelledby=records-title]") + browser.driver.current_url

    page.open(name)
    browser.run("window.fetch = () => Promise.reject(new Error())")
    page.buttons("k2")[0].click()
    browser.wait_until(lambda: page.error, "no error is shown")
    assert browser.find_all("#records *") == []
