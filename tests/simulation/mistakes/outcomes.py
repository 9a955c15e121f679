"""Deliberate mistakes in the outcomes of requests and in their counters.

``tests/simulation/simulator/test_checkers.py`` shows that the simulator catches each of them.
"""

from kvorum.client.ops.requests import Request
from kvorum.errors import KvorumError
from kvorum.features.atomic import requests
from kvorum.protocol import outcomes
from kvorum.protocol.requests import forward
from kvorum.wire.client_frames import TOMBSTONE
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_atomic, draw_busy_home


@caught_by("refused visible", draw=draw_busy_home)
def former_leader_refuses_a_write_in_its_log(patch: Patch) -> None:
    """Affects only a leader that has lost its partition, as when the primary region moves."""
    original = requests.AtomicRequests._fail

    def fail(
        self: requests.AtomicRequests, request: requests.AtomicRequest, code: int, text: str
    ) -> None:
        request.may_be_written &= code != requests.NOT_OWNER
        original(self, request, code, text)

    patch.setattr(requests.AtomicRequests, "_fail", fail)


@caught_by("refused visible", draw=draw_atomic)
def forwarder_refuses_a_write_that_an_owner_has_begun(patch: Patch) -> None:
    patch.setattr(forward, "allowing_for_write", lambda frame: frame)


@caught_by("refused visible")
def client_reports_only_the_last_attempt(patch: Patch) -> None:
    original = Request.fail

    def fail(self: Request, error: KvorumError) -> None:
        self.in_doubt = False
        original(self, error)

    patch.setattr(Request, "fail", fail)


@caught_by("miscounted")
def does_not_count_forwarded_requests(patch: Patch) -> None:
    patch.setattr(forward, "count_response", lambda *arguments: None)


@caught_by("miscounted", draw=draw_atomic)
def counts_forwarded_requests_at_the_leader_too(patch: Patch) -> None:
    def count_response(core, client, payload, frame, received_at) -> None:
        forwards, client.forwards = client.forwards, False
        outcomes.count_response(core, client, payload, frame, received_at)
        client.forwards = forwards

    patch.setattr(requests, "count_response", count_response)


@caught_by("miscounted", draw=draw_atomic)
def counts_adds_as_deletes(patch: Patch) -> None:
    patch.setattr(outcomes, "_is_delete", lambda payload: payload[1] & TOMBSTONE != 0)


@caught_by("miscounted", draw=draw_atomic)
def counts_conflicts_as_refusals(patch: Patch) -> None:
    patch.setattr(outcomes, "CONFLICT", -1)
