"""Tests that Merkle leaves are recomputed after a crash, after corruption, and periodically."""

import pytest

from kvorum.config import NodeConfig
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import LEAF_BYTES, LEAVES, MerkleTrees, leaf_of
from kvorum.model.records.record import first_record
from kvorum.protocol.background_scheduler import STEP_UNITS_MAX
from kvorum.protocol.replicas.scrub import STEP_LEAVES, Scrub
from kvorum.storage import write_buffer
from kvorum.storage.engine import EngineFailed
from tests.support.fakes.recording import OneNode
from tests.support.records import dot, value

SECOND = 1_000_000


class Story:
    """A node with some records, and the expected hashes of its Merkle leaves."""

    def __init__(self, records: int = 20, size: int = 4, config: NodeConfig | None = None) -> None:
        self.one = OneNode(config=config)
        record = first_record(value(dot(8, 1), b"x" * size))
        self.keys = sorted(self.one.hold(b"k%d" % number, record) for number in range(records))
        self.leaves = bytes(self.trees.encoded(0, LEAVES))

    @property
    def trees(self) -> MerkleTrees:
        return self.one.node.records.trees

    @property
    def scan(self) -> Scrub:
        return self.one.node.scrub

    @property
    def right(self) -> bool:
        """Whether all leaves are up to date and match the stored records."""
        return not self.trees.stale_count and bytes(self.trees.encoded(0, LEAVES)) == self.leaves

    def killed(self) -> "Story":
        self.one.sync()
        self.one.restart(clean=False)
        return self

    def fail_reads(self, monkeypatch: pytest.MonkeyPatch) -> list[int]:
        """Make all engine scans fail, and return a list that gets one item per attempt."""
        asked: list[int] = []

        def scan(lo: bytes, hi: bytes, limit: int, *_: int) -> list[tuple[bytes, bytes]]:
            asked.append(limit)
            raise EngineFailed("the disk is gone")

        monkeypatch.setattr(type(self.one.engine), "scan", lambda _, *range: scan(*range))
        return asked


# Restarts.


def test_leaves_of_another_size_are_not_taken_over() -> None:
    story = Story()
    checkpoint = story.scan.encoded()
    assert len(checkpoint) == LEAVES * LEAF_BYTES
    story.one.sync()
    assert story.one.store.close_clean(0, b"\x92\xc4\x03abc\xc4\x00")
    story.one.start()
    assert story.trees.stale_count == LEAVES


# Corruption and engine failures.


def test_damage_that_is_no_records_makes_no_leaf_stale() -> None:
    story = Story()
    hint = SPACE_HINTS + story.keys[0][1:]
    story.one.store.put(hint, b"\0" * 40)
    story.one.damage(hint)
    assert story.one.store.get(hint) == b""
    story.scan.check_quarantine()
    assert story.trees.stale_count == 0
    assert not story.one.node.background.busy


def test_an_engine_that_fails_is_left_alone_until_the_next_timer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    story = Story(config=NodeConfig(scrub_interval_s=1_024)).killed()
    asked = story.fail_reads(monkeypatch)
    assert story.scan.work_for(STEP_UNITS_MAX) == 0
    assert asked
    story.one.advance(SECOND // 2)
    assert len(asked) <= 3, "no busy loop"
    monkeypatch.undo()
    story.one.advance(4 * SECOND)
    assert story.right


# The periodic scrub.


def test_the_scrub_reads_every_record_once_in_its_interval() -> None:
    story = Story(records=100, config=NodeConfig(scrub_interval_s=2))
    story.one.advance(SECOND)
    assert 20 < story.one.env.counters.records_scanned < 80
    story.one.advance(SECOND)
    assert 95 <= story.one.env.counters.records_scanned <= 105
    story.one.advance(4 * SECOND)
    assert 290 <= story.one.env.counters.records_scanned <= 310
    assert story.right


def test_a_leaf_that_has_come_out_wrong_is_put_right_counted_and_told() -> None:
    story = Story(config=NodeConfig(scrub_interval_s=1))
    leaf = leaf_of(story.keys[3])
    story.trees.signed[leaf] ^= 1
    assert not story.right
    story.one.advance(2 * SECOND)
    assert story.right
    assert story.one.env.counters.leaves_mended == 1
    (detail,) = (each for event, each in story.one.env.reported if event == "leaves_mended")
    assert detail["count"] == 1
    assert detail["first_leaf"] <= leaf < detail["first_leaf"] + STEP_LEAVES


def test_more_damage_than_is_remembered_is_counted_once_and_comes_to_an_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A corrupt record that no longer fits in the quarantine must not restart the scrub forever."""
    monkeypatch.setattr(write_buffer, "QUARANTINE_MAX", 16)
    story = Story(200)
    for key in story.keys[:100]:
        story.one.damage(key)
    story.trees.mark_all_stale()
    story.one.node.background.wake(story.scan)
    story.one.advance(SECOND)
    assert story.trees.stale_count == 0
    assert story.one.store.buffer.quarantine_count <= 200
