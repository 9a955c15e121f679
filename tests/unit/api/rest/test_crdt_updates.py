"""The elements of sets and maps are stored and returned as an HTTP client has written them."""

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.api.rest.crdt_updates import encode_change
from kvorum.client.api.crdt_types import EXACT_JSON, set_change
from kvorum.client.arguments import JSON as JSON_CODEC
from kvorum.model.quorum import Resolution
from kvorum.wire.client_frames import CHANGE, TOMBSTONE
from tests.support.fakes.http_node import Client, problem
from tests.unit.api.rest.test_keys import JSON, MAP, NONE, SET, add_tables

NUMBERS = [
    b"12345678901234567.89", b"1.10", b"1234e56", b"1E-400", b"0.1000000000000000001", b"9" * 40,
    b'{"total":[98765432109876543.21]}',
]  # fmt: skip
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.floats(-1e308, 1e308),
    lambda values: st.lists(values, max_size=3) | st.dictionaries(st.text(), values, max_size=3),
    max_leaves=5,
)


@pytest.fixture
def client(client: Client) -> Client:
    add_tables(client.http.one)
    return client


def post(client: Client, path: str, body: bytes) -> None:
    assert client.ask("POST", path + NONE, body, **JSON).status == 204


def add_with_own_codec(client: Client, elements: bytes) -> None:
    raw = msgspec.json.decode(b"[%b]" % elements, type=list[msgspec.Raw])
    change = set_change(EXACT_JSON, raw, ())
    client.http.one.put(value=change, flags=TOMBSTONE | CHANGE, table=b"tags".ljust(8))


def test_set_holds_an_added_number_once_in_any_spelling(client: Client) -> None:
    post(client, SET, b'{"add": [0.00005, 5e-05, 19.90, 19.9, [1E3], [1000.0]]}')
    elements = json.loads(client.ask("GET", SET).body)
    assert sorted(elements, key=str) == [19.9, 0.00005, [1000.0]]


@pytest.mark.parametrize("number", [b"12345678901234567.89", b"1E-400", b"[0.10000000000000001]"])
def test_set_refuses_a_number_that_a_float_would_change(client: Client, number: bytes) -> None:
    reply = client.ask("POST", SET + NONE, b'{"add": [1, %b]}' % number, **JSON)
    assert problem(reply)["code"] == "bad_body"
    assert client.ask("GET", SET).status == 404


@pytest.mark.parametrize("number", NUMBERS)
@pytest.mark.parametrize(("path", "shown"), [(MAP, b'{"n":%b}'), (SET, b"[%b]")])
def test_number_keeps_its_text_in_gets_batches_and_listings(
    client: Client, path: str, shown: bytes, number: bytes
) -> None:
    if path == MAP:
        post(client, MAP, b'{"set": {"n": %b}}' % number)
    else:
        add_with_own_codec(client, number)
    assert client.ask("GET", path).body == shown % number + b"\n"
    table, batch = path.removesuffix("/keys/alice"), b'{"requests": [{"op":"get", "key":"alice"}]}'
    for reply in (
        client.ask("POST", f"{table}/batch", batch, **JSON),
        client.ask("GET", f"{table}/keys?key=alice&values=true"),
    ):
        assert b'"elements":' + shown % number in reply.body


@pytest.mark.parametrize("value", [b"1e999", b"[-1e999]", b'{"a": 1, "a": 2}', b'"\\ud800"'])
def test_value_that_could_not_be_read_back_is_refused(client: Client, value: bytes) -> None:
    for path, change in ((MAP, b'{"set": {"a": 1, "n": %b}}'), (SET, b'{"add": [1, %b]}')):
        reply = client.ask("POST", path + NONE, change % value, **JSON)
        assert problem(reply)["code"] == "bad_body"
        assert client.ask("GET", path).status == 404


@pytest.mark.parametrize(
    ("stored", "removed", "left"),
    [
        (b"999999999999999.88,999999999999999.89", b"999999999999999.89", b"999999999999999.88"),
        (b"12345678901234567.88", b"12345678901234567.89", b"12345678901234567.88"),
        (b"12345678901234568", b"12345678901234567.89", b"12345678901234568"),
        (b"0.1,0.1000000000000000001", b"0.1000000000000000001", b"0.1"),
        (b"0.1,0.1000000000000000001", b"0.1", b"0.1000000000000000001"),
        (b'1.5,1.50,15e-1,"1.5"', b"1.500", b'"1.5"'),
        (b"1000,1e3,1000.0,0,-0.0", b"10e2", b"0,-0.0"),
        (b'{"a":1.10,"b":2},1', b'{"b":2.0,"a":1.1}', b"1"),
        (b"1e-99999999999999999999,0", b"1e-99999999999999999999", b"0"),
        # Release 0.9.0 has stored these numbers as floats.
        (b"1.2345678901234568e+16,1", b"12345678901234567.89", b"1"),
        (b'["\xc3\xa9",0.1],1', b'["\\u00e9", 0.10000000000000001]', b"1"),
        (b"1.1,1.234e+59,0.0,1", b"1.10,1234e56,1e-400", b"1"),
    ],
)  # fmt: skip
def test_removal_takes_equal_numbers_and_those_that_an_earlier_release_rounded(
    client: Client, stored: bytes, removed: bytes, left: bytes
) -> None:
    add_with_own_codec(client, stored)
    post(client, SET, b'{"remove": [%b]}' % removed)
    assert client.ask("GET", SET).body == b"[%b]\n" % left


@pytest.mark.long
@given(VALUES)
def test_element_has_the_same_bytes_as_from_a_python_client(value: object) -> None:
    body = json.dumps({"add": [value]}, indent=1).encode()
    assert encode_change(body, Resolution.SET) == set_change(JSON_CODEC, [value], ())
