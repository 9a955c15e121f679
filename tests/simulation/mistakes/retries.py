"""Deliberate mistakes in the retries of writes.

``tests/simulation/simulator/test_checkers.py`` shows that the simulator catches each of them.
"""

from functools import partial

from kvorum.client.core import session
from kvorum.client.ops import requests
from kvorum.protocol.requests import put
from kvorum.simulator.plans.plan import SECOND
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_frozen_node

draw_lww = partial(draw_frozen_node, lww=True)


@caught_by("reordered", seed=3, draw=draw_frozen_node)
def executes_expired_attempts(patch: Patch) -> None:
    patch.setattr(put, "is_expired", lambda request, age: False)


@caught_by("reordered", draw=draw_lww)
def gives_expired_attempts_a_new_timestamp(patch: Patch) -> None:
    executes_expired_attempts(patch)


@caught_by("executed late", draw=draw_lww)
def moves_a_put_before_its_attempt_has_expired(patch: Patch) -> None:
    patch.setattr(session, "attempt_lifetime", lambda *arguments: 5 * SECOND)
    patch.setattr(requests, "DEADLINE_MARGIN_US", -5 * SECOND)


@caught_by("not replaced", draw=draw_frozen_node)
def set_ignores_what_it_has_read(patch: Patch) -> None:
    patch.setattr(put, "replaces_siblings", lambda *arguments: False)
    patch.setattr(put, "context_of_record", lambda *arguments: b"")
