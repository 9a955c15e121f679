"""Error handling, retries, batching and resumption in ``kvorum import``."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from time import time_ns
from typing import Any, cast

import pytest

from kvorum.client.sync_client import Client
from kvorum.errors import (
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
from kvorum.importer import writer
from kvorum.importer.readers import BadRow
from kvorum.importer.resume_point import CountedFile, ResumePoint
from kvorum.importer.row_mapping import Row, RowValue
from kvorum.importer.writer import GROUP_ROWS, STEP_BYTES, WINDOW, ImportProgress, RowWriter
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY


class FailingClient:
    """A client that fails the first requests with the given errors, and accepts all later ones."""

    def __init__(self, *errors: KvorumError) -> None:
        self.runtime = self
        self.errors = list(errors)
        self.accepted: list[tuple[bytes, bytes]] = []  # The key and value of each accepted put.
        self.ttls: list[int] = []
        self.progress_counts: list[int] = []
        self.messages: list[str] = []
        self.answers_at_once = False
        self.pauses_us: list[int] = []

    def now(self) -> int:
        return sum(self.pauses_us)

    def sleep(self, duration: int) -> None:
        self.pauses_us.append(duration)

    def run_many(self, requests: Iterable[Any], return_exceptions: bool, window: int) -> list[Any]:
        answers: list[Any] = []
        for put in requests:
            if self.errors:
                error = self.errors.pop(0)
                answers.append(error)
                if self.answers_at_once:
                    put.fail(error)
            else:
                self.accepted.append((put.partition_key, put.value))
                self.ttls.append(put.options.ttl)
                answers.append(())
        return answers


def rows(*keys: bytes, data: bytes = b"v", first: int = 7) -> list[Row]:
    return [Row(line, key, b"", [RowValue(data, "", 0)]) for line, key in enumerate(keys, first)]


def make_writer(client: FailingClient) -> RowWriter:
    return RowWriter(
        cast(Client, client),
        "default",
        False,
        ImportProgress(),
        client.progress_counts.append,
        client.messages.append,
    )


def test_rejected_row_is_recorded_and_other_rows_are_written() -> None:
    row_writer = make_writer(FailingClient(TooLarge("the value has 9 bytes")))
    assert row_writer.write(iter(rows(b"a", b"b", b"c")))
    assert (row_writer.done.written, row_writer.done.failed, row_writer.done.line) == (2, 1, 9)
    assert row_writer.done.problems == [(7, "the value has 9 bytes")]
    assert not row_writer.write(iter([]))


def test_missing_permission_or_unknown_table_aborts_the_import() -> None:
    row_writer = make_writer(FailingClient(NotAllowed("you may not write here")))
    with pytest.raises(CommandFailed, match="line 7: you may not"):
        row_writer.write(iter(rows(b"a", b"b")))
    assert row_writer.done.line == 0, "they are written again"
    with pytest.raises(UnknownTable):
        make_writer(FailingClient(UnknownTable("there is no such table"))).write(iter(rows(b"a")))


@pytest.mark.parametrize(
    "error",
    [Overloaded("full"), QuorumNotMet("too few"), NoNodeReachable("gone"), OutcomeUnknown("late")],
)
def test_transient_errors_are_retried_with_backoff_until_a_timeout(error: KvorumError) -> None:
    client = FailingClient(*[error] * 4)
    row_writer = make_writer(client)
    assert row_writer.write(iter(rows(b"a", b"b")))
    assert sorted(client.accepted) == [(b"a", b"v"), (b"b", b"v")]
    assert client.pauses_us == [100_000, 200_000, 400_000], "rows are tried one after the other"
    client = FailingClient(*[error] * 1000)
    with pytest.raises(CommandFailed, match=f"line 7: .*: {error}"):
        make_writer(client).write(iter(rows(b"a")))
    assert client.now() // 1_000_000 == 60


def test_import_waits_longer_after_its_first_write() -> None:
    client = FailingClient()
    row_writer = make_writer(client)
    assert row_writer.write(iter(rows(b"a")))
    client.errors = [QuorumNotMet("too few")] * 1000
    with pytest.raises(CommandFailed, match="too few"):
        row_writer.write(iter(rows(b"b")))
    assert client.now() // 1_000_000 == 600


def test_long_stall_and_recovery_are_reported() -> None:
    client = FailingClient(*[QuorumNotMet("too few")] * 5)
    assert make_writer(client).write(iter(rows(b"a")))
    assert client.messages == []
    client = FailingClient(*[QuorumNotMet("too few")] * 30)
    assert make_writer(client).write(iter(rows(b"a")))
    assert client.messages == [
        "waiting for the cluster: too few",
        "the cluster is accepting writes again",
    ]


def test_import_pauses_when_overloaded_or_throttled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "GROUP_ROWS", 2)
    client = FailingClient(Overloaded("full"), Throttled("over the limit", 700))
    client.answers_at_once = True
    row_writer, input_rows = make_writer(client), iter(rows(b"a", b"b", b"c", b"d"))
    assert row_writer.write(input_rows)
    assert sorted(client.accepted) == [(b"a", b"v"), (b"b", b"v")]
    assert row_writer.write(input_rows)
    assert len(client.accepted) == 4
    client.errors = [Throttled("over the limit", 700)]
    assert row_writer.write(iter(rows(b"e")))
    assert client.pauses_us == [100_000, 700_000]


def test_retried_row_does_not_overwrite_a_later_row_with_the_same_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(writer, "GROUP_ROWS", 1)
    client = FailingClient(Overloaded("full"), Overloaded("full"))
    row_writer = make_writer(client)
    assert row_writer.write(iter([*rows(b"a", b"b"), *rows(b"a", data=b"last", first=9)]))
    assert client.accepted == [(b"a", b"last"), (b"b", b"v")]


def test_import_preserves_expiry_times() -> None:
    moment = time_ns() // 1000 + 3_600_000_001
    row = Row(7, b"a", b"", [RowValue(b"v", "", moment)])
    client = FailingClient()
    assert make_writer(client).write(iter([row]))
    assert client.ttls == [ABSOLUTE_EXPIRY + moment]


def test_batch_size_is_bounded_and_the_last_duplicate_key_wins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = FailingClient()
    row_writer = make_writer(client)
    input_rows: Iterator[Row | BadRow]
    input_rows = iter([*rows(b"a", b"b"), BadRow(9, "no key"), *rows(b"a", data=b"last", first=10)])
    assert row_writer.write(input_rows)
    assert client.accepted == [(b"a", b"last"), (b"b", b"v")]
    assert (
        row_writer.done.written,
        row_writer.done.failed,
        row_writer.done.replaced,
        row_writer.done.line,
    ) == (2, 1, 1, 10)
    monkeypatch.setattr(writer, "STEP_SECONDS", 3600)
    many = [b"%d" % number for number in range(WINDOW + GROUP_ROWS)]
    assert row_writer.write(iter(rows(*many)))
    assert client.progress_counts[-2:] == [2 + GROUP_ROWS] * 2
    large = iter(rows(b"a", b"b", b"c", data=b"x" * (STEP_BYTES // 2 + 1)))
    assert row_writer.write(large)
    assert row_writer.done.line == 8
    monkeypatch.setattr(writer, "STEP_SECONDS", 0)
    assert row_writer.write(iter(rows(*many)))
    assert row_writer.done.line == 6 + GROUP_ROWS


def test_rows_before_a_parse_error_are_written() -> None:
    def broken() -> Any:
        yield from rows(b"a")
        raise CommandFailed("line 8: is a quote missing?")

    client = FailingClient()
    with pytest.raises(CommandFailed, match="quote"):
        make_writer(client).write(broken())
    assert client.accepted == [(b"a", b"v")]


def test_import_can_resume_if_the_rows_already_imported_are_unchanged(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    path = tmp_path / "table.csv"
    path.write_bytes(b"0123456789")
    resume_point = ResumePoint(str(path), b"table")
    with path.open("rb") as file:
        assert resume_point.find(file) == (None, False)
        counted = CountedFile(file)
        assert counted.read(5) == b"01234"
        done = ImportProgress(3, 2, 0, 1, [(2, "the key is empty")])
        resume_point.note(done, counted)
        assert not resume_point.is_saved, "most imports end soon"
        resume_point.write()
    for content, expected in (
        (b"0123456789", (done, False)),
        (b"01234, and more", (done, False)),
        (b"x123456789", (None, True)),
        (b"0123", (None, True)),
    ):
        path.write_bytes(content)
        with path.open("rb") as file:
            assert ResumePoint(str(path), b"table").find(file) == expected
            assert ResumePoint(str(path), b"another table").find(file) == (None, False)
            assert file.read() == content
    resume_point.remove()
    assert not resume_point.is_saved
    assert not list((tmp_path / "state" / "kvorum" / "imports").iterdir())
