"""The client-facing parts of the wire protocol reference match the code."""

import re
from pathlib import Path

import pytest

from kvorum.errors import BAD_REQUEST, CONFLICT
from kvorum.wire import client_frames, framing
from kvorum.wire.messages import (
    ControlRefused,
    Message,
    Reject,
    TableAnswer,
    TableQuery,
    TopologyAnswer,
    TopologyQuery,
    Welcome,
)

TEXT = (Path(__file__).parents[3] / "docs" / "reference" / "wire.md").read_text()


@pytest.mark.parametrize(
    "message",
    [Welcome, Reject, ControlRefused, TopologyQuery, TopologyAnswer, TableQuery, TableAnswer],
)
def test_a_message_that_clients_use_has_its_row(message: type[Message]) -> None:
    fields = ", ".join(message.__struct_fields__)
    row = f"| {message.__struct_config__.tag} | `{message.__name__}` | {fields} |"
    assert row in TEXT.splitlines(), f"write this row into wire.md: {row}"


def test_each_kind_has_its_row() -> None:
    numbers = {name: each for name, each in vars(framing).items() if isinstance(each, int)}
    for name, number in numbers.items():
        if not name.startswith("PROTOCOL") and "BYTES" not in name:
            assert re.search(rf"^\| 0x{number:02x} \| {name} \|", TEXT, re.M | re.I), name


def test_heads_have_the_length_that_is_said() -> None:
    for name, size in (
        ("PUT has", client_frames.PUT_HEAD_BYTES),
        ("GET has", client_frames.GET_HEAD_BYTES),
        ("PUT_OK has", client_frames.PUT_OK_HEAD_BYTES),
        ("GET_OK has", client_frames.GET_OK_HEAD_BYTES),
        ("REFUSED and UNKNOWN have", client_frames.FAILURE_HEAD_BYTES),
    ):
        assert f"\n{name} a head of {size} bytes" in TEXT


def test_each_code_has_its_row() -> None:
    codes = TEXT[TEXT.index("| Code |") :]
    assert re.findall(r"^\| (\d+) \|", codes, re.M) == [
        str(code) for code in range(BAD_REQUEST, CONFLICT + 1)
    ]
