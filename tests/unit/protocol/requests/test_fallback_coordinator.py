"""Tests a fallback node that coordinates because no owner responds, and stores puts as hints."""

from struct import pack

import pytest

from kvorum.client.results import Stored
from kvorum.config import NodeConfig
from kvorum.errors import QUORUM_NOT_MET
from kvorum.model.records.hint import Hint
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.batch_client import OK, OP_PUT, STALE_GENERATION
from kvorum.wire.client_frames import FORWARDED
from tests.support.fakes.recording import OneNode, Refusal

NONE, ONE = 0, 1
FIFTH = make_generation(5, 2)
SIXTH = make_generation(6, 3)


class Story:
    """Five nodes: member 1 and ``other`` are the key's fallback nodes, and the rest own it."""

    def __init__(self, first: bool = True, config: NodeConfig | None = None) -> None:
        self.one = OneNode(count=5, config=config)
        self.key = next(
            key
            for key in (b"%d" % number for number in range(1000))
            if 1 in self.one.fallbacks_of(key) and (self.one.fallbacks_of(key)[0] == 1) is first
        )
        self.owners = self.one.owners_of(self.key)
        (self.other,) = (m for m in self.one.fallbacks_of(self.key) if m != 1)

    def put(self, value: bytes = b"book", context: bytes = b"", w: int = 2, **options: int) -> None:
        self.one.put(key=self.key, value=value, context=context, w=w, durability=NONE, **options)

    def hint(self) -> Hint:
        hint = self.one.node.hints.hint(self.one.key(self.key))
        return hint

    def stored(self) -> Stored:
        return self.one.client.stored()

    def refused(self) -> Refusal:
        return self.one.client.refused()


def test_a_fallback_that_reaches_an_owner_or_a_fallback_before_it_forwards() -> None:
    story = Story()
    story.one.connect(story.owners[0])
    story.put()
    assert story.one.env.forward_wanted == [story.owners[0]]

    story = Story(first=False)
    story.one.connect(story.other)
    story.put()
    assert story.one.env.forward_wanted == [story.other]
    story.one.get(key=story.key)
    assert story.one.env.forward_wanted == [story.other, story.other]


def test_it_refuses_before_it_mints_what_it_cannot_carry_through() -> None:
    story = Story()
    story.put(w=2)
    assert story.refused().code == QUORUM_NOT_MET
    assert story.one.node.hints.count == 0


def test_what_its_own_log_refuses_is_given_to_no_other_fallback_and_counts_once_on_its_disk() -> (
    None
):
    story = Story()
    story.one.connect()
    story.one.put(key=story.key, w=2, durability=ONE, flags=FORWARDED)
    story.one.disk.free_bytes = 0
    assert not story.one.store.end_turn()
    story.one.node.when_durable.on_log_refused()
    story.one.disk.free_bytes = 1 << 30
    assert story.one.asked(story.other) == []
    story.one.answers(story.owners[0], OK)
    assert story.one.client.take() == []
    story.one.sync()
    assert {ack.member: ack.level for ack in story.stored().acks} == {
        1: "disk",
        story.owners[0]: "os",
    }


@pytest.mark.parametrize("reaped", [True, False], ids=["a reap", "a raise only"])
def test_a_hint_that_is_refused_as_stale_is_read_again_unless_a_reap_has_made_it_worthless(
    reaped: bool,
) -> None:
    story = Story()
    story.one.connect(story.other)
    story.put(w=2)
    dropped = FIFTH if reaped else FIRST_GENERATION
    story.one.answers(story.other, (STALE_GENERATION, pack("<QQ", SIXTH, dropped)))
    asked = [entry.generation for entry in story.one.asked(story.other)]
    if reaped:
        outcome = story.one.client.unknown()
        assert "found to be stale" in outcome.text
        assert asked == []
    else:
        assert asked == [SIXTH]
        story.one.answers(story.other, OK)
        story.stored()


def test_a_get_counts_what_it_keeps_only_for_want_of_owners() -> None:
    story = Story()
    story.put(w=1)
    story.stored()
    story.one.get(key=story.key, r=1)
    found = story.one.client.found()
    assert found.values == (b"book",)
    assert found.fallback_read
    assert found.replicas == (1,)

    story.one.connect(story.owners[0])
    story.one.get(key=story.key, r=1, flags=FORWARDED)
    assert story.one.client.take() == []
    story.one.answers(story.owners[0], OK)
    found = story.one.client.found()
    assert found.values == (b"book",), "what it keeps is told in any case"
    assert not found.fallback_read
    (repair,) = story.one.asked(story.owners[0])
    assert repair.op == OP_PUT, "an owner that was behind is mended"
