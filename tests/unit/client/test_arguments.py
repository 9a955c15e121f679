"""The client validates arguments before it sends a request, and explains what is wrong."""

from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvorum.client import results
from kvorum.client.api.crdt_types import counter_change
from kvorum.client.arguments import (
    BYTES,
    PutOptions,
    key_bytes,
    number_text,
    put_options,
    table_name,
    timeout_microseconds,
    ttl_microseconds,
)
from kvorum.client.listing import RangeWalk, range_query
from kvorum.client.net.addresses import Address, parse_address, parse_addresses
from kvorum.client.ops.control_requests import (
    make_create_table,
    make_drop_table,
    make_get_after,
    make_join_request,
    make_list_aside,
    make_member_change,
    make_set_table,
    make_trace_request,
    make_user_change,
)
from kvorum.client.ops.multi_request import Update, puts_of
from kvorum.client.ops.requests import make_delete, make_get, make_put
from kvorum.errors import BadContext, BadRequest, TooLarge
from kvorum.wire.client_frames import READ_FIRST, TOMBSTONE
from kvorum.wire.messages import TableDrop, TableSet


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:7402", Address("127.0.0.1", 7402)),
        ("example.org", Address("example.org", 7401)),
        ("[::1]:7402", Address("::1", 7402)),
        ("[::1]", Address("::1", 7401)),
    ],
)
def test_addresses(text: str, address: Address) -> None:
    assert parse_address(text) == address
    assert parse_address(str(address)) == address


@pytest.mark.parametrize("text", ["", ":7401", "a:b", "a:0", "a:70000", "::1", "[::1", "[::1]x"])
def test_addresses_that_are_none(text: str) -> None:
    with pytest.raises(BadRequest, match="address"):
        parse_address(text)


def test_several_addresses() -> None:
    both = [Address("a", 1), Address("b", 7401)]
    assert parse_addresses("a:1, b") == parse_addresses(["a:1", "b", "a:1"]) == both
    for given in ("a:1,b\r\n", "'a:1, b'", "'a:1','b'", "a:1,b,", ['"a:1"', " b "]):
        assert parse_addresses(given) == both
    for nothing in ([], "", '""', ","):
        with pytest.raises(BadRequest, match="no node address"):
            parse_addresses(nothing)
    with pytest.raises(BadRequest, match="addresses with commas"):
        parse_addresses("a:1 b:2")


@pytest.mark.parametrize("given", [None, ("127.0.0.1", 7401), b"127.0.0.1:7401", 7401])
def test_what_is_no_address_at_all_is_refused_as_such(given: Any) -> None:
    with pytest.raises(BadRequest, match="HOST:PORT"):
        parse_addresses(given)


def put(**changes: Any) -> Any:
    names = ("w", "durability", "sloppy", "retry", "ttl_seconds", "content_type")
    given = {"w": None, "durability": None, "sloppy": None, "retry": False} | changes
    options = put_options(**{name: given.pop(name) for name in names if name in given})
    return make_put(**({"table": "default", "key": "alice", "value": b""} | given), options=options)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"key": ""}, "the key is empty"),
        ({"key": None}, "a key must be bytes or str, not NoneType"),
        ({"key": "\ud800"}, "cannot be encoded as UTF-8"),
        ({"sort_key": 7}, "a sort key must be bytes or str"),
        ({"sort_key": 0}, "a sort key must be bytes or str"),
        ({"value": "text"}, "a value must be bytes, not str: pass value.encode()"),
        ({"value": {"a": 1}}, "a value must be bytes, not dict: .* values=kvorum.JSON"),
        ({"value": bytearray()}, r"a value must be bytes, not bytearray: pass bytes\(value\)"),
        ({"w": 1.5}, "w=1.5"),
        ({"w": 255}, "w=255"),
        ({"durability": "disk"}, "none, one, quorum or all"),
        ({"ttl_seconds": 0}, "ttl_seconds=0"),
        ({"ttl_seconds": float("nan")}, "ttl_seconds=nan"),
        ({"context": 1}, "a context must be the .context"),
        ({"content_type": 5}, "a content type must be a str, not int"),
        ({"content_type": "\ud800"}, "cannot be encoded as UTF-8"),
        ({"sloppy": "no"}, "sloppy='no': must be True, False or None"),
    ],
)
def test_bad_puts(changes: dict[str, Any], text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        put(**changes)


def test_what_no_frame_can_hold() -> None:
    for changes in ({"key": "k" * 65536}, {"sort_key": b"s" * 65536}, {"content_type": "t" * 256}):
        with pytest.raises(TooLarge):
            put(**changes)


def test_a_delete_without_a_context_asks_the_node_to_read_first() -> None:
    assert make_delete("t", "k").flags == TOMBSTONE | READ_FIRST
    assert make_delete("t", "k", b"c").flags == TOMBSTONE


def test_a_context_may_be_the_text_that_it_was_shown_as() -> None:
    stored = results.Stored(bytes(range(256)), (), 1, 1, b"")
    assert make_delete("t", "k", stored.context_text).context == stored.context
    with pytest.raises(BadContext, match=r"is invalid; pass the \.context_text"):
        make_delete("t", "k", "a+b/")
    with pytest.raises(BadContext, match="after is empty"):
        make_get_after("t", "k", b"", b"", None, None)


def test_durations() -> None:
    assert ttl_microseconds(0.5) == ttl_microseconds(timedelta(seconds=0.5)) == 500_000
    assert timeout_microseconds(2) == 2_000_000
    for seconds in (0, -1, 1e9):
        with pytest.raises(BadRequest, match="timeout_seconds"):
            timeout_microseconds(seconds)


def test_keys_and_names() -> None:
    assert key_bytes("ü") == "ü".encode()
    with pytest.raises(BadRequest, match="a table name must be"):
        table_name("")
    with pytest.raises(BadRequest, match="cannot be encoded as UTF-8"):
        table_name("\ud800")
    with pytest.raises(BadRequest, match="siblings, lww, set, map, counter or atomic"):
        make_create_table("t", {"resolution": "newest"})


@pytest.mark.parametrize(
    ("name", "wrong", "told"),
    [
        ("max_siblings", 0, "max_siblings=0"),
        ("sloppy", "no", "sloppy='no'"),
        *((name, 10**30, f"{name}=1000") for name in (
            "ttl_seconds", "max_siblings", "max_record_bytes",
        )),
    ],
)  # fmt: skip
def test_settings_that_no_table_can_have(name: str, wrong: Any, told: str) -> None:
    options: Any = {name: wrong}
    for ask in (make_create_table, make_set_table):
        with pytest.raises(BadRequest, match=told):
            ask("t", options)


def test_settings_that_tables_do_not_have_are_named() -> None:
    for options in ({"size": 5}, {"resolution": "lww"}):
        wrong: Any = options
        with pytest.raises(TypeError, match="allowed settings are r, w, durability"):
            make_set_table("t", wrong)


def test_a_table_is_told_by_its_id_or_what_is_printed_of_it() -> None:
    table_id = bytes.fromhex("8527f8ff4512f22d")
    for given, sent in ((None, b""), (table_id, table_id), (table_id.hex(), table_id)):
        question = make_drop_table("t", given)
        assert isinstance(question.query, TableDrop)
        assert question.query.table_id == sent
    wrongs: list[Any] = ["8527f8", "none", "", b"", b"short", 5]
    for wrong in wrongs:
        with pytest.raises(BadRequest, match="table_id="):
            make_drop_table("t", wrong)


@pytest.mark.parametrize("item", [("a",), "ab", "a", ("a", b"b", None, 1), 7])
def test_what_is_no_item_of_put_many(item: Any) -> None:
    (made,) = puts_of("t", [item])
    assert isinstance(made, BadRequest)
    assert "an item must be (key, value)" in str(made)


def test_a_time_to_live_can_be_taken_off_a_table() -> None:
    for given, sent in ((None, -1), (0, 0), (60, 60), (timedelta(minutes=1), 60)):
        question = make_set_table("t", {"ttl_seconds": given}).query
        assert isinstance(question, TableSet)
        assert question.ttl_seconds == sent


def test_programs_annotate_with_the_types_of_arguments_beside_those_of_results() -> None:
    names = "DurabilityName Items Key Lifetime MemberAction Merge PutItem PutItems Stored Table"
    assert [name for name in names.split() if not hasattr(results, name)] == []


class Number:
    """A third-party number type that is not a subclass of a built-in one, like ``numpy.int64``."""

    def __init__(self, number: float) -> None:
        self._number = number

    def __repr__(self) -> str:
        return str(self._number)

    def __float__(self) -> float:
        return float(self._number)


class Whole(Number):
    def __index__(self) -> int:
        return int(self._number)


class timedelta64:
    """A stand-in for a NumPy duration of 60 minutes, whose float value has no unit."""

    def __float__(self) -> float:
        return 60.0

    def astype(self, unit: str) -> Any:
        assert unit == "timedelta64[us]"
        return SimpleNamespace(item=lambda: timedelta(minutes=60))


WITH_WHOLE_NUMBERS: dict[str, Callable[[Any], Any]] = {
    "r": lambda given: make_get("t", "k", b"", given, None).r,
    "w": lambda given: put(w=given).options.w,
    "needed": lambda given: make_trace_request("t", "k", b"", None, None, given, b"").query.quorum,
    "limit": lambda given: RangeWalk(
        "t", range_query("k", None, None, False, None, None), given, BYTES
    ).next_page().query.limit,
    "limit of a page": lambda given: make_list_aside(1, b"", given).query.limit,
    "weight": lambda given: make_join_request("d", "d:1", "", given, 0).query.weight,
    "another weight": lambda given: make_member_change(
        "d", "set", "", None, given, False
    ).query.weight,
    "wall": lambda given: make_join_request("d", "d:1", "", 1, given).query.wall,
    "serial": lambda given: make_user_change("ann", "end", [], given).query.serial,
    "amount": lambda given: int(counter_change(given)),
    "requests": lambda given: make_set_table("t", {}, {"requests": given}).query.limits[0][1],
    "max_siblings": lambda given: make_set_table("t", {"max_siblings": given}).query.max_siblings,
}  # fmt: skip
WITH_NUMBERS: dict[str, Callable[[Any], Any]] = {
    "ttl_seconds": lambda given: put(ttl_seconds=given).options.ttl / 1e6,
    "timeout_seconds": lambda given: timeout_microseconds(given) / 1e6,
    "a table's": lambda given: make_set_table("t", {"ttl_seconds": given}).query.ttl_seconds,
}


@pytest.mark.parametrize("name", WITH_WHOLE_NUMBERS | WITH_NUMBERS)
def test_numbers_of_every_library_are_taken(name: str) -> None:
    take = (WITH_WHOLE_NUMBERS | WITH_NUMBERS)[name]
    for given in (3, Whole(3), Number(3), 3.0, Decimal(3)):
        assert repr(take(given)) in ("3", "3.0")
    with pytest.raises(BadRequest, match="'3': must be a number, not a string"):
        take("3")
    with pytest.raises(BadRequest, match=r"\[3\]: must be a number, not list"):
        take([3])


@pytest.mark.parametrize("name", WITH_WHOLE_NUMBERS)
def test_fractions_are_no_whole_numbers(name: str) -> None:
    for fraction in (1.5, Number(1.5)):
        with pytest.raises(BadRequest, match=r"1\.5"):
            WITH_WHOLE_NUMBERS[name](fraction)


def test_durations_of_every_library_are_taken() -> None:
    for given in (Number(1.5), Fraction(3, 2), Decimal("1.5"), timedelta(seconds=1.5)):
        assert ttl_microseconds(cast(Any, given)) == timeout_microseconds(cast(Any, given))
        assert ttl_microseconds(cast(Any, given)) == 1_500_000
    assert ttl_microseconds(cast(Any, timedelta64())) == 3_600_000_000


@pytest.mark.parametrize(
    ("given", "text"),
    [
        (Whole(5), "5"),
        (Decimal("1.50"), "1.50"),
        (1e-7, "0.0000001"),
        (1e22, "10000000000000000000000"),
        (" -0.5 ", "-0.5"),
    ],
)
def test_numbers_to_add_are_decimal_texts(given: Any, text: str) -> None:
    assert number_text(given) == text


@pytest.mark.parametrize("given", [True, None, "five", "1e5", float("inf"), float("nan"), [1]])
def test_what_cannot_be_added(given: Any) -> None:
    with pytest.raises(BadRequest, match="must be a decimal number"):
        number_text(given)


def test_attempts_may_be_any_number() -> None:
    get = make_get("t", "k", b"", None, None)
    Update(get, max, PutOptions(), cast(Any, Whole(3)))
    with pytest.raises(BadRequest, match="attempts='3': must be a number, not a string"):
        Update(get, max, PutOptions(), cast(Any, "3"))


def test_limits_are_a_mapping() -> None:
    with pytest.raises(BadRequest, match="limits=500: must be a dict such as"):
        make_set_table("t", {}, cast(Any, 500))


def test_large_numbers_stay_exact() -> None:
    most = (1 << 63) - 1
    assert counter_change(cast(Any, Decimal(most))) == b"%d" % most
    for nothing in (None, float("inf"), float("nan"), Decimal("nan"), 1 << 63):
        with pytest.raises(BadRequest, match="amount="):
            counter_change(cast(Any, nothing))
