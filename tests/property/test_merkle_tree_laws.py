"""Laws of the Merkle trees that anti-entropy compares."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.merkle import (
    LEAVES,
    NO_LEAF,
    MerkleTrees,
    entry_hash,
    leaf_of,
    leaf_start,
    spans_of,
)
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from tests.support.records import TABLE_ID, dot

PARTITIONS = 1024
SHIFT = 6  # With this many partitions, each partition has 64 leaves.
FEW_LEAVES = (0, 1, 64, LEAVES - 1)


def key_of(leaf: int, number: int) -> bytes:
    """Return an engine key in ``leaf``. The keys of a leaf are ordered by ``number``."""
    return leaf_start(leaf) + bytes((number,)) * 14 + TABLE_ID + bytes(8)


def stored_record(number: int, local_dot: bytes = NO_LOCAL_DOT) -> bytes:
    return encode_stored_record(local_dot, b"key", b"record %d" % number)


keys = st.builds(key_of, st.sampled_from(FEW_LEAVES), st.integers(0, 3))
records = st.integers(0, 9)
contents = st.dictionaries(keys, records, max_size=12)


def build_trees(records: dict[bytes, int]) -> MerkleTrees:
    trees = MerkleTrees()
    for key, number in records.items():
        trees.change(key, None, stored_record(number))
    return trees


def recompute_leaf(records: dict[bytes, bytes], leaf: int) -> int:
    """Compute the hash of a leaf from scratch."""
    total = 0
    for key, stored in records.items():
        if leaf_of(key) == leaf:
            total ^= entry_hash(key, stored)
    return total


@given(contents, contents)
def test_trees_differ_exactly_where_their_records_differ(left, right):
    mine, theirs = build_trees(left), build_trees(right)
    differing = {leaf_of(key) for key, number in left.items() ^ right.items()}
    assert {leaf for leaf in range(LEAVES) if mine.leaves[leaf] != theirs.leaves[leaf]} == differing
    for partition in (0, 1, 2, PARTITIONS - 1):
        ((first, end),) = spans_of([partition], SHIFT)
        differs = mine.hash_of(first, end) != theirs.hash_of(first, end)
        assert differs == any(first <= leaf < end for leaf in differing)
    assert (mine.digest([(0, LEAVES)]) == theirs.digest([(0, LEAVES)])) == (not differing)
    halves = [(0, LEAVES // 2), (LEAVES // 2, LEAVES)]
    assert mine.digest(halves) == mine.digest([(0, LEAVES)])


@given(contents, contents, st.randoms(use_true_random=False))
def test_leaf_hashes_depend_only_on_the_final_records(first, last, random):
    trees = build_trees(first)
    order = sorted(first.keys() | last.keys())
    random.shuffle(order)
    for key in order:
        previous = stored_record(first[key]) if key in first else None
        trees.change(key, previous, stored_record(last[key]) if key in last else None)
    assert trees.leaves == build_trees(last).leaves


@given(contents, keys, records, records)
def test_reverting_a_change_restores_the_leaf_hashes(records, key, left, right):
    trees = build_trees(records)
    before = trees.leaves[:]
    previous = stored_record(records[key]) if key in records else None
    trees.change(key, previous, stored_record(left))
    trees.change(key, stored_record(left), stored_record(right))
    trees.change(key, stored_record(right), previous)
    assert trees.leaves == before


def test_merkle_hash_of_a_record_ignores_the_id_of_the_local_write():
    local_dot = dot(3, 7)
    key = key_of(5, 1)
    assert entry_hash(key, stored_record(4)) == entry_hash(key, stored_record(4, local_dot))
    assert entry_hash(key, stored_record(4)) != entry_hash(key, stored_record(5))
    assert entry_hash(key, stored_record(4)) != entry_hash(key_of(5, 2), stored_record(4))


def test_full_scan_recomputes_all_stale_merkle_leaves():
    records = {
        key_of(leaf, number): stored_record(leaf) for leaf in FEW_LEAVES for number in (1, 2)
    }
    trees = MerkleTrees()
    trees.mark_all_stale()
    trees.begin_scan(0)
    assert trees.add_scanned(sorted(records.items()), SPACE_HINTS) == 0
    assert trees.stale_count == 0
    assert trees.first_stale(0) == NO_LEAF
    assert all(trees.leaves[leaf] == recompute_leaf(records, leaf) for leaf in range(LEAVES))


def test_scan_repairs_a_wrong_merkle_leaf_that_is_not_marked_stale():
    trees = build_trees({key_of(64, 1): 1})
    trees.signed[64] ^= 1
    trees.begin_scan(60)
    assert trees.add_scanned([(key_of(64, 1), stored_record(1))], leaf_start(70)) == 1
    assert trees.leaves == build_trees({key_of(64, 1): 1}).leaves


def test_saved_leaves_are_loaded_unchanged():
    trees = build_trees({key_of(1, 1): 1, key_of(LEAVES - 1, 2): 2})
    other = MerkleTrees()
    other.mark_all_stale()
    other.load(bytes(trees.encoded(0, LEAVES)))
    assert other.leaves == trees.leaves
    assert other.stale_count == 0


def test_leaf_encoding_swaps_bytes_on_big_endian_hosts(monkeypatch):
    trees = build_trees({key_of(1, 1): 1})
    plain = bytes(trees.encoded(0, 4))
    monkeypatch.setattr("kvorum.model.merkle.sys.byteorder", "big")
    swapped = bytes(trees.encoded(0, 4))
    assert swapped[8:16] == plain[15:7:-1]
    other = MerkleTrees()
    other.load(bytes(trees.encoded(0, LEAVES)))
    assert other.leaves == trees.leaves


class Scanning(RuleBasedStateMachine):
    """Interleaves writes, drops and corruption with a scan that rehashes the leaves in steps."""

    def __init__(self) -> None:
        super().__init__()
        self.trees = MerkleTrees()
        self.records: dict[bytes, bytes] = {}  # The readable records.
        self.damaged: set[bytes] = set()
        self.scan_position = b""  # The position of the scan, or empty if no scan is running.
        self.wrong_leaves = 0

    @rule(key=keys, number=records)
    def write(self, key: bytes, number: int) -> None:
        previous = b"" if key in self.damaged else self.records.get(key)
        self.damaged.discard(key)
        self.records[key] = stored_record(number)
        self.trees.change(key, previous, self.records[key])

    @rule(key=keys)
    def drop(self, key: bytes) -> None:
        previous = b"" if key in self.damaged else self.records.get(key)
        if previous is not None:
            self.damaged.discard(key)
            self.records.pop(key, None)
            self.trees.change(key, previous, None)

    @rule(key=keys)
    def find_damaged(self, key: bytes) -> None:
        if self.records.pop(key, None) is not None:
            self.damaged.add(key)
            self.trees.mark_stale(leaf_of(key))

    @rule()
    def forget_everything(self) -> None:
        """Make the leaf hashes outdated, as they are after an unclean shutdown."""
        for leaf in FEW_LEAVES:
            self.trees.signed[leaf] ^= 0x1234
            self.trees.mark_stale(leaf)

    @rule(leaf=st.sampled_from(FEW_LEAVES))
    def begin(self, leaf: int) -> None:
        self.trees.begin_scan(leaf)
        self.scan_position = leaf_start(leaf)

    @precondition(lambda self: self.scan_position)
    @rule(limit=st.integers(1, 3))
    def continue_scan(self, limit: int) -> None:
        rows = sorted(row for row in self.records.items() if row[0] >= self.scan_position)[:limit]
        end = rows[-1][0] + b"\0" if len(rows) == limit else SPACE_HINTS
        self.wrong_leaves += self.trees.add_scanned(rows, end)
        self.scan_position = b"" if end == SPACE_HINTS else end

    @precondition(lambda self: self.scan_position)
    @rule(leaf=st.sampled_from(FEW_LEAVES))
    def continue_scan_to_end_of_leaf(self, leaf: int) -> None:
        end = leaf_start(leaf + 1)
        if end > self.scan_position:
            rows = sorted(row for row in self.records.items() if self.scan_position <= row[0] < end)
            self.wrong_leaves += self.trees.add_scanned(rows, end)
            self.scan_position = b"" if end == SPACE_HINTS else end

    @invariant()
    def fresh_leaves_are_correct(self) -> None:
        assert self.trees.stale_count == sum(self.trees.stale)
        assert self.wrong_leaves == 0, "a leaf was wrong that was not stale"
        for leaf in FEW_LEAVES:
            if not self.trees.stale[leaf]:
                assert self.trees.leaves[leaf] == recompute_leaf(self.records, leaf)

    def teardown(self) -> None:
        """Check that an uninterrupted scan of a leaf clears its stale flag."""
        for leaf in FEW_LEAVES:
            rows = [row for row in sorted(self.records.items()) if leaf_of(row[0]) == leaf]
            self.trees.begin_scan(leaf)
            self.trees.add_scanned(rows, leaf_start(leaf + 1))
            assert not self.trees.stale[leaf]
        self.fresh_leaves_are_correct()


TestScanning = Scanning.TestCase


@pytest.mark.parametrize("count", [0, 3, 30_000])
def test_estimate_of_nonempty_leaves_is_close(count: int) -> None:
    trees = MerkleTrees()
    for leaf in Random(1).sample(range(LEAVES), count):
        trees.signed[leaf] = -1
    assert trees.estimate_nonempty() == pytest.approx(count, rel=0.05)
