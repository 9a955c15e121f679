"""Histories that the linearizability checker must accept or reject."""

from typing import Any

import pytest

from kvorum.simulator.checks.linearizable import (
    ADD,
    NEVER,
    PUT,
    READ,
    Held,
    HistoryOperation,
    linearizability_error,
)

A: Held = (b"a", b"1")
B: Held = (b"b", b"2")


def put(state: Held, began: int, ended: int = NEVER, **fields: Any) -> HistoryOperation:
    put_id, value = state if state else (b"gone", None)
    return HistoryOperation(PUT, began, put_id, ended, value, **fields)


def read(seen: Held, began: int, ended: int) -> HistoryOperation:
    return HistoryOperation(READ, began, ended=ended, seen=seen)


def add(put_id: bytes, total: bytes, began: int, ended: int = NEVER) -> HistoryOperation:
    return HistoryOperation(ADD, began, put_id, ended, number=1, seen=(put_id, total))


# Each case has the writes in commit order, the clients' history, and whether it is linearizable.
CASES = {
    "a read sees the last put": ([A, B], [put(A, 0, 1), put(B, 2, 3), read(B, 4, 5)], True),
    "a read sees an older put": ([A, B], [put(A, 0, 1), put(B, 2, 3), read(A, 4, 5)], False),
    "a read beside a put sees either": (
        [A, B], [put(A, 0, 1), put(B, 2, 5), read(A, 3, 4)], True,
    ),
    "two reads beside a put turn back": (
        [A, B], [put(A, 0, 1), put(B, 2, 9), read(B, 3, 4), read(A, 5, 6)], False,
    ),
    "puts are written in the other order": ([B, A], [put(A, 0, 1), put(B, 2, 3)], False),
    "a put in doubt shows late": ([A], [put(A, 0), read(None, 5, 6), read(A, 7, 8)], True),
    "a put in doubt shows and is gone": ([A], [put(A, 0), read(A, 5, 6), read(None, 7, 8)], False),
    "a put that was told is not there": ([], [put(A, 0, 1)], False),
    "a refused put is there": (
        [A, B], [put(A, 0, 1), put(B, 2, 3, refused=True, seen=A, condition=(None,))], False,
    ),
    "a delete in doubt shows": ([A, None], [put(A, 0, 1), put(None, 2), read(None, 5, 6)], True),
    "both were told that they came first": (
        [A, B], [put(A, 0, 5, condition=(None,)), put(B, 1, 6, condition=(None,))], False,
    ),
    "the second is refused": (
        [A],
        [put(A, 0, 5, condition=(None,)), put(B, 1, 6, condition=(None,), refused=True, seen=A)],
        True,
    ),
    "it is refused for nothing": ([], [put(B, 1, 6, condition=(None,), refused=True)], False),
    "it is refused before anything was there": (
        [A], [put(B, 0, 1, condition=(None,), refused=True, seen=A), put(A, 2, 3)], False,
    ),
    "additions count": (
        [(b"a", b"1"), (b"b", b"2")], [add(b"a", b"1", 0, 5), add(b"b", b"2", 1, 4)], True,
    ),
    "an addition is lost": (
        [(b"a", b"1"), (b"b", b"1")], [add(b"a", b"1", 0, 5), add(b"b", b"1", 1, 4)], False,
    ),
    "one in doubt counts twice": (
        [(b"a", b"1"), (b"a", b"2"), (b"b", b"3")], [add(b"a", b"1", 0), add(b"b", b"3", 1, 4)],
        False,
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_checker_accepts_only_linearizable_histories(case: str) -> None:
    written, history, expected = CASES[case]
    writes = [(state[0] if state else b"gone", state) for state in written]
    assert (linearizability_error(writes, history) == "") is expected
