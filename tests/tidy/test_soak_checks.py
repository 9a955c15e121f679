"""The checks of the soak test reject wrong histories and leaks, and accept a slow machine."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.support.soak import native
from tests.support.soak.deliveries import GrowingFile, StreamDeliveries
from tests.support.soak.expectations import (
    ExpectedCount,
    ExpectedExpiry,
    ExpectedNumbers,
    Outcome,
    differences,
)
from tests.support.soak.journal import Journal
from tests.support.soak.resources import MB, Sample, Usage, growth_problems
from tests.support.soak.transactions import Transactions

OK, REFUSED, UNKNOWN = Outcome


def kinds(problems: Iterable[str]) -> str:
    """Return the first word of each problem."""
    return " ".join(problem.split()[0] for problem in problems)


@pytest.fixture
def journal(tmp_path: Path) -> Iterator[Journal]:
    with closing(Journal(tmp_path / "history")) as journal:
        yield journal


@pytest.mark.parametrize("is_register", [False, True])
@pytest.mark.parametrize(
    ("writes", "found", "problems"),
    [
        ([], [1], ""),
        ([], [], "lost"),
        ([], [1, 1], "duplicate"),
        ([(2, [1], OK)], [2], ""),
        ([(2, [1], OK)], [1], "unexpected lost"),
        ([(None, [1], OK)], [1], "unexpected"),
        ([(2, [1], REFUSED)], [2], "unexpected lost"),
        ([(None, [1], REFUSED)], [], "lost"),
        ([(2, [1], UNKNOWN)], [1], ""),
        ([(2, [1], UNKNOWN)], [2], ""),
        ([(None, [1], UNKNOWN)], [], ""),
        ([(2, [1], UNKNOWN), (3, [1], OK)], [1], "unexpected lost"),
    ],
)
def test_read_is_judged_by_the_outcomes_of_writes(
    is_register: bool, writes: list[Any], found: list[int], problems: str
) -> None:
    expected = ExpectedNumbers(is_register)
    for write in [(1, [], OK), *writes]:
        expected.on_write(*write)
    assert kinds(expected.problems(found)) == problems


@pytest.mark.parametrize(("found", "problems"), [(0, "lost"), (1, ""), (3, ""), (4, "unexpected")])
def test_count_may_include_unknown_and_running_increments(found: int, problems: str) -> None:
    expected = ExpectedCount()
    for outcome in Outcome:
        expected.on_begin()
        expected.on_end(outcome)
    expected.on_begin()
    assert kinds(expected.problems(found, expected.acknowledged)) == problems


def test_early_and_late_expiry_are_detected_but_slow_reads_pass() -> None:
    expected = ExpectedExpiry(10, 12)
    assert kinds(expected.problems(False, 8, 9)) == "lost"
    assert kinds(expected.problems(True, 13, 14)) == "unexpected"
    assert not [*expected.problems(False, 1, 99), *expected.problems(True, 1, 99)]


def test_copy_with_missing_changed_or_surplus_keys_differs() -> None:
    assert kinds(differences({"a": 1, "b": 2, "c": 3}, {"b": 0, "c": 3, "d": 4})) == "a b d"


@pytest.mark.parametrize(
    "kind",
    [
        native.Siblings,
        native.LastWriteWins,
        native.Sets,
        native.Maps,
        native.TimeSeries,
        native.Counters,
        native.AtomicCounters,
    ],
)
def test_workload_notices_records_that_disappear(kind: Any, journal: Journal) -> None:
    with Cluster() as cluster:
        api, random = SimpleNamespace(client=cluster.client()), Random(1)
        workload = kind("things", journal)
        workload.create(api)
        for _ in range(10):
            workload.step(api, random)
        assert workload.dump(api)
        assert not journal.violations
        table = api.client.table("things")
        table.delete_many([(record.key, record.sort_key) for record in table.records()])
        workload.verify(api)
    assert ": lost" in journal.violations[0]


def test_transactions_notice_a_server_that_stores_nothing(journal: Journal) -> None:
    response = {"Attributes": None, "Items": [], "UnprocessedKeys": {}}

    def respond(operation: str, **_: object) -> object:
        return response | {"Responses": {} if operation == "BatchGetItem" else [{}] * 4}

    workload = Transactions("transactions", journal, StreamDeliveries())
    workload.step(SimpleNamespace(dynamodb=respond), Random(1))
    assert "not linearizable" in journal.violations[0]


def test_workload_whose_writes_all_fail_makes_no_progress(journal: Journal) -> None:
    def refuse(api: object) -> None:
        raise kvorum.Overloaded("busy")

    assert native.Sets("tags", journal).attempt(refuse, None) is REFUSED
    assert journal.progress == {"tags": 0}
    with pytest.raises(AssertionError, match="tags"):
        journal.wait_for_progress(0)


def test_unexpected_error_is_printed_at_once(
    journal: Journal, capsys: pytest.CaptureFixture[str]
) -> None:
    with journal.reporting_exceptions("tags"):
        raise kvorum.UnknownTable("tags")
    assert journal.violations[0] in capsys.readouterr().out


@pytest.mark.parametrize(
    ("delivered", "is_wrong", "is_awaited"),
    [
        ([1, 2, 3], False, False),
        ([1, 2, 1, 2, 3], False, False),
        ([1, 2], False, True),
        ([1, 3], True, False),
        ([2, 1, 3], True, False),
    ],
)
def test_stream_may_repeat_but_not_skip_or_reorder_records(
    delivered: list[int], is_wrong: bool, is_awaited: bool
) -> None:
    def image(length: int) -> object:
        return {"numbers": {"L": [{"N": number} for number in range(length)]}}

    stream = StreamDeliveries()
    stream.expect("k", (0, 1, 2))
    for at in delivered:
        images = {"OldImage": image(at - 1), "NewImage": image(at)}
        stream.on_record({"Keys": {"id": {"S": "k"}}, "SequenceNumber": at, **images})
    assert (bool(list(stream.problems())), bool(stream.awaited)) == (is_wrong, is_awaited)


def test_partly_written_delivery_is_read_once_it_is_complete(tmp_path: Path) -> None:
    file = GrowingFile(path := tmp_path / "deliveries")
    path.write_text("1\n2")
    assert file.new_lines() == [1]
    path.write_text("1\n23\n")
    assert file.new_lines() == [23]


STEADY: dict[str, Callable[[int], float]] = {
    "requests": lambda minute: 5_000 * minute,
    "client": lambda minute: 5 * minute,
    "cpu": lambda minute: 5 * minute,
    "memory": lambda minute: min(minute, 15) * 5 * MB,
    "files": lambda minute: 50,
    "disk": lambda minute: 1.5 * minute * MB,
    "changes": lambda minute: minute * MB,
}


@pytest.mark.parametrize(
    ("curves", "problems"),
    [
        ({}, ""),
        ({"memory": lambda minute: (50 + minute / 4) * MB}, "memory"),
        ({"memory": lambda minute: (500 if minute > 55 else 50) * MB}, ""),
        ({"files": lambda minute: 50 + minute}, "files"),
        ({"changes": lambda minute: MB}, "disk"),
        ({"cpu": lambda minute: minute**2}, "CPU"),
        # The machine gets slower, or the clients get less and less done.
        (dict.fromkeys(("cpu", "client"), lambda minute: minute**2), ""),
        (dict.fromkeys(("requests", "client"), lambda minute: 1_000 * minute**0.1), ""),
    ],
)
def test_only_lasting_growth_counts_as_a_leak(curves: dict[str, Any], problems: str) -> None:
    samples = []
    for minute in range(60):
        now = SimpleNamespace(**{name: curve(minute) for name, curve in (STEADY | curves).items()})
        usage = {"a": Usage(now.memory, now.files, now.cpu)}
        samples.append(Sample(minute, now.requests, now.client, usage, now.disk, now.changes))
    assert kinds(growth_problems(samples, 60)) == problems
    assert kinds(growth_problems(samples[:42], 60)) == "samples"
