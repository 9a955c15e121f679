"""Quorum arithmetic for the r, w and durability settings."""

from itertools import product

import pytest

from kvorum.model.quorum import (
    ENOUGH,
    NEVER,
    NOT_YET,
    Durability,
    Resolution,
    disk_acks_needed,
    machine_verdict,
    moving_verdict,
    put_verdict,
    shortage_error,
)
from tests.support.mentions import assert_mentions


def test_wire_values_of_durability_and_resolution_are_stable() -> None:
    assert [(d.name, int(d)) for d in Durability] == [
        ("NONE", 0),
        ("ONE", 1),
        ("QUORUM", 2),
        ("ALL", 3),
    ]
    assert [(r.name, int(r)) for r in Resolution] == [
        ("SIBLINGS", 0),
        ("LWW", 1),
        ("ATOMIC", 2),
        ("SET", 3),
        ("MAP", 4),
        ("COUNTER", 5),
    ]


@pytest.mark.parametrize(
    ("durability", "disk_of_1", "disk_of_2", "disk_of_3"),
    [
        (Durability.NONE, 0, 0, 0),
        (Durability.ONE, 1, 1, 1),
        (Durability.QUORUM, 1, 2, 2),
        (Durability.ALL, 1, 2, 3),
    ],
)
def test_durability_determines_the_number_of_disk_acks(
    durability: Durability, disk_of_1: int, disk_of_2: int, disk_of_3: int
) -> None:
    needed = [disk_acks_needed(durability, w) for w in (1, 2, 3)]
    assert needed == [disk_of_1, disk_of_2, disk_of_3]


def test_quorum_error_says_whether_nodes_or_disks_are_lacking() -> None:
    assert shortage_error(0b111, 0b000, w=2, disk_needed=1) is None
    assert "only 1 eligible" in str(shortage_error(0b001, 0b000, w=2, disk_needed=1))
    assert_mentions(str(shortage_error(0b011, 0b011, w=2, disk_needed=1)), "only 0", "on disk")
    assert "disk of 1 node" in str(shortage_error(0b011, 0b011, w=2, disk_needed=1))


def test_fallback_disk_makes_a_put_durable_while_its_partition_moves() -> None:
    """Otherwise the put would wait for a sync acknowledgment that no node sends."""
    old, new, fallback = 0b0011, 0b0110, 0b1000
    acked = old | fallback  # The new owner 0b0100 has failed, and 0b0010 has no disk.
    on_disk, diskless, missed = 0b1001, 0b0110, 0b0100

    def verdict(sloppy: bool) -> int:
        return moving_verdict((old, new), acked, on_disk, 0, diskless, missed, sloppy, 2, 2)

    assert verdict(sloppy=True) == ENOUGH
    assert verdict(sloppy=False) == NEVER


def test_put_during_a_move_waits_for_a_disk_among_both_the_old_and_the_new_owners() -> None:
    def verdict(on_disk: int) -> int:
        return moving_verdict((0b0111, 0b1110), 0b1111, on_disk, 0, 0, 0, False, 2, 1)

    assert [verdict(on_disk) for on_disk in (0, 0b0001, 0b1000)] == [NOT_YET] * 3
    assert [verdict(on_disk) for on_disk in (0b1001, 0b0010)] == [ENOUGH] * 2


def test_strict_moves_and_separate_machines_count_like_an_ordinary_put() -> None:
    fallback = 0b1000  # It has the write on disk, which a strict put must not count.
    for acked, on_disk, pending, diskless, disks in product(*[range(8)] * 4, range(3)):
        expected = put_verdict(acked, on_disk, pending, diskless, 2, disks)
        assert machine_verdict((), acked, on_disk, pending, diskless, 2, disks) == expected
        masks = acked | fallback, on_disk | fallback, pending, diskless, 0b111 & ~acked
        assert moving_verdict((0b111,), *masks, False, 2, disks) == expected


def test_absent_owner_counts_during_a_move_only_once_a_fallback_has_the_write() -> None:
    def verdict(acked: int, pending: int) -> int:
        return moving_verdict((0b111,), acked, 0, pending, 0, 0b110, True, 2, 0)

    assert [verdict(1, 0), verdict(1, 0b1000), verdict(0b1001, 0)] == [NEVER, NOT_YET, ENOUGH]
