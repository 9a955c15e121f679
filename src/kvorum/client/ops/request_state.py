"""The states of a client's request, and the record of its failed attempts."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Final

from kvorum.errors import KvorumError

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection


class State(Enum):
    """What a request is waiting for. Most go from ``UNROUTED`` through ``SENT`` to ``DONE``.

    When an attempt fails, ``client/core/retry_policy.py`` decides on the next state. The caller's
    timeout ends every state.
    """

    # Waits for room in the session's window (``client/core/send_window.py``).
    QUEUED = 0
    # Waits for its table's id, or for a usable connection to any suitable node.
    UNROUTED = 1
    # A write that waits for an earlier write of its key (``client/core/key_order.py``).
    BLOCKED = 2
    # Waits for the response to its current attempt, which went to ``Request.connection``.
    SENT = 3
    # Waits until ``Request.state_until`` before its next attempt.
    PAUSED = 4
    # Was refused, and waits until ``Request.state_until`` for a connection to another node.
    FAILING_OVER = 5
    # A put in doubt that waits for a new connection to the only node that would recognize it.
    RECONNECTING = 6
    # An earlier attempt of a put has succeeded. The caller must not learn that until the current
    # attempt has ended or expired, because that attempt could replace the caller's next write.
    SETTLING = 7
    # Has a result or an error.
    DONE = 8


# These states are used for every request, and a global name is faster than an enum's attribute.
UNROUTED: Final = State.UNROUTED
SENT: Final = State.SENT
DONE: Final = State.DONE


class FailedAttempts:
    """What has gone wrong with a request so far."""

    __slots__ = (
        "doubt_reason", "late_refusal", "refusal", "refused_at", "shed", "timed_out", "tried",
    )  # fmt: skip

    def __init__(self) -> None:
        self.tried: list[NodeConnection] = []  # The connections that the request has left.
        self.timed_out: list[NodeConnection] = []  # Those of them that may still respond.
        # The last refusal, which is reported if no other node serves the request.
        self.refusal: KvorumError | None = None
        self.refused_at = 0
        self.shed = 0  # How often a node had no time to start the request.
        self.doubt_reason = ""  # The message of the last response that reported an unknown outcome.
        # The reason in the last refusal that arrived after the request had moved to another node.
        self.late_refusal = ""


# Shared by all requests without a failed attempt, and never changed.
NO_FAILURES: Final = FailedAttempts()
