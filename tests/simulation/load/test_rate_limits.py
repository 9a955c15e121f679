"""A table exceeds its rate limit during faults. A throttled put must never be written."""

import pytest

from kvorum.model.rate_limits import BYTES, REQUESTS, subject_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import AclRegister, UserRegistry
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.tables.rate_limiter import RateLimiter
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.run import run_seed
from tests.support.fakes.recording import RecordingPort
from tests.support.seeds import first_seed
from tests.support.stored_plans.guards import assert_checker_catches

SEEDS = 2


@pytest.fixture(autouse=True)
def _every_node_has_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    original = UserRegistry.__init__

    def start(self: UserRegistry) -> None:
        original(self)
        for kind, limit in ((REQUESTS, 5), (BYTES, 2_000)):
            self.merge(AclRegister(subject_of(DEFAULT_TABLE_ID), kind, last=limit))

    monkeypatch.setattr(UserRegistry, "__init__", start)


@pytest.mark.long
def test_guarantees_hold_for_a_throttled_table() -> None:
    first = first_seed()
    throttled = 0
    for seed in range(first, first + SEEDS):
        result = run_seed(seed)
        # The final check reads every key, and the rate limit may make those reads time out.
        failures = [failure for failure in result.failures if not failure.startswith("unavailable")]
        assert not failures, "\n".join(failures)
        throttled += result.counters["throttled"]
    assert throttled


def writes_a_throttled_put(patch: pytest.MonkeyPatch) -> None:
    original = RateLimiter.admit

    def admit(self: RateLimiter, client: ClientChannel, payload: bytes) -> ClientChannel | None:
        return original(self, client, payload) or RecordingPort()

    patch.setattr(RateLimiter, "admit", admit)


def test_checker_catches_a_throttled_put_that_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    writes_a_throttled_put(monkeypatch)
    assert_checker_catches("writes_a_throttled_put", draw_plan, "refused appears")
