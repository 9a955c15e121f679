"""Encoding and decoding of control messages, including malformed input."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.wire.codec import MessageInvalid, decode_control, decode_hello, decode_reply, encode
from kvorum.wire.framing import CONTROL, HELLO, LENGTH_BYTES, REJECT, WELCOME, FrameReader
from kvorum.wire.messages import (
    Hello,
    Message,
    Reject,
    StoreStart,
    TableAnswer,
    TableQuery,
    TablesUpdated,
    Welcome,
)
from tests.golden.samples import CONTROL_MESSAGES

START = StoreStart(b"a store!", 3, b"a nonce!")
HELLO_MESSAGE = Hello(1, 1, "data", b"cluster!", 1, 2, START, 5, "kvorum", 7)
WELCOME_MESSAGE = Welcome(1, b"cluster!", 2, "b", START, 5)


def payload_of(framed: bytes) -> bytes:
    (payload,) = FrameReader().feed(framed)
    return payload


@pytest.mark.parametrize("message", CONTROL_MESSAGES, ids=lambda message: type(message).__name__)
def test_control_message_round_trips(message: Message) -> None:
    assert decode_control(payload_of(encode(message))) == message


def test_handshake_messages_have_their_own_frame_kinds() -> None:
    assert decode_hello(payload_of(encode(HELLO_MESSAGE))) == HELLO_MESSAGE
    assert decode_reply(payload_of(encode(WELCOME_MESSAGE))) == WELCOME_MESSAGE
    reject = Reject("version", "this node speaks version 1, not 9")
    assert decode_reply(payload_of(encode(reject))) == reject
    kinds = [encode(message)[LENGTH_BYTES] for message in (HELLO_MESSAGE, WELCOME_MESSAGE, reject)]
    assert kinds == [HELLO, WELCOME, REJECT]
    assert encode(TablesUpdated(1))[LENGTH_BYTES] == CONTROL


def test_extra_fields_from_a_newer_node_are_ignored() -> None:
    newer = msgspec.msgpack.encode([13, 1, None, False, [], None, "and", ["what", "not"]])
    assert decode_control(bytes((CONTROL,)) + newer) == TablesUpdated(1)


def test_fields_that_an_older_node_lacks_take_their_defaults() -> None:
    older = msgspec.msgpack.encode([25, 9, []])
    assert decode_control(bytes((CONTROL,)) + older) == TableAnswer(9, [])


GARBAGE = {
    "nothing": b"",
    "only its kind": b"\x20",
    "an unknown tag": b"\x20" + msgspec.msgpack.encode([99, 1]),
    "too few fields": b"\x20" + msgspec.msgpack.encode([13]),
    "a wrong type": b"\x20" + msgspec.msgpack.encode([13, "one"]),
    "bytes behind it": b"\x20" + msgspec.msgpack.encode([13, 1]) + b"\0",
    "text that is no UTF-8": payload_of(encode(TableQuery(1, "abc"))).replace(b"abc", b"a\xffc"),
    "arrays without end": b"\x20\x93\x0d\x01" + b"\x91" * 100_000,
    "four billion fields": b"\x20\xdd\xff\xff\xff\xff\x0d\x01",
}


@pytest.mark.parametrize("payload", GARBAGE.values(), ids=GARBAGE.keys())
def test_malformed_payload_is_rejected(payload: bytes) -> None:
    with pytest.raises(MessageInvalid):
        decode_control(payload)
    for kind, decode in ((HELLO, decode_hello), (WELCOME, decode_reply), (REJECT, decode_reply)):
        with pytest.raises(MessageInvalid):
            decode(bytes((kind,)) + payload[1:])


def test_message_of_an_unexpected_kind_is_rejected() -> None:
    for decode in (decode_hello, decode_reply):
        with pytest.raises(MessageInvalid):
            decode(payload_of(encode(TablesUpdated(1))))
    with pytest.raises(MessageInvalid, match="a control message was expected"):
        decode_control(payload_of(encode(HELLO_MESSAGE)))
    with pytest.raises(MessageInvalid, match="is it a kvorum node"):
        decode_reply(b"HTTP/1.1 400 Bad Request")


@given(st.sampled_from(CONTROL_MESSAGES), st.data())
def test_corrupted_message_is_decoded_or_rejected_without_a_crash(
    message: Message, data: st.DataObject
) -> None:
    mangled = bytearray(payload_of(encode(message)))
    for _ in range(data.draw(st.integers(1, 4))):
        mangled[data.draw(st.integers(0, len(mangled) - 1))] = data.draw(st.integers(0, 255))
    end = data.draw(st.sampled_from([len(mangled), len(mangled) - 1, len(mangled) // 2]))
    for decode in (decode_control, decode_hello, decode_reply):
        try:
            decode(bytes(mangled[:end]))
        except MessageInvalid:
            continue
