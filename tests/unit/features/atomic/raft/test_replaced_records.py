"""Tests for how long a repaired record of an atomic table stays in doubt."""

from types import SimpleNamespace

import pytest

from kvorum.features.atomic.raft.replaced_records import ReplacedRecords


@pytest.mark.pure
def test_later_catch_up_does_not_put_a_compared_record_in_doubt_again():
    partition = SimpleNamespace(awaited=(2,))
    env = SimpleNamespace(reaches=lambda _: True)
    replaced = ReplacedRecords(SimpleNamespace(partitions={7: partition}, env=env))
    replaced.add(7, b"repaired")
    assert replaced.is_in_doubt(7, b"repaired")
    assert not replaced.is_in_doubt(7, b"other")
    partition.awaited = ()
    assert not replaced.is_in_doubt(7, b"other")
    partition.awaited = (3,)
    assert not replaced.is_in_doubt(7, b"repaired")
    assert not replaced.has_any_in_doubt(7, b"", b"z")
