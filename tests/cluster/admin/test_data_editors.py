"""The editors of the data page store what the operator entered, and change nothing else."""

import json

import pytest

from kvorum import JSON, TEXT, Codec
from tests.support.fakes.dynamodb import table as dynamodb_table
from tests.support.mentions import assert_mentions
from tests.support.processes.data_page import shared_data_page
from tests.support.processes.http import ask
from tests.support.requirements import requires

pytestmark = requires("chromium")

LARGE_ID = b"731004118220093441"
EXACT = b"0.12345678901234567890"
RAW_JSON = Codec(bytes, bytes, "application/json")


@pytest.fixture(scope="module")
def page():
    with shared_data_page() as page:
        yield page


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
    page.enter(edited)
    page.browser.find(".editor .main").click()
    assert 'attribute "old"' in page.browser.answer_dialog("no")
    put({"old": {"N": "1"}, "concurrent": {"BOOL": True}})
    for answer in ("no", "yes"):
        assert "old" in stored()
        page.browser.find(".editor .main").click()
        assert "concurrent" in page.browser.answer_dialog("yes")
        assert 'removes the attribute "old"' in page.browser.answer_dialog(answer)
    assert_mentions(page.message(), "Saved", '"1.5"', '"dynamodb.orders"')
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
    browser.wait_for_text("#notice", f"Deleted {record}")
    assert not table.get("k").values


@pytest.mark.parametrize("resolution", ["lww", "atomic", "map"])
def test_save_does_not_replace_a_write_that_follows_its_check(page, resolution):
    name = page.new_table(resolution)
    table, write = page.client.table(name), writer_of(page, name, resolution)
    write(111)
    page.enter(page.open(name).replace("111", "333"))
    with page.delayed_write(page.browser.find(".editor .main").click):
        write(222)
        changed = table.get("k").values
    message = page.message()
    assert table.get("k").values == changed
    assert "not applied" in message
    assert page.save(is_warned=True).startswith("Saved")
    assert "333" in page.open(name)


def test_new_value_does_not_replace_a_write_that_follows_its_check(page):
    table = page.client.table(page.new_table("lww"))
    page.open(table.name, "Add a value")
    page.enter("mine")
    with page.delayed_write(page.browser.find(".editor .main").click):
        table.set("k", b"theirs")
    assert ("not applied" in page.message(), table.get("k").value) == (True, b"theirs")
    assert page.save(is_warned=True).startswith("Saved")


def test_delete_does_not_remove_a_write_that_follows_its_check(page):
    table = page.client.table(page.new_table("lww"))
    table.set("k", b"first")
    page.show(table.name, "k")
    page.buttons("Delete…")[0].click()
    with page.delayed_write(lambda: page.browser.answer_dialog("yes")):
        table.set("k", b"second")
    assert ("not applied" in page.message(), table.get("k").value) == (True, b"second")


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


def test_change_of_the_encoding_converts_the_text_or_is_refused(page):
    table, binary = page.client.table(page.new_table("lww")), bytes.fromhex("00ff01fe0d0a81")
    table.set("k", binary)
    assert page.open(table.name) == "AP8B/g0KgQ=="
    page.choose(".editor select", "text")
    assert '"text"' in page.error
    assert page.browser.find(".editor select").get_property("value") == "base64"
    page.choose(".editor select", "hex")
    assert (page.text, page.error) == (binary.hex(), "")
    assert "hex" in page.save("00f")
    assert page.save(binary.hex()).startswith("Nothing")
    assert table.get("k").value == binary

    page.open(table.name)
    page.choose(".editor select", "hex")
    page.enter("3132 3334")
    page.choose(".editor select", "text")
    assert page.text == "1234"
    page.choose(".editor select", "hex")
    assert page.text == "31323334"
    page.save()
    assert table.get("k").value == b"1234"


def test_invalid_json_is_refused_with_its_place(page):
    table = page.client.table(page.new_table("lww"), values=JSON)
    table.set("k", {"id": 7, "plan": "free"})
    page.open(table.name)
    for text, line, column in (
        ("[1,\n 2,]", 2, 4),
        ('{"id": 07}', 1, 9),
        ('{"id": 7} {}', 1, 11),
        ('{"id": NaN}', 1, 8),
        ("", 1, 1),
        ('{"id": 7, "plan": "pro",}', 1, 25),
    ):
        assert f"line {line}, column {column}." in page.save(text)
    assert page.browser.find(".editor textarea").get_property("selectionStart") == 24
    assert table.get("k").value == {"id": 7, "plan": "free"}
    page.save('{"id": 7, "plan": "pro"}')
    assert table.get("k").value == {"id": 7, "plan": "pro"}


def test_json_without_a_content_type_is_broken_only_after_a_question(page):
    table = page.client.table(page.new_table("lww"))
    table.set("k", b'{"id":7}')
    page.open(table.name)
    page.enter('{"id": 7,}')
    page.browser.find(".editor .main").click()
    assert "not JSON" in page.browser.answer_dialog("no")
    assert table.get("k").value == b'{"id":7}'
    page.browser.find(".editor .main").click()
    page.browser.answer_dialog("yes")
    page.message()
    assert table.get("k").value == b'{"id": 7,}'


@pytest.mark.parametrize("space", [b"", b" "])
def test_json_on_one_line_is_edited_indented_and_keeps_its_form(page, space):
    table = page.client.table(page.new_table("lww"))
    value = rb'{"z":_"open, \u00e9",_"1":_[%b,_{}]}'.replace(b"_", space) % EXACT
    table.set("k", value)
    text = page.open(table.name)
    assert text.encode() == b'{\n  "z": "open, \\u00e9",\n  "1": [\n    %b,\n    {}\n  ]\n}' % EXACT
    page.save(text.replace("open", "paid"))
    assert table.get("k").value == value.replace(b"open", b"paid")


def test_long_value_opens_at_its_beginning_in_a_high_editor(page):
    table = page.client.table(page.new_table("lww"))
    value = b"\xff" * 200_000
    table.set("k", value)
    text = page.open(table.name)
    textarea = page.browser.find(".editor textarea")
    assert [textarea.get_property(name) for name in ("selectionStart", "scrollTop")] == [0, 0]
    assert textarea.size["height"] > page.browser.run("return innerHeight") / 2
    page.save("AAAA" + text)
    assert table.get("k").value == bytes(3) + value


def test_lines_are_combined_with_their_repetitions_and_never_for_json(page):
    table = page.client.table(page.new_table("siblings"))
    for values, content_type in (((b"1", b"2"), "application/json"), ((b"[1]", b"[2]"), "")):
        table.delete("k")
        for value in values:
            table.put("k", value, context=None, content_type=content_type)
        page.open(table.name, "Merge")
        assert page.buttons("Use value 2")
        assert not page.buttons("Combine the lines of all values")

    table.set("k", b"pen\nbook\npen\n")
    table.put("k", b"book\nlamp\nlamp\n", context=None)
    page.open(table.name, "Merge")
    page.buttons("Combine the lines of all values")[0].click()
    page.save()
    assert table.get("k").values == (b"pen\nbook\npen\nlamp\nlamp\n",)


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_untouched_fields_keep_the_changes_of_another_client(page, resolution):
    table, browser = page.client.table(page.new_table(resolution)), page.browser
    table.set("k", b"first", ttl_seconds=600)
    page.open(table.name)
    table.touch("k", ttl_seconds=86_400)
    expiry = table.get("k").expires_at
    page.enter("mine")
    browser.find(".editor .main").click()
    browser.wait_for_text("dialog", "After saving")
    assert browser.texts("dialog pre") == ["first", "mine"]
    lifetimes = ("expires in 24 h", "expires in 23 h")
    assert [note.startswith(lifetimes) for note in browser.texts("dialog .small")] == [True, True]
    browser.answer_dialog("yes")
    page.message()
    assert (table.get("k").values, table.get("k").expires_at) == ((b"mine",), expiry)

    page.open(table.name)
    table.set("k", b"theirs", content_type="text/x-note")
    page.save(ttl="", is_warned=True)
    [stored] = table.get("k").siblings
    assert (stored.value, stored.content_type, stored.expiry) == (b"theirs", "text/x-note", 0)


def test_counter_is_not_changed_twice_after_a_lost_response(page):
    name, browser = page.new_table("counter"), page.browser
    counter = page.client.counters(name)["k"]
    counter.add(7)
    page.open(name)
    page.fail_next_write(is_applied=True)
    assert "may or may not" in page.save("107")
    assert page.save(is_warned=True).startswith("Nothing")
    assert counter.read() == 107

    # The page cannot tell this from a write that has reached only replicas that it did not read.
    page.open(name)
    page.fail_next_write(is_applied=False)
    assert "may or may not" in page.save("110")
    browser.find(".editor .main").click()
    assert "makes 110" in browser.answer_dialog("yes")
    page.message()
    assert counter.read() == 110


def test_new_key_and_sort_key_are_read_in_the_key_encoding(page):
    table, browser = page.client.table(page.new_table("lww")), page.browser
    page.show(table.name)
    page.choose("#encoding", "hex")
    browser.find("#add").click()
    assert browser.text("#new-key").count("in hex") == 2
    browser.find("#new-key-name").send_keys("ff0\n")
    browser.wait_for_text("#new-key #error", "hex")
    browser.find("#new-key-name").send_keys("2\t00\n")
    page.wait_for_editor()
    page.save("book")
    assert table.get(b"\xff\x02", sort_key=b"\0").value == b"book"
    assert not table.get("ff02", sort_key="00").values
    assert browser.texts("#keys button") == ["base64: /wI="]


@pytest.mark.parametrize("resolution", ["lww", "set", "map"])
def test_record_that_expires_during_an_edit_does_not_return(page, resolution):
    name = page.new_table(resolution)
    table = page.client.table(name)
    writer_of(page, name, resolution)(111)
    if resolution == "lww":
        # The editor reads the short lifetime when it opens, however slow the machine is.
        page.show(name, "k")
        page.browser.run(
            "const realFetch = fetch; window.fetch = async (...request) => {"
            " window.fetch = realFetch; const record = await (await realFetch(...request)).json();"
            " record.values[0].expiry_us = Date.now() * 1000; return Response.json(record); }"
        )
        page.buttons("Edit")[0].click()
        page.wait_for_editor()
    else:
        page.open(name)
    table.touch("k", ttl_seconds=1)
    page.browser.wait_until(lambda: not table.get("k").values, "the record does not expire")
    assert "expired" in page.save(page.text.replace("111", "333"))
    assert not table.get("k").values


def test_set_that_is_deleted_during_a_warning_does_not_return(page):
    name, browser = page.new_table("set"), page.browser
    tags = page.client.sets(name)["k"]
    tags.add(1)
    page.open(name)
    tags.add(2)
    page.enter("[1, 3]")
    browser.find(".editor .main").click()
    browser.wait_for_text("dialog", "After saving")
    page.client.table(name).delete("k")
    browser.answer_dialog("yes")
    assert_mentions(page.message(), "not applied", "deleted")
    assert tags.read() == set()


def test_warning_names_the_field_that_both_clients_changed_and_shows_the_result(page):
    name, browser = page.new_table("map"), page.browser
    cart = page.client.maps(name)["k"]
    cart.update({"book": 1, "pen": 1, "ink": 1})
    page.open(name)
    cart.update({"book": 2, "pen": 2})
    page.enter('{"book": 3, "pen": 1}')
    browser.find(".editor .main").click()
    browser.wait_for_text("dialog", 'the field "book".')
    shown = [json.loads(text) for text in browser.texts("dialog pre")]
    assert shown == [{"book": 2, "pen": 2, "ink": 1}, {"book": 3, "pen": 2}]
    browser.save_screenshot("changed-field")
    browser.answer_dialog("yes")
    page.message()
    assert cart.read() == shown[1]


def test_dynamodb_item_is_deleted_after_a_question_unless_it_has_changed(page):
    browser, numbers = page.browser, ("2", "10")
    page.dynamodb("CreateTable", dynamodb_table("visits", "user at:N"))

    def put(number, **attributes):
        item = {"user": {"S": "k"}, "at": {"N": number}, "tags": {"SS": ["b", "a"]}} | attributes
        page.dynamodb("PutItem", {"TableName": "visits", "Item": item})

    def stored():
        items = page.dynamodb("Scan", {"TableName": "visits", "ConsistentRead": True})["Items"]
        return tuple(item["at"]["N"] for item in items)

    for number in numbers:
        put(number)
    page.show("dynamodb.visits", "k")
    page.buttons("Delete…")[0].click()
    assert_mentions(browser.answer_dialog("no"), "item", '"2"', '"dynamodb.visits"')
    stale = {"table": "dynamodb.visits", "key": "k", "sort_key": "2"}
    stale |= {
        "context": ask(page.admin, "/api/records?table=dynamodb.visits&key=k").json()["records"][0][
            "context"
        ]
    }
    put("2", note={"S": "newer"})
    refused = ask(
        page.admin,
        "/api/item/delete",
        method="POST",
        body=json.dumps(stale).encode(),
        headers={"Content-Type": "application/json"},
    )
    assert (refused.json()["code"], stored()) == ("conflict", numbers)

    page.buttons("Delete…")[0].click()
    browser.answer_dialog("yes")
    assert "newer" in browser.answer_dialog("yes")
    assert page.message().startswith("Deleted")
    assert (stored(), browser.text("#records-status")) == (("10",), "1 item")
    page.buttons("Delete…")[0].click()
    browser.answer_dialog("yes")
    page.message()
    assert (stored(), browser.texts("#keys button")) == ((), [])
