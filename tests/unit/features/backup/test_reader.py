"""How a node serves a backup client: Merkle leaf hashes, and pages of complete records."""

from functools import reduce
from operator import xor

import pytest

from kvorum.base.thresholds import BACKUP_PAGE_ROWS
from kvorum.errors import BAD_REQUEST, OVERLOADED
from kvorum.features.backup.last_backup import LastBackup
from kvorum.features.backup.reader import PAGES_MAX
from kvorum.model.merkle import LEAVES, entry_hash, leaf_of
from kvorum.model.records.stored_record import NO_LOCAL_DOT, local_dot_of
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.backup import CopyAnswer, CopyQuery, HashesAnswer, HashesQuery
from tests.support.fakes.recording import OneNode, RecordingPort
from tests.support.mentions import assert_mentions

ALL_LEAVES = [*range(LEAVES)]
PARTITIONS = [*range(8)]


def node_with_records(count: int) -> OneNode:
    harness = OneNode(count=1, n=1, durable=False)
    for number in range(count):
        harness.put(b"key-%d" % number, durability=0)
    harness.client.take()
    return harness


def read_hashes(harness: OneNode, partitions: list[int]) -> HashesAnswer:
    response = harness.answer_to(HashesQuery(5, partitions), HashesAnswer)
    return response


def read_page(harness: OneNode, leaves: list[int], start: bytes = b"") -> CopyAnswer:
    harness.question(CopyQuery(5, leaves, start))
    harness.advance(1_000_000)
    response = harness.client.message(CopyAnswer)
    return response


def rejection_text(harness: OneNode, query: CopyQuery, code: int = OVERLOADED) -> str:
    harness.question(query)
    harness.advance(1_000_000)
    refused = harness.client.message(ControlRefused)
    assert refused.code == code
    return refused.text


def test_backup_pages_match_the_reported_merkle_hashes() -> None:
    harness = node_with_records(BACKUP_PAGE_ROWS.value + 100)
    response = read_page(harness, ALL_LEAVES)
    assert len(response.rows) >= BACKUP_PAGE_ROWS.value
    rest = read_page(harness, ALL_LEAVES, response.next)
    assert rest.next == b""
    rows = response.rows + rest.rows
    assert [row[0] for row in rows] == sorted({row[0] for row in rows})
    assert len(rows) == BACKUP_PAGE_ROWS.value + 100
    assert {local_dot_of(stored) for _, stored in rows} == {NO_LOCAL_DOT}
    by_leaf: dict[int, list[int]] = {}
    for key, stored in rows:
        by_leaf.setdefault(leaf_of(key), []).append(entry_hash(key, stored))
    hashes = read_hashes(harness, PARTITIONS)
    assert hashes.partitions == PARTITIONS
    assert hashes.hashes == b"".join(
        reduce(xor, by_leaf.get(leaf, [0])).to_bytes(8, "little") for leaf in ALL_LEAVES
    )


def test_backup_reads_only_the_requested_merkle_leaves() -> None:
    harness = node_with_records(200)
    leaves = sorted({leaf_of(key) for key, _ in read_page(harness, ALL_LEAVES).rows})[::5]
    spent = harness.node.background.spent
    assert {leaf_of(key) for key, _ in read_page(harness, leaves).rows} == {*leaves}
    assert harness.node.background.spent > spent, "reading counts as background work"


@pytest.mark.parametrize("leaves", [[], [5, 4], [LEAVES], [-1]])
def test_backup_request_with_invalid_merkle_leaves_is_rejected(leaves: list[int]) -> None:
    assert "key ranges" in rejection_text(node_with_records(1), CopyQuery(5, leaves), BAD_REQUEST)


def test_node_offers_only_its_up_to_date_partitions_for_backup() -> None:
    harness = OneNode(count=5)
    foreign = next(number for number in PARTITIONS if 1 not in harness.ring.owners(number))
    owned = [number for number in PARTITIONS if 1 in harness.ring.owners(number)]
    harness.node.catch_up.on_record_lost(owned[0])
    harness.node.records.trees.mark_stale(owned[1] << harness.ring.shift)
    hashes = read_hashes(harness, [-1, *PARTITIONS, 8])
    assert hashes.partitions == [owned[0], *owned[2:]]
    assert hashes.behind == [owned[0]]
    text = rejection_text(harness, CopyQuery(5, [foreign << harness.ring.shift]))
    assert_mentions(text, "not serve", f"partition {foreign}")


def test_backup_read_is_rejected_when_the_storage_engine_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = node_with_records(1)

    def fail(*_: object) -> None:
        raise EngineFailed("the disk is gone")

    monkeypatch.setattr(harness.engine, "scan", fail)
    assert rejection_text(harness, CopyQuery(5, ALL_LEAVES)) == "the disk is gone"


def test_concurrent_backup_reads_are_limited_and_canceled_on_disconnect() -> None:
    harness = node_with_records(1)
    disconnected = RecordingPort()
    for _ in range(PAGES_MAX):
        harness.question(CopyQuery(5, [0]), disconnected)
    refused = harness.answer_to(CopyQuery(5, [0]), ControlRefused)
    assert str(PAGES_MAX) in refused.text
    disconnected.closed = True
    harness.advance(1_000_000)
    assert disconnected.take() == []
    assert not harness.node.background.busy


def test_last_backup_time_survives_restart() -> None:
    harness = OneNode()
    assert harness.node.status(0).backup_due == 0
    hour, ended = 3600, 1_700_000_000
    for every, due in ((0, 8 * 86_400), (hour, 2 * hour), (0, 2 * hour)):
        harness.answer_to(HashesQuery(5, [], ended, every), HashesAnswer)
        status = harness.node.status(0)
        assert (status.backup_ended, status.backup_due) == (ended, ended + due)
    reloaded = LastBackup(harness.node)
    assert (reloaded.ended, reloaded.due) == (ended, ended + 2 * hour)
    harness.question(HashesQuery(5, [], ended, -1))
    assert harness.client.message(ControlRefused).code == BAD_REQUEST
