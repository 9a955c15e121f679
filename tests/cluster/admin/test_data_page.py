"""The data page in a real browser, served by real nodes."""

import json
from urllib.request import Request, urlopen

from selenium.webdriver.common.keys import Keys

from kvorum import JSON
from kvorum.api.admin.schemas import answer_problem, problem_of
from kvorum.errors import KvorumError, OutcomeUnknown, QuorumNotMet
from tests.support.processes.browser import Browser, open_browser
from tests.support.processes.cluster import RunningCluster
from tests.support.requirements import requires

pytestmark = requires("chromium")


def open_key(browser: Browser, cluster: RunningCluster, key: str) -> None:
    browser.get(f"http://{cluster.processes['a'].admin}/browse")
    browser.wait_until(lambda: browser.find_all("#keys button"), "no keys are listed")
    browser.find("#prefix").send_keys(key, Keys.ENTER)
    browser.wait_until(lambda: browser.text("#records-title") == key, f"{key} is not shown")
    browser.wait_until(lambda: browser.find_all("#records li"), "no records are shown")


def press(browser: Browser, text: str) -> None:
    """Click the first button among the records whose label starts with ``text``."""
    buttons = browser.find_all("#records button")
    next(button for button in buttons if button.text.startswith(text)).click()


def open_editor(browser: Browser, text: str) -> None:
    press(browser, text)
    browser.wait_until(lambda: browser.find_all(".editor textarea"), "no editor is shown")


def test_page_paginates_records_and_asks_before_deleting_one(
    cluster: RunningCluster,
) -> None:
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        table = client.table("default", values=JSON)
        for month in range(1, 61):
            table.put("browse/sensor", {"month": month}, sort_key=f"{month:02}")
        table.set_many({f"other {number}": number for number in range(5_000)})
        open_key(browser, cluster, "browse/sensor")
        browser.wait_until(lambda: browser.text("#keys-status") == "1 to 1 of 1", "not filtered")
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 50, "no first page")
        assert browser.text("#records pre") == '{\n  "month": 1\n}'
        browser.find("#more").click()
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 60, "no second page")
        for choice in ("no", "yes"):
            press(browser, "Delete")
            assert '"01" in table "default"' in browser.answer_dialog(choice)
        browser.wait_until(lambda: len(browser.find_all("#records > li")) == 59, "not deleted")
        assert [record.sort_key for record in table.range("browse/sensor", limit=2)] == ["02", "03"]
        browser.save_screenshot("browse")

        browser.find("#prefix").clear()
        browser.find("#prefix").send_keys("other", Keys.ENTER)
        browser.wait_until(
            lambda: browser.text("#keys-status") == "1 to 25, unsorted", "no page of keys"
        )
        first = browser.text("#keys")
        browser.find("#next").click()
        browser.wait_until(
            lambda: browser.text("#keys-status") == "26 to 50, unsorted", "no next page"
        )
        assert browser.text("#keys") != first
        browser.find("#previous").click()
        browser.wait_until(lambda: browser.text("#keys") == first, "no previous page")
        assert browser.low_contrast_texts() == []
        assert browser.console_messages() == []


def test_record_is_added_and_edited_without_losing_its_expiry(cluster: RunningCluster) -> None:
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        table = client.table("default")
        table.put("new key", b"pen", sort_key="other", w=3)
        open_key(browser, cluster, "new key")
        browser.find("#add").click()
        browser.find("#new-key input").send_keys("new key", Keys.TAB, "first", Keys.ENTER)
        browser.wait_until(lambda: browser.find_all(".editor textarea"), "no editor is shown")
        browser.find(".editor textarea").send_keys("book")
        browser.find(".editor input").send_keys("3600")
        browser.find(".editor .main").click()
        browser.wait_until(lambda: browser.text("#notice").startswith("Saved "), "not written")
        browser.wait_until(lambda: "expires in" in browser.text("#records"), "no expiry is shown")
        found = table.get("new key", sort_key="first")
        assert list(found.values) == [b"book"]
        assert found.siblings[0].expiry

        open_editor(browser, "Edit")
        browser.find(".editor textarea").send_keys(Keys.END, " and pen")
        browser.find(".editor .main").click()
        browser.wait_until(lambda: browser.text("#records pre") == "book and pen", "not edited")
        found = table.get("new key", sort_key="first")
        assert list(found.values) == [b"book and pen"]
        assert found.siblings[0].expiry, "the edit removed the expiry"
        assert table.get("new key", sort_key="other").values[0] == b"pen"
        assert browser.console_messages() == []


def test_siblings_are_merged_only_when_the_user_saves(
    cluster: RunningCluster,
) -> None:
    with open_browser(1100, 900) as browser, cluster.connect("a") as first:
        table = first.table("default")
        table.put("cart of two", b"book", w=3)
        with cluster.connect("b") as second:
            second.table("default").put("cart of two", b"pen", context=None, w=3)
        open_key(browser, cluster, "cart of two")
        browser.wait_until(lambda: len(browser.find_all(".siblings pre")) == 2, "no siblings")
        assert {value.text for value in browser.find_all(".siblings pre")} == {"book", "pen"}
        press(browser, "Show replicas")
        browser.wait_until(lambda: browser.find_all("#records table"), "no replicas are shown")
        assert browser.texts("#records .pill") == ["up to date"] * 3
        assert browser.text("#records table").count("in memory only") == 3

        open_editor(browser, "Merge")
        press(browser, "Combine the lines")
        merged = browser.find(".editor textarea")
        assert sorted((merged.get_attribute("value") or "").splitlines()) == ["book", "pen"]
        browser.save_screenshot("siblings")
        assert browser.low_contrast_texts() == []
        press(browser, "Use value 1")
        merged.send_keys(Keys.END, " and ink")
        press(browser, "Use value 2")
        browser.answer_dialog("no")
        assert merged.get_property("value").endswith(" and ink")
        merged.send_keys(Keys.ESCAPE)
        browser.answer_dialog("yes")
        browser.wait_until(lambda: not browser.find_all(".editor"), "the editor is still open")
        assert len(table.get("cart of two").values) == 2, "cancelling the edit wrote a value"

        open_editor(browser, "Merge")
        press(browser, "Combine the lines")
        press(browser, "Replace 2 siblings")
        browser.wait_until(lambda: browser.text("#notice").startswith("Saved "), "not written")
        browser.wait_until(
            lambda: len(browser.find_all(".siblings pre")) == 1, "the siblings are still shown"
        )
        (value,) = table.get("cart of two").values
        assert sorted(value.splitlines()) == [b"book", b"pen"]
        assert browser.requested_hosts() == {str(cluster.processes["a"].admin)}
        assert browser.console_messages() == []


def fail_writes_with(browser: Browser, error: KvorumError) -> None:
    """Make every write of the page fail with this error. Reads still go to the node."""
    answer = answer_problem(problem_of(error))
    body, status = json.dumps(bytes(answer.body).decode()), answer.status
    browser.run(
        "const realFetch = window.realFetch ??= window.fetch; window.fetch = (path, options) =>"
        " options.method !== 'POST' ? realFetch(path, options)"
        f" : Promise.resolve(new Response({body}, {{status: {status}}}))"
    )


def test_write_with_unknown_outcome_is_not_reported_as_failed(cluster: RunningCluster) -> None:
    with open_browser(1100, 900) as browser:
        with cluster.connect() as client:
            client.table("default").put("cart in doubt", b"book")
        open_key(browser, cluster, "cart in doubt")
        open_editor(browser, "Edit")
        browser.find(".editor textarea").send_keys(Keys.END, " and pen")
        for error, message in (
            (OutcomeUnknown("1 of w=2 nodes", b"id"), "may or may not"),
            (QuorumNotMet("1 of 2 owners is available"), "not applied: 1 of 2"),
        ):
            fail_writes_with(browser, error)
            press(browser, "Save")
            browser.wait_for_text("#error", message)


def test_editing_a_map_in_the_page_keeps_concurrent_changes(
    cluster: RunningCluster,
) -> None:
    with cluster.connect() as client, open_browser(390, 800) as browser:
        client.create_table("baskets", resolution="map")
        basket = client.maps("baskets")["alice & bob"]
        basket.update({"book": 1, "pen": 2})
        browser.get(f"http://{cluster.processes['a'].admin}/browse?table=baskets&key=alice+%26+bob")
        browser.wait_until(
            lambda: browser.find_all("#records pre"), "the URL does not open the key"
        )
        assert browser.run("return location.search") == "?table=baskets&key=alice+%26+bob"
        open_editor(browser, "Edit")
        basket.update({"lamp": 3})  # Another client writes while the editor is open.
        area = browser.find(".editor textarea")
        area.clear()
        area.send_keys('{"book": true, "ink": 4}')
        press(browser, "Save")
        assert "lamp" in browser.answer_dialog("yes")
        browser.wait_until(lambda: browser.text("#notice").startswith("Saved "), "not written")
        assert basket.read() == {"book": True, "ink": 4, "lamp": 3}
        browser.save_screenshot("map")
        assert browser.low_contrast_texts() == []
        assert browser.console_messages() == []


def test_editing_a_set_or_counter_applies_only_the_difference(cluster: RunningCluster) -> None:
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
            with urlopen(request) as response:
                assert response.status == 200
        assert json.dumps(sorted(tags.read(), key=str)) == '[true, "vip"]'
        assert views.read() == 7


def test_page_sorts_a_short_key_list_and_shows_values_as_text(cluster: RunningCluster) -> None:
    markup = "<b>bold</b>"
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        client.create_table("notes")
        table = client.table("notes")
        table.set_many({f"note {number}": b"text" for number in (10, 9, 2, 1)}, w=3)
        table.put(markup, f'{{"id":12345678901234567890,"text":"{markup}"}}'.encode(), w=3)
        browser.get(f"http://{cluster.processes['a'].admin}/browse?table=notes")
        browser.wait_for_text("#keys-status", "1 to 5 of 5")
        assert browser.texts("#keys button") == [markup, "note 1", "note 2", "note 9", "note 10"]
        browser.find("#keys button").click()
        browser.wait_for_text("#records pre", f'"id": 12345678901234567890,\n  "text": "{markup}"')
        assert browser.find_all("b") == []


def test_failed_search_does_not_appear_to_be_still_running(cluster: RunningCluster) -> None:
    with cluster.connect() as client, open_browser(1280, 900) as browser:
        client.create_table("dropped")
        browser.get(f"http://{cluster.processes['a'].admin}/browse?table=dropped")
        browser.wait_for_text("#keys-status", "This table is empty.")
        client.drop_table("dropped")
        browser.find("#search button").click()
        browser.wait_for_text("#keys-status", "The keys could not be listed.")
        assert "dropped" in browser.text("#error")
