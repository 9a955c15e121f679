"""Results and errors can be copied, and pickled for another process."""

import copy
import pickle
from collections.abc import Callable
from typing import Any, Final

import pytest

import kvorum
from kvorum import errors
from kvorum.client.arguments import BYTES
from kvorum.model.records.record import Value, pack_value
from kvorum.wire.client_frames import FOUND

COPIES: Final[dict[str, Callable[[Any], Any]]] = {
    "pickle": lambda given: pickle.loads(pickle.dumps(given)),
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
}
OWN: Final = kvorum.Codec(str.encode, bytes.decode, "text/x-own")


def found(codec: kvorum.Codec[Any]) -> kvorum.Found[Any]:
    versions = [
        Value(pack_value(b"d" * 16, 5, 7, b"p" * 16, False, b"text/plain", b'"book"')),
        Value(pack_value(b"e" * 16, 5, 0, b"q" * 16, True, b"", b"")),
    ]
    return kvorum.Found(versions, b"context", FOUND, 1, (1, 2), codec, b"alice")


ANSWERS: Final = {
    "bytes": found(BYTES),
    "text": found(kvorum.TEXT),
    "JSON": found(kvorum.JSON),
    "own": found(OWN),
    "record": kvorum.Record("alice", "", found(kvorum.JSON)),
    "sibling": found(kvorum.JSON).siblings[0],
    "codec": kvorum.JSON,
    "stored": kvorum.Stored(b"context", (kvorum.Ack(1, "disk", False),), 1, 1, b"id", ["book"]),
    "local": kvorum.LocalCopy((b"book",), True, False, True),
    "aside": kvorum.AsideCopy(b"id", b"alice", b"", found(BYTES).siblings, (2,), b"at", b"digest"),
    "table": kvorum.TableDescription("carts", b"id", 2, 2, "lww", "one", True, 0, 9, 1024),
}


@pytest.mark.parametrize("way", COPIES)
@pytest.mark.parametrize("name", ANSWERS)
def test_a_copy_of_an_answer_is_equal_to_it(name: str, way: str) -> None:
    answer = ANSWERS[name]
    copied = COPIES[way](answer)
    assert copied == answer
    assert hash(copied) == hash(answer)
    if isinstance(answer, kvorum.Found):
        assert (copied.values, copied.siblings) == (answer.values, answer.siblings)
        assert copied.put_ids == answer.put_ids


def test_what_is_read_in_another_way_is_another_answer() -> None:
    assert found(kvorum.JSON) != found(kvorum.TEXT)
    assert found(OWN) == found(kvorum.Codec(str.encode, bytes.decode, "text/x-own"))


@pytest.mark.parametrize("way", COPIES)
@pytest.mark.parametrize(
    "error",
    [
        errors.SiblingsError((b"book", b"pen"), b"context"),
        errors.UndecodableValue("no JSON", b"book", b"context"),
        errors.OutcomeUnknown("no answer", b"id"),
        errors.Throttled("too early", 5),
        errors.BadRequest("r=9"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_copy_of_an_error_says_and_carries_the_same(error: Exception, way: str) -> None:
    copied = COPIES[way](error)
    assert type(copied) is type(error)
    assert (str(copied), vars(copied)) == (str(error), vars(error))
