"""Deliberate mistakes that show during network partitions or while an engine is unavailable.

``tests/simulation/simulator/test_checkers.py`` runs them.
"""

from kvorum.base.durations import PEER_WAIT, WAITING_RETRY
from kvorum.model.latency_estimator import LatencyEstimator
from kvorum.protocol.connections.peer_connector import Connector
from kvorum.protocol.requests import forward
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.storage.engine import EngineFull
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.wire.batch_client import Link
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_cuts, draw_frozen_leader


@caught_by("not prompt", 6, draw_cuts)
def waits_a_second_for_a_silent_node(patch: Patch) -> None:
    for name in ("timeout", "hedge_after"):
        patch.setattr(LatencyEstimator, name, property(lambda latency: 1_000_000))


@caught_by("refused", 5, draw_cuts)
def does_not_wait_for_reconnecting_members(patch: Patch) -> None:
    """A get is refused at once, although the unreachable members are about to reconnect."""
    patch.setattr(QuorumRead, "wait_for_unreachable", lambda get, missing: False)


@caught_by("refused", 5, draw_cuts)
def gives_up_on_a_peer_before_the_next_connection_attempt(patch: Patch) -> None:
    """Two durations are in the wrong order, so a request cannot outwait a reconnection."""
    wait_us, retry_us = PEER_WAIT.us, WAITING_RETRY.us
    patch.setattr(PEER_WAIT, "formula", lambda: retry_us // 5)
    patch.setattr(WAITING_RETRY, "formula", lambda: wait_us)


@caught_by("refused", 6, draw_cuts)
def keeps_stalled_connections(patch: Patch) -> None:
    """A stalled connection is kept, so requests wait for the kernel's slow retransmission."""
    patch.setattr(Link, "is_stalled", lambda link, now: False)


@caught_by("not prompt", 3, draw_frozen_leader)
def leaves_a_request_with_the_former_leader(patch: Patch) -> None:
    patch.setattr(forward.Forwarder, "redirect", lambda forwarder, request, member: None)


@caught_by("not prompt", 3, draw_frozen_leader)
def waits_for_a_frozen_node_before_preparing_a_write(patch: Patch) -> None:
    patch.setattr(forward, "asks_for_preparation", lambda failure: False)


@caught_by("exception", draw=draw_cuts)
def rechecks_a_connection_before_replacing_it(patch: Patch) -> None:
    """The stalled connection may recover before the second check, which leaves two connections."""
    original = Connector.drop
    patch.setattr(Connector, "drop", lambda connector, held_up=False: original(connector, True))


@caught_by("backwards")
def checks_engine_availability_after_the_read(patch: Patch) -> None:
    """The engine has recovered by then, so the record is treated as damaged and overwritten."""
    original = WriteBuffer._read_engine

    def read(self: WriteBuffer, key: bytes) -> bytes | None:
        entry = original(self, key)
        self.unavailable_reason = EngineFull(self.engine.away) if self.engine.away else None
        return entry

    patch.setattr(WriteBuffer, "_read_engine", read)
