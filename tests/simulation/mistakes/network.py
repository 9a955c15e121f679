"""Deliberate mistakes that show during network partitions or while an engine is unavailable.

``tests/simulation/test_checkers.py`` runs them.
"""

from kvorum.model.latency_estimator import LatencyEstimator
from kvorum.protocol.connections.peer_connector import Connector
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.storage.write_buffer import Buffer
from kvorum.wire.batch_client import Link
from tests.simulation.mistakes.core import Patch, convicted_of
from tests.support.plans import draw_cuts


@convicted_of("not prompt", 6, draw_cuts)
def waits_a_second_for_a_silent_node(patch: Patch) -> None:
    patch.setattr(LatencyEstimator, "timeout", property(lambda latency: 1_000_000))


@convicted_of("refused", 5, draw_cuts)
def refuses_what_members_that_are_away_could_serve(patch: Patch) -> None:
    """A get is refused at once, although the unreachable members are about to reconnect."""
    patch.setattr(QuorumRead, "wait_for_unreachable", lambda get, missing: False)


@convicted_of("not prompt", 6, draw_cuts)
def keeps_connections_that_a_cut_has_left(patch: Patch) -> None:
    """A stalled connection is kept, so requests wait for the kernel's slow retransmission."""
    patch.setattr(Link, "is_stalled", lambda link, now: False)


@convicted_of("exception", draw=draw_cuts)
def looks_again_before_it_replaces_a_connection(patch: Patch) -> None:
    """The stalled connection may recover before the second check, which leaves two connections."""
    honest = Connector.drop
    patch.setattr(Connector, "drop", lambda connector, held_up=False: honest(connector, True))


@convicted_of("backwards")
def asks_later_why_a_record_cannot_be_read(patch: Patch) -> None:
    """The engine has recovered by then, so the record is treated as damaged and overwritten."""
    honest = Buffer._read_engine

    def read(self: Buffer, key: bytes) -> bytes | None:
        entry = honest(self, key)
        self.away = self.engine.away
        return entry

    patch.setattr(Buffer, "_read_engine", read)
