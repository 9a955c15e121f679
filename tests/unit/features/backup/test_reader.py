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

ALL = [*range(LEAVES)]
PARTITIONS = [*range(8)]


def filled(count: int) -> OneNode:
    one = OneNode(count=1, n=1, durable=False)
    for number in range(count):
        one.put(b"key-%d" % number, durability=0)
    one.client.take()
    return one


def hashes_of(one: OneNode, partitions: list[int]) -> HashesAnswer:
    answer = one.answer_to(HashesQuery(5, partitions), HashesAnswer)
    return answer


def asked(one: OneNode, leaves: list[int], start: bytes = b"") -> CopyAnswer:
    one.question(CopyQuery(5, leaves, start))
    one.advance(1_000_000)
    answer = one.client.message(CopyAnswer)
    return answer


def refusal(one: OneNode, query: CopyQuery, code: int = OVERLOADED) -> str:
    one.question(query)
    one.advance(1_000_000)
    refused = one.client.message(ControlRefused)
    assert refused.code == code
    return refused.text


def test_records_come_page_by_page_and_have_the_hashes_that_were_told() -> None:
    one = filled(PAGE_ROWS_MAX + 100)
    answer = asked(one, ALL)
    assert len(answer.rows) >= PAGE_ROWS_MAX
    rest = asked(one, ALL, answer.next)
    assert rest.next == b""
    rows = answer.rows + rest.rows
    assert [row[0] for row in rows] == sorted({row[0] for row in rows})
    assert len(rows) == PAGE_ROWS_MAX + 100
    assert {local_dot_of(copy) for _, copy in rows} == {NO_LOCAL_DOT}
    by_leaf: dict[int, list[int]] = {}
    for key, copy in rows:
        by_leaf.setdefault(leaf_of(key), []).append(entry_hash(key, copy))
    told = hashes_of(one, PARTITIONS)
    assert told.partitions == PARTITIONS
    assert told.hashes == b"".join(
        reduce(xor, by_leaf.get(leaf, [0])).to_bytes(8, "little") for leaf in ALL
    )


def test_only_the_leaves_asked_for_are_read() -> None:
    one = filled(200)
    leaves = sorted({leaf_of(key) for key, _ in asked(one, ALL).rows})[::5]
    spent = one.node.background.spent
    assert {leaf_of(key) for key, _ in asked(one, leaves).rows} == {*leaves}
    assert one.node.background.spent > spent, "it is background work"


@pytest.mark.parametrize("leaves", [[], [5, 4], [LEAVES], [-1]])
def test_leaves_that_cannot_be_are_refused(leaves: list[int]) -> None:
    assert refusal(filled(1), CopyQuery(5, leaves), BAD_REQUEST).startswith("the list of leaves")


def test_a_copy_that_is_good_for_nothing_is_not_backed_up() -> None:
    one = OneNode(count=5)
    foreign = next(number for number in PARTITIONS if 1 not in one.ring.owners(number))
    owned = [number for number in PARTITIONS if 1 in one.ring.owners(number)]
    one.node.catch_up.on_record_lost(owned[0])
    one.node.records.trees.mark_stale(owned[1] << one.ring.shift)
    told = hashes_of(one, [-1, *PARTITIONS, 8])
    assert told.partitions == [owned[0], *owned[2:]]
    assert told.behind == [owned[0]]
    text = refusal(one, CopyQuery(5, [foreign << one.ring.shift]))
    assert text == "this node does not serve partition 0 at the moment"


def test_an_engine_that_fails_ends_the_page(monkeypatch: pytest.MonkeyPatch) -> None:
    one = filled(1)

    def fail(*_: object) -> None:
        raise EngineFailed("the disk is gone")

    monkeypatch.setattr(type(one.store), "scan", fail)
    assert refusal(one, CopyQuery(5, ALL)) == "the disk is gone"


def test_so_many_pages_at_a_time_and_none_for_who_has_gone() -> None:
    one = filled(1)
    gone = RecordingPort()
    for _ in range(PAGES_MAX):
        one.question(CopyQuery(5, [0]), gone)
    refused = one.answer_to(CopyQuery(5, [0]), ControlRefused)
    assert str(PAGES_MAX) in refused.text
    gone.closed = True
    one.advance(1_000_000)
    assert gone.take() == []
    assert not one.node.background.busy


def test_when_the_last_backup_ended_outlives_a_restart() -> None:
    one = OneNode()
    assert one.node.status(0).backup_due == 0
    hour, ended = 3600, 1_700_000_000
    for every, due in ((0, 8 * 86_400), (hour, 2 * hour), (0, 2 * hour)):
        one.answer_to(HashesQuery(5, [], ended, every), HashesAnswer)
        status = one.node.status(0)
        assert (status.backup_ended, status.backup_due) == (ended, ended + due)
    again = LastBackup(one.node)
    assert (again.ended, again.due) == (ended, ended + 2 * hour)
    one.question(HashesQuery(5, [], ended, -1))
    assert one.client.message(ControlRefused).code == BAD_REQUEST
