"""Error handling, retries, batching and resumption in ``kvorum import``."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from time import time_ns
from typing import Any, cast

import pytest

from kvorum.cli.importer import writer
from kvorum.cli.importer.readers import BadRow
from kvorum.cli.importer.resume_point import CountedFile, ResumePoint
from kvorum.cli.importer.row_mapping import Row, RowValue
from kvorum.cli.importer.writer import GROUP_ROWS, STEP_BYTES, WINDOW, ImportProgress, RowWriter
from kvorum.client.sync_client import Client
from kvorum.errors import (
    BadRequest,
    CommandFailed,
    KvorumError,
    NoNodeReachable,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Throttled,
    TooLarge,
    UnknownTable,
)
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY


class Refusing:
    """A client that fails the first requests with the given errors, and accepts all later ones."""

    def __init__(self, *errors: KvorumError) -> None:
        self.errors = list(errors)
        self.granted: list[tuple[bytes, bytes]] = []  # The key and value of each accepted put.
        self.lifetimes: list[int] = []
        self.shown: list[int] = []
        self.said: list[str] = []
        self.answers_at_once = False

    def _run_many(self, made: Iterable[Any], return_exceptions: bool, window: int) -> list[Any]:
        answers: list[Any] = []
        for put in made:
            if self.errors:
                error = self.errors.pop(0)
                answers.append(error)
                if self.answers_at_once:
                    put.fail(error)
            else:
                self.granted.append((put.partition_key, put.value))
                self.lifetimes.append(put.options.ttl)
                answers.append(())
        return answers


def rows(*keys: bytes, data: bytes = b"v", first: int = 7) -> list[Row]:
    return [Row(line, key, b"", [RowValue(data, "", 0)]) for line, key in enumerate(keys, first)]


def loading(client: Refusing) -> RowWriter:
    return RowWriter(
        cast(Client, client),
        "default",
        False,
        ImportProgress(),
        client.shown.append,
        client.said.append,
    )


def test_a_row_that_is_refused_is_noted_and_the_others_are_written() -> None:
    one = loading(Refusing(TooLarge("the value has 9 bytes")))
    assert one.write(iter(rows(b"a", b"b", b"c")))
    assert (one.done.written, one.done.failed, one.done.line) == (2, 1, 9)
    assert one.done.problems == [(7, "the value has 9 bytes")]
    assert not one.write(iter([]))


def test_a_user_without_the_right_to_write_ends_the_import() -> None:
    one = loading(Refusing(NotAllowed("you may not write here")))
    with pytest.raises(CommandFailed, match="line 7: you may not"):
        one.write(iter(rows(b"a", b"b")))
    assert one.done.line == 0, "they are written again"
    with pytest.raises(UnknownTable):
        loading(Refusing(UnknownTable("there is no such table"))).write(iter(rows(b"a")))


@pytest.mark.parametrize(
    "error",
    [Overloaded("full"), QuorumNotMet("too few"), NoNodeReachable("gone"), OutcomeUnknown("late")],
)
def test_a_cluster_that_takes_nothing_now_is_waited_for(
    monkeypatch: pytest.MonkeyPatch, error: KvorumError
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(writer, "sleep", pauses.append)
    client = Refusing(*[error] * 4)
    one = loading(client)
    assert one.write(iter(rows(b"a", b"b")))
    assert sorted(client.granted) == [(b"a", b"v"), (b"b", b"v")]
    assert pauses == [0.1, 0.2, 0.4], "one row after the other is tried until one is taken"
    monkeypatch.setattr(writer, "FIRST_WRITE_TIMEOUT_SECONDS", -60)
    with pytest.raises(CommandFailed, match=f"line 7: .*: {error}"):
        loading(Refusing(error)).write(iter(rows(b"a")))


def test_who_waits_for_long_is_told_why_and_when_it_is_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(writer, "REPORT_STALL_AFTER_SECONDS", 0)
    monkeypatch.setattr(writer, "sleep", lambda _: None)
    client = Refusing(*[QuorumNotMet("too few")] * 3)
    assert loading(client).write(iter(rows(b"a")))
    assert client.said == [
        "waiting for the cluster: too few",
        "the cluster is accepting writes again",
    ]


def test_no_more_rows_are_sent_where_some_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(writer, "sleep", pauses.append)
    monkeypatch.setattr(writer, "GROUP_ROWS", 2)
    client = Refusing(Overloaded("full"), Throttled("over the limit", 700))
    client.answers_at_once = True
    one, given = loading(client), iter(rows(b"a", b"b", b"c", b"d"))
    assert one.write(given)
    assert sorted(client.granted) == [(b"a", b"v"), (b"b", b"v")]
    assert one.write(given)
    assert len(client.granted) == 4
    client.errors = [Throttled("over the limit", 700)]
    assert one.write(iter(rows(b"e")))
    assert pauses == [0.1, 0.7]


def test_a_row_that_is_taken_late_does_not_replace_a_later_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(writer, "sleep", lambda _: None)
    monkeypatch.setattr(writer, "GROUP_ROWS", 1)
    client = Refusing(Overloaded("full"), Overloaded("full"))
    one = loading(client)
    assert one.write(iter([*rows(b"a", b"b"), *rows(b"a", data=b"last", first=9)]))
    assert client.granted == [(b"a", b"last"), (b"b", b"v")]


def test_a_value_expires_at_the_moment_that_the_file_names() -> None:
    moment = time_ns() // 1000 + 3_600_000_001
    row = Row(7, b"a", b"", [RowValue(b"v", "", moment)])
    client = Refusing()
    assert loading(client).write(iter([row]))
    assert client.lifetimes == [ABSOLUTE_EXPIRY + moment]
    older = BadRequest(f"a time to live of {ABSOLUTE_EXPIRY + moment} us; at most 1")
    client = Refusing(older, older)
    assert loading(client).write(iter([row, Row(8, b"b", b"", row.values)]))
    assert len(client.lifetimes) == 2
    for ttl in client.lifetimes:
        assert 0 < ttl <= 3_600_000_001, "a node that is too old for a moment has a time to live"


def test_a_step_is_bounded_and_of_equal_keys_the_later_row_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = Refusing()
    one = loading(client)
    given: Iterator[Row | BadRow]
    given = iter([*rows(b"a", b"b"), BadRow(9, "no key"), *rows(b"a", data=b"last", first=10)])
    assert one.write(given)
    assert client.granted == [(b"a", b"last"), (b"b", b"v")]
    assert (one.done.written, one.done.failed, one.done.replaced, one.done.line) == (2, 1, 1, 10)
    monkeypatch.setattr(writer, "STEP_SECONDS", 3600)
    many = [b"%d" % number for number in range(WINDOW + GROUP_ROWS)]
    assert one.write(iter(rows(*many)))
    assert client.shown[-2:] == [2 + GROUP_ROWS] * 2
    large = iter(rows(b"a", b"b", b"c", data=b"x" * (STEP_BYTES // 2 + 1)))
    assert one.write(large)
    assert one.done.line == 8
    monkeypatch.setattr(writer, "STEP_SECONDS", 0)
    assert one.write(iter(rows(*many)))
    assert one.done.line == 6 + GROUP_ROWS


def test_rows_before_a_place_that_cannot_be_read_are_written() -> None:
    def broken() -> Any:
        yield from rows(b"a")
        raise CommandFailed("line 8: is a quote missing?")

    client = Refusing()
    with pytest.raises(CommandFailed, match="quote"):
        loading(client).write(broken())
    assert client.granted == [(b"a", b"v")]


def test_a_mark_holds_as_long_as_what_was_read_is_the_same(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    path = tmp_path / "table.csv"
    path.write_bytes(b"0123456789")
    mark = ResumePoint(str(path), b"table")
    with path.open("rb") as file:
        assert mark.find(file) == (None, False)
        counted = CountedFile(file)
        assert counted.read(5) == b"01234"
        done = ImportProgress(3, 2, 0, 1, [(2, "the key is empty")])
        mark.note(done, counted)
        assert not mark.is_saved, "most imports end soon"
        mark.write()
    for content, found in (
        (b"0123456789", (done, False)),
        (b"01234, and more", (done, False)),
        (b"x123456789", (None, True)),
        (b"0123", (None, True)),
    ):
        path.write_bytes(content)
        with path.open("rb") as file:
            assert ResumePoint(str(path), b"table").find(file) == found
            assert ResumePoint(str(path), b"another table").find(file) == (None, False)
            assert file.read() == content
    mark.remove()
    assert not mark.is_saved
    assert not list((tmp_path / "state" / "kvorum" / "imports").iterdir())
