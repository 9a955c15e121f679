"""Continues the consumers, triggers and locks of every release (see ``consumers.py``)."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvorum.status.consumers import consumer_state
from kvorum.triggers import DeadLetters
from kvorum.triggers.state.records import LegacyLetterRecords
from tests.compatibility.consumers import (
    ERROR,
    FOLLOWED,
    PENDING,
    TRIGGERED,
    follow,
    trigger,
    values_of,
    write,
)
from tests.compatibility.features import YEAR, PastNodes
from tests.compatibility.make import extract

pytestmark = pytest.mark.long

SAMPLES = sorted((Path(__file__).parent / "releases").glob("*/consumers.tar.xz"))
ADDED = {"added after the upgrade": 3}


@pytest.fixture(scope="module", params=SAMPLES, ids=lambda file: file.parent.name)
def sample(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture(scope="module")
def expected(sample: Path) -> dict[str, Any]:
    return json.loads(sample.with_name("consumers.json").read_text())


@pytest.fixture(scope="module")
def nodes(sample: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PastNodes]:
    """Run current nodes on a release's directories, and add a key to every table."""
    folder = tmp_path_factory.mktemp("consumers")
    extract(sample, folder)
    running = PastNodes(folder, 10)
    running.move()
    running.start()
    try:
        with running.connected():
            for table in sorted({*FOLLOWED, *TRIGGERED}):
                write(running, table, ADDED)
        yield running
    finally:
        running.stop()


@pytest.mark.parametrize("table", FOLLOWED)
def test_follow_delivers_only_unhandled_keys_with_higher_indexes_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any], table: str
) -> None:
    changes = follow(nodes, table, len(PENDING | ADDED))
    assert values_of(changes) == PENDING | ADDED
    for change in changes:
        if change.key in PENDING:
            assert change.index > expected["indexes"][table][change.key]


@pytest.mark.parametrize("table", TRIGGERED)
def test_trigger_keeps_its_position_and_dead_letters_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any], table: str
) -> None:
    ids = expected["dead_letters"][table]
    with nodes.connect() as client:
        letters = DeadLetters(client, table, "ship")
        stored = letters.all()
        assert {one.id: (one.event.key, one.is_queued) for one in stored} == {
            ids["failed"]: (b"failed", False),
            ids["queued"]: (b"queued", True),
        }
        assert all(ERROR in one.error and one.failed_at.year == YEAR for one in stored)

        listed = ["trigger/ship"] if table != "products" else []
        assert [
            one.name for one in consumer_state(client, client.tables(), table).readers
        ] == listed

        unhandled = PENDING | ADDED | {"queued": 1}
        assert values_of(trigger(nodes, table, len(unhandled))) == unhandled
        assert [one.id for one in letters.all()] == [ids["failed"]]
        assert not LegacyLetterRecords(client, table, "ship").keys()
        # Only releases that kept a trigger's state in this table have created it.
        if any(each.name == "kvorum.consumers" for each in client.tables()):
            assert not client.table("kvorum.consumers").get(f"{table}/trigger/ship")
        assert [
            one.name for one in consumer_state(client, client.tables(), table).readers
        ] == listed

        assert letters.retry() == 1
        assert values_of(trigger(nodes, table, 1)) == {"failed": 1}
        assert not letters.all()


def test_fencing_tokens_of_released_and_abandoned_locks_increase_after_the_upgrade(
    nodes: PastNodes, expected: dict[str, Any]
) -> None:
    with nodes.connect() as client:
        for name, token in expected["tokens"].items():
            with client.lock(name) as lock:
                assert lock.token > token, name
