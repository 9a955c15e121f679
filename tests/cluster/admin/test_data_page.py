"""The page with the data, in a real browser."""

import json
from urllib.request import Request, urlopen

from selenium.webdriver.common.keys import Keys

from kvorum import JSON
from kvorum.admin.schemas import answer_problem, problem_of
from kvorum.errors import KvorumError, OutcomeUnknown, QuorumNotMet
from tests.support.processes.browser import Browser, open_browser
from tests.support.processes.cluster import RunningCluster
from tests.support.requirements import requires

pytestmark = requires("chromium")


def find(browser: Browser, cluster: RunningCluster, key: str) -> None:
    browser.get(f"http://{cluster.processes['a'].admin}/browse")
    browser.wait_until(lambda: browser.find_all("#keys button"), "no keys are listed")
    browser.find("#wanted").send_keys(key, Keys.ENTER)
    browser.wait_until(lambda: browser.text("#records-title") == key, f"{key} is not shown")
    browser.wait_until(lambda: browser.find_all("#records li"), "it has no records")


def press(browser: Browser, text: str) -> None:
    """Press a button of the records."""
    buttons = browser.find_all("#records button")
    next(each for each in buttons if each.text.startswith(text)).click()


def open_editor(browser: Browser, text: str) -> None:
    press(browser, text)
    browser.wait_until(lambda: browser.find_all(".editor textarea"), "nothing can be edited")


def test_keys_come_in_pages_and_records_are_deleted_after_a_question(
    cluster: RunningCluster,
) -> None:
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        table = client.table("default", values=JSON)
        for month in range(1, 61):
            table.put("browse/sensor", {"month": month}, sort_key=f"{month:02}")
        table.set_many({f"other {number}": number for number in range(5_000)})
        find(browser, cluster, "browse/sensor")
        browser.wait_until(lambda: browser.text("#keys-text") == "1 to 1 of 1", "not filtered")
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 50, "no first page")
        assert browser.text("#records pre") == '{\n  "month": 1\n}'
        browser.find("#more").click()
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 60, "no second page")
        for answer in ("no", "yes"):
            press(browser, "Delete")
            browser.find(f"#sure button[value={answer}]").click()
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 59, "it stays")
        assert [each.sort_key for each in table.range("browse/sensor", limit=2)] == ["02", "03"]
        browser.keep_picture("browse")

        browser.find("#wanted").clear()
        browser.find("#wanted").send_keys("other", Keys.ENTER)
        browser.wait_until(lambda: browser.text("#keys-text") == "1 to 25", "no page of keys")
        first = browser.text("#keys")
        browser.find("#next").click()
        browser.wait_until(lambda: browser.text("#keys-text") == "26 to 50", "no next page")
        assert browser.text("#keys") != first
        browser.find("#previous").click()
        browser.wait_until(lambda: browser.text("#keys") == first, "one cannot go back")
        assert browser.too_faint() == []
        assert browser.complaints() == []


def test_a_key_is_added_and_edited_where_it_stands(cluster: RunningCluster) -> None:
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        rows = client.table("default")
        rows.put("new key", b"pen", sort_key="other", w=3)
        find(browser, cluster, "new key")
        browser.find("#add").click()
        browser.find("#new input").send_keys("new key", Keys.TAB, "first", Keys.ENTER)
        browser.wait_until(lambda: browser.find_all(".editor textarea"), "nothing can be written")
        browser.find(".editor textarea").send_keys("book")
        browser.find(".editor input").send_keys("3600")
        browser.find(".editor .main").click()
        browser.wait_until(lambda: browser.text("#said").startswith("Written: "), "not written")
        browser.wait_until(lambda: "expires in" in browser.text("#records"), "no expiry is shown")
        found = rows.get("new key", sort_key="first")
        assert list(found.values) == [b"book"]
        assert found.siblings[0].expiry

        open_editor(browser, "Edit")
        browser.find(".editor textarea").send_keys(" and pen")
        browser.find(".editor .main").click()
        browser.wait_until(lambda: browser.text("#records pre") == "book and pen", "not edited")
        found = rows.get("new key", sort_key="first")
        assert list(found.values) == [b"book and pen"]
        assert found.siblings[0].expiry, "it lives for ever now"
        assert rows.get("new key", sort_key="other").values[0] == b"pen"
        assert browser.complaints() == []


def test_siblings_of_two_clients_are_merged_and_nothing_is_written_unasked(
    cluster: RunningCluster,
) -> None:
    with open_browser(1100, 900) as browser, cluster.connect("a") as one:
        rows = one.table("default")
        rows.put("cart of two", b"book", w=3)
        with cluster.connect("b") as two:
            two.table("default").put("cart of two", b"pen", w=3)
        find(browser, cluster, "cart of two")
        browser.wait_until(lambda: len(browser.find_all(".siblings pre")) == 2, "no siblings")
        assert {each.text for each in browser.find_all(".siblings pre")} == {"book", "pen"}
        press(browser, "Each node")
        browser.wait_until(lambda: browser.find_all("#records table"), "no copies are shown")
        assert "all owners are up to date" in browser.text("#records")
        assert browser.text("#records table").count("in memory only") == 3

        open_editor(browser, "Merge")
        press(browser, "Join all")
        merged = browser.find(".editor textarea")
        assert sorted((merged.get_attribute("value") or "").splitlines()) == ["book", "pen"]
        browser.keep_picture("siblings")
        assert browser.too_faint() == []
        merged.send_keys(Keys.ESCAPE)
        browser.wait_until(lambda: not browser.find_all(".editor"), "it stays")
        assert len(rows.get("cart of two").values) == 2, "it was written although nobody agreed"

        open_editor(browser, "Merge")
        press(browser, "Join all")
        press(browser, "Replace 2 siblings")
        browser.wait_until(lambda: browser.text("#said").startswith("Written: "), "not written")
        browser.wait_until(lambda: len(browser.find_all(".siblings pre")) == 1, "two are shown")
        (value,) = rows.get("cart of two").values
        assert sorted(value.splitlines()) == [b"book", b"pen"]
        assert browser.hosts() == {str(cluster.processes["a"].admin)}
        assert browser.complaints() == []


def answer_puts_with(browser: Browser, error: KvorumError) -> None:
    """Let the page meet this failure whenever it writes; what it reads comes from its node."""
    answer = answer_problem(problem_of(error))
    body, status = json.dumps(bytes(answer.body).decode()), answer.status
    browser.run(
        "const honest = window.honest ??= window.fetch; window.fetch = (path, options) =>"
        " options.method !== 'POST' ? honest(path, options)"
        f" : Promise.resolve(new Response({body}, {{status: {status}}}))"
    )


def test_a_write_that_too_few_confirm_is_not_called_unwritten(cluster: RunningCluster) -> None:
    with open_browser(1100, 900) as browser:
        with cluster.connect() as client:
            client.table("default").put("cart in doubt", b"book")
        find(browser, cluster, "cart in doubt")
        open_editor(browser, "Edit")
        for error, told in (
            (OutcomeUnknown("1 of w=2 nodes", b"id"), "Whether the value is written is unknown: "),
            (QuorumNotMet("1 of 2 owners is there"), "Not written: 1 of 2 owners is there"),
        ):
            answer_puts_with(browser, error)
            press(browser, "Save")
            browser.wait_until(
                lambda told=told: browser.text("#problem").startswith(told), f"not told: {told}"
            )


def test_a_map_is_edited_and_a_key_has_an_address(cluster: RunningCluster) -> None:
    with cluster.connect() as client, open_browser(390, 800) as browser:
        client.create_table("baskets", resolution="map")
        basket = client.maps("baskets")["alice & bob"]
        basket.update({"book": 1, "pen": 2})
        browser.get(f"http://{cluster.processes['a'].admin}/browse?table=baskets&key=alice+%26+bob")
        browser.wait_until(lambda: browser.find_all("#records pre"), "its address does not open it")
        assert browser.run("return location.search") == "?table=baskets&key=alice+%26+bob"
        open_editor(browser, "Edit")
        basket.update({"lamp": 3})  # somebody else, meanwhile
        area = browser.find(".editor textarea")
        area.clear()
        area.send_keys('{"book": true, "ink": 4}')
        press(browser, "Save")
        browser.wait_until(lambda: browser.text("#said").startswith("Written: "), "not written")
        assert basket.read() == {"book": True, "ink": 4, "lamp": 3}
        browser.keep_picture("map")
        assert browser.too_faint() == []
        assert browser.complaints() == []


def test_sets_and_counters_are_edited_by_what_differs(cluster: RunningCluster) -> None:
    with cluster.connect() as client:
        client.create_table("tags", resolution="set")
        client.create_table("views", resolution="counter")
        tags, views = client.sets("tags")["alice"], client.counters("views")["home"]
        tags |= {1, "vip"}
        views.add(4)
        for table, key, before, after in (
            ("tags", "alice", [1, "vip"], [True, "vip"]),
            ("views", "home", 4, 7),
        ):
            body = {"table": table, "key": key, "before": before, "after": after}
            request = Request(
                f"http://{cluster.processes['a'].admin}/api/elements",
                json.dumps(body).encode(),
                {"Content-Type": "application/json"},
            )
            with urlopen(request) as answer:
                assert answer.status == 200
        assert json.dumps(sorted(tags.read(), key=str)) == '[true, "vip"]'
        assert views.read() == 7
