"""Turns at preparing the writes of a contended key."""

from kvorum.features.atomic.key_turns import TURN_US, KeyTurns


def test_turn_belongs_to_one_put_until_that_put_ends_it() -> None:
    turns = KeyTurns()
    assert turns.take(b"key", b"first", 0)
    turns.end(b"key", b"second")
    assert not turns.take(b"key", b"second", 1)
    assert turns.take(b"other key", b"second", 1)
    assert turns.take(b"key", b"first", 2)
    turns.end(b"key", b"first")
    assert turns.take(b"key", b"second", 3)


def test_turn_of_a_crashed_writer_expires() -> None:
    turns = KeyTurns()
    turns.take(b"key", b"crashed", 0)
    assert not turns.take(b"key", b"next", TURN_US - 1)
    assert turns.take(b"key", b"next", TURN_US)
