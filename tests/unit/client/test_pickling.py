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

COPY_METHODS: Final[dict[str, Callable[[Any], Any]]] = {
    "pickle": lambda given: pickle.loads(pickle.dumps(given)),
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
}
CUSTOM_CODEC: Final = kvorum.Codec(str.encode, bytes.decode, "text/x-own")


def read_result(codec: kvorum.Codec[Any]) -> kvorum.Found[Any]:
    versions = [
        Value(pack_value(b"d" * 16, 5, 7, b"p" * 16, False, b"text/plain", b'"book"')),
        Value(pack_value(b"e" * 16, 5, 0, b"q" * 16, True, b"", b"")),
    ]
    return kvorum.Found(versions, b"context", FOUND, 1, (1, 2), codec, b"alice")


RESULTS: Final = {
    "bytes": read_result(BYTES),
    "text": read_result(kvorum.TEXT),
    "JSON": read_result(kvorum.JSON),
    "own": read_result(CUSTOM_CODEC),
    "record": kvorum.Record("alice", "", read_result(kvorum.JSON)),
    "sibling": read_result(kvorum.JSON).siblings[0],
    "codec": kvorum.JSON,
    "stored": kvorum.Stored(b"context", (kvorum.Ack(1, "disk", False),), 1, 1, b"id", ["book"]),
    "local": kvorum.LocalCopy((b"book",), True, False, True),
    "aside": kvorum.AsideCopy(
        b"id", b"alice", b"", read_result(BYTES).siblings, (2,), b"at", b"digest"
    ),
    "table": kvorum.TableDescription("carts", b"id", 2, 2, "lww", "one", True, 0, 9, 1024),
}


@pytest.mark.parametrize("way", COPY_METHODS)
@pytest.mark.parametrize("name", RESULTS)
def test_copied_or_pickled_result_equals_the_original(name: str, way: str) -> None:
    result = RESULTS[name]
    copied = COPY_METHODS[way](result)
    assert copied == result
    assert hash(copied) == hash(result)
    if isinstance(result, kvorum.Found):
        assert (copied.values, copied.siblings) == (result.values, result.siblings)
        assert copied.put_ids == result.put_ids


def test_results_with_different_codecs_are_unequal() -> None:
    assert read_result(kvorum.JSON) != read_result(kvorum.TEXT)
    assert read_result(CUSTOM_CODEC) == read_result(
        kvorum.Codec(str.encode, bytes.decode, "text/x-own")
    )


@pytest.mark.parametrize("way", COPY_METHODS)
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
def test_copied_or_pickled_error_keeps_its_message_and_attributes(
    error: Exception, way: str
) -> None:
    copied = COPY_METHODS[way](error)
    assert type(copied) is type(error)
    assert (str(copied), vars(copied)) == (str(error), vars(error))
