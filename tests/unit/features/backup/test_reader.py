"""How a node serves a backup client: Merkle leaf hashes, and pages of complete records."""

from functools import reduce
from operator import xor

import pytest

from kvorum.errors import BAD_REQUEST, OVERLOADED
from kvorum.features.backup.last_backup import LastBackup
from kvorum.features.backup.reader import PAGE_ROWS_MAX, PAGES_MAX
from kvorum.model.merkle import LEAVES, entry_hash, leaf_of
from kvorum.model.records.stored_record import NO_LOCAL_DOT, local_dot_of
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.backup import CopyAnswer, CopyQuery, HashesAnswer, HashesQuery
from tests.support.fakes.recording import OneNode, RecordingPort

ALL_LEAVES = [*range(LEAVES)]
PARTITIONS = [*range(8)]


def node_with_records(count: int) -> OneNode:
    one = OneNode(count=1, n=1, durable=False)
    for number in range(count):
        one.put(b"key-%d" % number, durability=0)
    one.client.take()
    return one


def read_hashes(one: OneNode, partitions: list[int]) -> HashesAnswer:
    response = one.answer_to(HashesQuery(5, partitions), HashesAnswer)
    return response


def read_page(one: OneNode, leaves: list[int], start: bytes = b"") -> CopyAnswer:
    one.question(CopyQuery(5, leaves, start))
    one.advance(1_000_000)
    response = one.client.message(CopyAnswer)
    return response


def rejection_text(one: OneNode, query: CopyQuery, code: int = OVERLOADED) -> str:
    one.question(query)
    one.advance(1_000_000)
    refused = one.client.message(ControlRefused)
    assert refused.code == code
    return refused.text


def test_records_are_paged_and_match_the_reported_leaf_hashes() -> None:
    one = node_with_records(PAGE_ROWS_MAX + 100)
    response = read_page(one, ALL_LEAVES)
    assert len(response.rows) >= PAGE_ROWS_MAX
    rest = read_page(one, ALL_LEAVES, response.next)
    assert rest.next == b""
    rows = response.rows + rest.rows
    assert [row[0] for row in rows] == sorted({row[0] for row in rows})
    assert len(rows) == PAGE_ROWS_MAX + 100
    assert {local_dot_of(stored) for _, stored in rows} == {NO_LOCAL_DOT}
    by_leaf: dict[int, list[int]] = {}
    for key, stored in rows:
        by_leaf.setdefault(leaf_of(key), []).append(entry_hash(key, stored))
    hashes = read_hashes(one, PARTITIONS)
    assert hashes.partitions == PARTITIONS
    assert hashes.hashes == b"".join(
        reduce(xor, by_leaf.get(leaf, [0])).to_bytes(8, "little") for leaf in ALL_LEAVES
    )


def test_only_requested_leaves_are_read() -> None:
    one = node_with_records(200)
    leaves = sorted({leaf_of(key) for key, _ in read_page(one, ALL_LEAVES).rows})[::5]
    spent = one.node.background.spent
    assert {leaf_of(key) for key, _ in read_page(one, leaves).rows} == {*leaves}
    assert one.node.background.spent > spent, "it is background work"


@pytest.mark.parametrize("leaves", [[], [5, 4], [LEAVES], [-1]])
def test_invalid_leaf_list_is_rejected(leaves: list[int]) -> None:
    assert rejection_text(node_with_records(1), CopyQuery(5, leaves), BAD_REQUEST).startswith(
        "the list of leaves"
    )


def test_unowned_partitions_and_partitions_with_stale_leaves_are_not_offered() -> None:
    one = OneNode(count=5)
    foreign = next(number for number in PARTITIONS if 1 not in one.ring.owners(number))
    owned = [number for number in PARTITIONS if 1 in one.ring.owners(number)]
    one.node.catch_up.on_record_lost(owned[0])
    one.node.records.trees.mark_stale(owned[1] << one.ring.shift)
    hashes = read_hashes(one, [-1, *PARTITIONS, 8])
    assert hashes.partitions == [owned[0], *owned[2:]]
    assert hashes.behind == [owned[0]]
    text = rejection_text(one, CopyQuery(5, [foreign << one.ring.shift]))
    assert text == "this node does not serve partition 0 at the moment"


def test_engine_failure_rejects_the_page_request(monkeypatch: pytest.MonkeyPatch) -> None:
    one = node_with_records(1)

    def fail(*_: object) -> None:
        raise EngineFailed("the disk is gone")

    monkeypatch.setattr(type(one.store), "scan", fail)
    assert rejection_text(one, CopyQuery(5, ALL_LEAVES)) == "the disk is gone"


def test_concurrent_pages_are_limited_and_dropped_when_the_client_disconnects() -> None:
    one = node_with_records(1)
    disconnected = RecordingPort()
    for _ in range(PAGES_MAX):
        one.question(CopyQuery(5, [0]), disconnected)
    refused = one.answer_to(CopyQuery(5, [0]), ControlRefused)
    assert str(PAGES_MAX) in refused.text
    disconnected.closed = True
    one.advance(1_000_000)
    assert disconnected.take() == []
    assert not one.node.background.busy


def test_last_backup_time_survives_restart() -> None:
    one = OneNode()
    assert one.node.status(0).backup_due == 0
    hour, ended = 3600, 1_700_000_000
    for every, due in ((0, 8 * 86_400), (hour, 2 * hour), (0, 2 * hour)):
        one.answer_to(HashesQuery(5, [], ended, every), HashesAnswer)
        status = one.node.status(0)
        assert (status.backup_ended, status.backup_due) == (ended, ended + due)
    reloaded = LastBackup(one.node)
    assert (reloaded.ended, reloaded.due) == (ended, ended + 2 * hour)
    one.question(HashesQuery(5, [], ended, -1))
    assert one.client.message(ControlRefused).code == BAD_REQUEST
