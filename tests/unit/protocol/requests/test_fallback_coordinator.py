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


class FallbackScenario:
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


def test_fallback_node_forwards_if_an_owner_or_earlier_fallback_is_reachable() -> None:
    scenario = FallbackScenario()
    scenario.one.connect(scenario.owners[0])
    scenario.put()
    assert scenario.one.env.forward_wanted == [scenario.owners[0]]

    scenario = FallbackScenario(first=False)
    scenario.one.connect(scenario.other)
    scenario.put()
    assert scenario.one.env.forward_wanted == [scenario.other]
    scenario.one.get(key=scenario.key)
    assert scenario.one.env.forward_wanted == [scenario.other, scenario.other]


def test_fallback_node_refuses_put_without_writing_if_quorum_is_unreachable() -> None:
    scenario = FallbackScenario()
    scenario.put(w=2)
    assert scenario.refused().code == QUORUM_NOT_MET
    assert scenario.one.node.hints.count == 0


def test_hint_whose_wal_write_failed_counts_after_sync_and_needs_no_other_fallback() -> None:
    scenario = FallbackScenario()
    scenario.one.connect()
    scenario.one.put(key=scenario.key, w=2, durability=ONE, flags=FORWARDED)
    scenario.one.disk.free_bytes = 0
    assert not scenario.one.store.end_turn()
    scenario.one.node.when_durable.on_log_refused()
    scenario.one.disk.free_bytes = 1 << 30
    assert scenario.one.asked(scenario.other) == []
    scenario.one.answers(scenario.owners[0], OK)
    assert scenario.one.client.take() == []
    scenario.one.sync()
    assert {ack.member: ack.level for ack in scenario.stored().acks} == {
        1: "disk",
        scenario.owners[0]: "os",
    }


@pytest.mark.parametrize("reaped", [True, False], ids=["a reap", "a raise only"])
def test_hint_with_old_generation_is_resent_unless_tombstones_were_reaped(
    reaped: bool,
) -> None:
    scenario = FallbackScenario()
    scenario.one.connect(scenario.other)
    scenario.put(w=2)
    dropped = FIFTH if reaped else FIRST_GENERATION
    scenario.one.answers(scenario.other, (STALE_GENERATION, pack("<QQ", SIXTH, dropped)))
    generations = [entry.generation for entry in scenario.one.asked(scenario.other)]
    if reaped:
        outcome = scenario.one.client.unknown()
        assert "found to be stale" in outcome.text
        assert generations == []
    else:
        assert generations == [SIXTH]
        scenario.one.answers(scenario.other, OK)
        scenario.stored()


def test_local_hint_counts_toward_r_only_if_too_few_owners_are_available() -> None:
    scenario = FallbackScenario()
    scenario.put(w=1)
    scenario.stored()
    scenario.one.get(key=scenario.key, r=1)
    result = scenario.one.client.found()
    assert result.values == (b"book",)
    assert result.fallback_read
    assert result.replicas == (1,)

    scenario.one.connect(scenario.owners[0])
    scenario.one.get(key=scenario.key, r=1, flags=FORWARDED)
    assert scenario.one.client.take() == []
    scenario.one.answers(scenario.owners[0], OK)
    result = scenario.one.client.found()
    assert result.values == (b"book",), "what it keeps is told in any case"
    assert not result.fallback_read
    (repair,) = scenario.one.asked(scenario.owners[0])
    assert repair.op == OP_PUT, "an owner that was behind is mended"
