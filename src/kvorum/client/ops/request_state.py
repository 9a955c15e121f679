"""The states of a client's request."""

from enum import Enum
from typing import Final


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
    # A large put that waits for earlier uploads (``client/core/send_window.py``).
    AWAITING_LINK = 9


# These states are used for every request, and a global name is faster than an enum's attribute.
UNROUTED: Final = State.UNROUTED
SENT: Final = State.SENT
DONE: Final = State.DONE
