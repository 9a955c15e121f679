"""The lists of the data page show what is stored, and the focus and messages follow the user."""

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.fakes.dynamodb import table as dynamodb_table
from tests.support.processes.data_page import shared_data_page
from tests.support.requirements import requires

pytestmark = requires("chromium")

SORT_KEYS = [f"{number:03}" for number in range(130)]
DESKTOP = {"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": False}
PHONE = {"width": 390, "height": 700, "deviceScaleFactor": 1, "mobile": True}


@pytest.fixture(scope="module")
def page():
    with shared_data_page() as page:
        yield page


@pytest.fixture(params=[DESKTOP, PHONE], ids=["desktop", "phone"])
def window(page, request):
    page.browser.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", request.param)
    yield
    page.browser.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@pytest.fixture
def table(page):
    """A table in which the key "k" has 130 records."""
    table = page.client.table(page.new_table("lww"))
    table.set_many({("k", sort_key): b"value" for sort_key in SORT_KEYS})
    return table


def load_more(browser, status):
    # The driver would scroll the button only to the edge of the window, where the notice can be.
    browser.run("document.getElementById('more').scrollIntoView()")
    browser.find("#more").click()
    browser.wait_until(lambda: browser.text("#records-status") == status, f"not {status!r}")


def is_in_window(browser, selector):
    """Return whether an element is completely visible, and not covered by another one."""
    return browser.run(
        f"const target = document.querySelector({selector!r});"
        " const box = target.getBoundingClientRect();"
        " const shown = document.elementFromPoint(box.left + 5, (box.top + box.bottom) / 2);"
        " return box.top > -1 && box.bottom < innerHeight + 1 && target.contains(shown)"
    )


def press(browser, *keys):
    for key in keys:
        browser.driver.switch_to.active_element.send_keys(key)


def focused_record(browser):
    """Return the label of the focused button, and the sort key of its record."""
    return browser.run(
        "const focused = document.activeElement;"
        " return [focused.textContent, focused.closest('li')?.firstChild.textContent]"
    )


def test_load_more_keeps_the_range_and_order_that_were_applied(page, table):
    browser = page.browser
    page.show(table.name, "k")
    page.choose("#order", "descending")
    browser.find("#end").send_keys("120")
    browser.run("for (const _ of [1, 2]) document.getElementById('more').click()")
    browser.wait_for_text("#records-status", "First 100 records")
    load_more(browser, "130 records")
    assert browser.texts("#records h3") == SORT_KEYS
    assert focused_record(browser) == ["Edit", "100"]

    page.buttons("Apply")[0].click()
    browser.wait_for_text("#records-status", "First 50 records in this range")
    load_more(browser, "First 100 records in this range")
    load_more(browser, "120 records in this range")
    assert browser.texts("#records h3") == SORT_KEYS[119::-1]


@pytest.mark.parametrize(
    ("added", "first_page", "second_page"),
    [
        ("010a", "First 51 records", "First 101 records"),
        ("070a", "First 50 records, and 1 later one", "First 100 records"),
    ],
)
def test_added_record_takes_its_place_among_the_others(page, table, added, first_page, second_page):
    browser = page.browser
    page.show(table.name, "k")
    browser.find("#add").click()
    press(browser, "k\t", f"{added}\n")
    page.wait_for_editor()
    page.save("new")
    assert browser.text("#records-status") == first_page
    assert browser.text("#keys span") == "131 records"
    load_more(browser, second_page)
    load_more(browser, "131 records")
    assert browser.texts("#records h3") == sorted([*SORT_KEYS, added])


def test_deleted_key_leaves_the_list_of_keys(page):
    table, browser = page.client.table(page.new_table("lww")), page.browser
    table.set_many({"a": b"1", "b": b"2"})
    page.show(table.name)
    page.buttons("a")[0].click()
    browser.wait_for_text("#records-status", "1 record")
    page.buttons("Delete…")[0].click()
    browser.answer_dialog("yes")
    page.message()
    assert browser.texts("#keys button, #keys-status") == ["b", "1 to 1 of 1"]
    assert browser.text("#records-status") == "No records found."


@pytest.mark.usefixtures("window")
def test_error_and_success_appear_in_the_window(page, table):
    browser = page.browser
    page.show(table.name, "k")
    page.buttons("Edit")[46].click()
    page.wait_for_editor()
    page.fail_next_write(is_applied=False)
    assert "may or may not" in page.save("mine")
    assert is_in_window(browser, ".editor #error")
    assert is_in_window(browser, ".editor textarea")
    assert browser.low_contrast_texts() == []
    assert page.save().startswith("Saved")
    assert is_in_window(browser, "#notice")
    assert is_in_window(browser, ":focus")
    assert browser.low_contrast_texts() == []

    page.fail_next_write(is_applied=False)
    page.buttons("Delete…")[46].click()
    browser.answer_dialog("yes")
    assert "may or may not" in page.message()
    assert is_in_window(browser, "#records > :nth-child(47) #error")


@pytest.mark.usefixtures("window")
def test_focus_and_scroll_position_follow_the_keyboard(page):
    table, browser = page.client.table(page.new_table("lww")), page.browser
    table.set_many({f"key {number}": b"" for number in range(1, 30)})
    table.set_many({("key 0", sort_key): b"value" for sort_key in "abc"})
    page.show(table.name)
    browser.find("#keys button").send_keys(Keys.ENTER)
    browser.wait_until(lambda: browser.find("#records-title:focus"), "the title has no focus")
    assert is_in_window(browser, "#records-title")
    assert is_in_window(browser, "#records pre")
    press(browser, *[Keys.TAB] * 5)  # The form for the range has four controls.
    assert focused_record(browser) == ["Edit", "a"]

    press(browser, Keys.ENTER)
    page.wait_for_editor()
    press(browser, "new ", Keys.TAB, Keys.TAB, Keys.ENTER)
    page.message()
    assert table.get("key 0", sort_key="a").value == b"new value"
    assert focused_record(browser) == ["Edit", "a"]
    press(browser, Keys.ENTER)
    page.wait_for_editor()
    press(browser, Keys.ESCAPE)
    browser.wait_until(lambda: focused_record(browser) == ["Edit", "a"], "the focus is lost")

    press(browser, Keys.TAB, Keys.TAB, Keys.ENTER)
    browser.answer_dialog("yes")
    page.message()
    assert focused_record(browser) == ["Edit", "b"]

    browser.driver.back()
    browser.wait_for_text("#keys :focus", "key 0")
    assert is_in_window(browser, "#keys :focus")


def test_back_returns_to_the_previous_key_and_asks_about_an_unsaved_edit(page):
    other, name, browser = page.new_table("lww"), page.new_table("lww"), page.browser
    page.client.table(name).set_many({"a": b"first", "b": b"second"})
    page.show(name)
    for key, value in (("a", "first"), ("b", "second")):
        page.buttons(key)[0].click()
        browser.wait_for_text("#records pre", value)
    page.choose_table(other)
    browser.wait_for_text("#keys-status", "empty")
    browser.driver.back()
    browser.wait_for_text("#records pre", "second")
    browser.wait_for_text("#keys [aria-current]", "b")

    page.buttons("Edit")[0].click()
    page.wait_for_editor()
    page.enter("mine")
    browser.driver.back()
    browser.answer_dialog("no")
    assert (page.text, browser.run("return location.search")) == ("mine", f"?table={name}&key=b")
    browser.driver.back()
    browser.answer_dialog("yes")
    browser.wait_for_text("#records pre", "first")


@pytest.mark.usefixtures("window")
def test_saved_dynamodb_item_stays_in_view_with_the_loaded_pages(page):
    browser = page.browser
    name = f"readings{browser.run('return screen.width')}"
    page.dynamodb("CreateTable", dynamodb_table(name, "user at:N"))
    for number in range(1, 121):
        item = {"user": {"S": "k"}, "at": {"N": str(number)}, "state": {"S": "open"}}
        page.dynamodb("PutItem", {"TableName": name, "Item": item})
    page.show(f"dynamodb.{name}", "k")
    load_more(browser, "First 100 items")
    load_more(browser, "120 items")
    page.buttons("Edit")[110].click()
    page.wait_for_editor()
    assert is_in_window(browser, ".editor textarea")
    page.save(page.text.replace("open", "paid"))
    assert browser.text("#records-status") == "120 items"
    assert browser.texts("#item-grid tr:has(:focus) .value") == ["k", "111", "paid"]
    assert is_in_window(browser, ":focus")
