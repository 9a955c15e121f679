"""Tests a fallback node that coordinates because no owner responds, and stores puts as hints."""

from struct import pack

import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.results import Stored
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
        self.harness = OneNode(count=5, config=config)
        self.key = next(
            key
            for key in (b"%d" % number for number in range(1000))
            if 1 in self.harness.fallbacks_of(key)
            and (self.harness.fallbacks_of(key)[0] == 1) is first
        )
        self.owners = self.harness.owners_of(self.key)
        (self.other,) = (m for m in self.harness.fallbacks_of(self.key) if m != 1)

    def put(self, value: bytes = b"book", context: bytes = b"", w: int = 2, **options: int) -> None:
        self.harness.put(
            key=self.key, value=value, context=context, w=w, durability=NONE, **options
        )

    def hint(self) -> Hint:
        hint = self.harness.node.hints.hint(self.harness.key(self.key))
        return hint

    def stored(self) -> Stored:
        return self.harness.client.stored()

    def refused(self) -> Refusal:
        return self.harness.client.refused()


def test_fallback_node_forwards_requests_to_a_reachable_owner_or_preferred_fallback() -> None:
    scenario = FallbackScenario()
    scenario.harness.connect(scenario.owners[0])
    scenario.put()
    assert scenario.harness.env.forward_wanted == [scenario.owners[0]]

    scenario = FallbackScenario(first=False)
    scenario.harness.connect(scenario.other)
    scenario.put()
    assert scenario.harness.env.forward_wanted == [scenario.other]
    scenario.harness.get(key=scenario.key)
    assert scenario.harness.env.forward_wanted == [scenario.other, scenario.other]


def test_fallback_node_refuses_put_without_writing_if_quorum_is_unreachable() -> None:
    scenario = FallbackScenario()
    scenario.put(w=2)
    assert scenario.refused().code == QUORUM_NOT_MET
    assert scenario.harness.node.hints.count == 0


def test_hint_whose_log_write_failed_counts_toward_the_quorum_once_it_is_synced() -> None:
    scenario = FallbackScenario()
    scenario.harness.connect()
    scenario.harness.put(key=scenario.key, w=2, durability=ONE, flags=FORWARDED)
    scenario.harness.disk.free_bytes = 0
    assert not scenario.harness.store.end_turn()
    scenario.harness.node.when_durable.on_log_refused()
    scenario.harness.disk.free_bytes = 1 << 30
    assert scenario.harness.asked(scenario.other) == []
    for owner in scenario.owners[:2]:
        scenario.harness.answers(owner, OK)
    assert scenario.harness.client.take() == []
    scenario.harness.sync()
    assert {ack.member: ack.level for ack in scenario.stored().acks} == {
        1: "disk",
        **dict.fromkeys(scenario.owners[:2], "os"),
    }


@pytest.mark.parametrize("reaped", [True, False], ids=["a reap", "a new generation only"])
def test_rejected_hint_is_resent_unless_it_may_predate_a_tombstone_purge(
    reaped: bool,
) -> None:
    scenario = FallbackScenario()
    scenario.harness.connect(scenario.other)
    scenario.put(w=2)
    dropped = FIFTH if reaped else FIRST_GENERATION
    scenario.harness.answers(scenario.other, (STALE_GENERATION, pack("<QQ", SIXTH, dropped)))
    generations = [entry.generation for entry in scenario.harness.asked(scenario.other)]
    if reaped:
        outcome = scenario.harness.client.unknown()
        assert "found to be stale" in outcome.text
        assert generations == []
    else:
        assert generations == [SIXTH]
        scenario.harness.answers(scenario.other, OK)
        scenario.stored()


def test_local_hint_counts_toward_the_read_quorum_only_when_too_few_owners_respond() -> None:
    scenario = FallbackScenario()
    scenario.put(w=1)
    scenario.stored()
    scenario.harness.get(key=scenario.key, r=1)
    result = scenario.harness.client.found()
    assert result.values == (b"book",)
    assert result.fallback_read
    assert result.replicas == (1,)

    scenario.harness.connect(scenario.owners[0])
    scenario.harness.get(key=scenario.key, r=1, flags=FORWARDED)
    assert scenario.harness.client.take() == []
    scenario.harness.answers(scenario.owners[0], OK)
    result = scenario.harness.client.found()
    assert result.values == (b"book",), "the hint is still merged into the result"
    assert not result.fallback_read
    (repair,) = scenario.harness.asked(scenario.owners[0])
    assert repair.op == OP_PUT, "the outdated owner gets a read repair"
