"""Tests the limits on hint storage in a cluster, both per owner and in total."""

from kvorum.base.config import NodeConfig
from kvorum.client.results import Stored
from kvorum.errors import OVERLOADED
from tests.support.fakes.recording import Outcome, Refusal
from tests.support.fakes.wired_nodes import Cluster

NONE = 0
COORDINATOR, FALLBACK, FULL, NEAR = 2, 5, 4, 1  # The members FULL and NEAR are stopped.
OWNERS = {FULL: {COORDINATOR, 3, FULL}, NEAR: {COORDINATOR, 3, NEAR}}


class HintLimitScenario:
    """Five nodes, two of which are stopped. One running node is the fallback node for both."""

    def __init__(self, config: NodeConfig) -> None:
        self.cluster = Cluster(count=5, config=config)
        for member in (FULL, NEAR):
            self.cluster.stop(member)

    @property
    def counters(self) -> tuple[int, int]:
        """The numbers of hints that the fallback node has accepted and refused."""
        counters = self.cluster[FALLBACK].env.counters
        return counters.hints_taken, counters.hints_refused

    def keys(self, absent: int) -> list[bytes]:
        """Return keys whose only stopped owner is ``absent``."""
        keys = [b"%d" % number for number in range(100)]
        return [
            key for key in keys if {*self.cluster[COORDINATOR].owners_of(key)} == OWNERS[absent]
        ]

    def put(self, key: bytes, value: bytes) -> Outcome | None:
        """Put with w=3, so that the put needs a fallback node."""
        harness = self.cluster[COORDINATOR]
        harness.put(key=key, value=value, w=3, durability=NONE)
        self.cluster.settle()
        outcomes = harness.client.outcomes()
        return outcomes[0][1] if outcomes else None

    def fill(self) -> None:
        """Reach the hint limit for ``FULL``: one hint is accepted, and a second is refused."""
        first, second = self.keys(FULL)[:2]
        assert isinstance(self.put(first, b"x" * 600), Stored)
        assert self.put(second, b"x" * 600) is None
        assert self.counters == (1, 1)


def is_overloaded(outcome: Outcome | None) -> bool:
    return (
        isinstance(outcome, Refusal)
        and outcome.code == OVERLOADED
        and all(term in outcome.text for term in ("fallback nodes", "no space", "hints"))
    )


def test_hint_limit_for_one_owner_does_not_affect_other_owners() -> None:
    scenario = HintLimitScenario(NodeConfig(hint_bytes_per_peer_max=1_000))
    scenario.fill()
    assert is_overloaded(scenario.put(scenario.keys(FULL)[2], b"x" * 600))
    stored = scenario.put(scenario.keys(NEAR)[0], b"x" * 600)
    assert isinstance(stored, Stored)
    assert {ack.member for ack in stored.acks if ack.fallback} == {FALLBACK}
    assert scenario.counters == (2, 1)


def test_full_hint_store_makes_later_puts_fail_early_as_overloaded() -> None:
    scenario = HintLimitScenario(NodeConfig(hint_bytes_max=1_000, hint_bytes_per_peer_max=1_000))
    scenario.fill()
    near = scenario.keys(NEAR)
    assert scenario.put(near[0], b"x" * 600) is None
    for key in (scenario.keys(FULL)[2], near[1], near[2]):
        assert is_overloaded(scenario.put(key, b"x" * 600))
    assert scenario.counters == (1, 2)
