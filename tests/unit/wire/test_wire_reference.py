"""The client-facing parts of the wire protocol reference match the code."""

import re
from pathlib import Path

import pytest

from kvorum.errors import BAD_REQUEST, OUT_OF_ORDER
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
def test_reference_documents_each_client_message(message: type[Message]) -> None:
    fields = ", ".join(message.__struct_fields__)
    row = f"- {message.__struct_config__.tag} `{message.__name__}`: {fields}"
    assert row in TEXT.splitlines(), f"write this row into wire.md: {row}"


def test_reference_documents_each_frame_kind() -> None:
    numbers = {name: value for name, value in vars(framing).items() if isinstance(value, int)}
    for name, number in numbers.items():
        if not name.startswith("PROTOCOL") and "BYTES" not in name:
            assert re.search(rf"\b0x{number:02x} {name}\b", TEXT, re.I), name


def test_reference_states_the_correct_header_sizes() -> None:
    for name, size in (
        ("PUT has", client_frames.PUT_HEAD_BYTES),
        ("GET has", client_frames.GET_HEAD_BYTES),
        ("PUT_OK has", client_frames.PUT_OK_HEAD_BYTES),
        ("GET_OK has", client_frames.GET_OK_HEAD_BYTES),
        ("REFUSED and UNKNOWN have", client_frames.FAILURE_HEAD_BYTES),
    ):
        assert f"\n{name} a head of {size} bytes" in TEXT


def test_reference_documents_each_error_code() -> None:
    codes = TEXT[TEXT.index("### Error codes") :]
    assert re.findall(r"^(\d+)\. ", codes, re.M) == [
        str(code) for code in range(BAD_REQUEST, OUT_OF_ORDER + 1)
    ]
