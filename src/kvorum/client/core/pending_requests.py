"""The open requests of a session: when to look at them next, and how they end."""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappush
from typing import Any, Final

from kvorum.client.core.connection_pool import NEVER, Connections, Shell
from kvorum.client.core.node_connection import Contact
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import MUTE_AGAIN_TIMEOUT, Put, Request
from kvorum.errors import KvorumError, OutcomeUnknown, Refused

# The latency of nodes that answer faster need not be known: the shortest wait is longer anyway.
FAST: Final = MUTE_AGAIN_TIMEOUT // 5


class OpenRequests(Connections):
    """The requests that one client waits for.

    ``_looks`` is a heap of when to look at which request next, so that those that wait for a node
    that is away cost nothing until they are due. Answered ones are taken off when they come first.
    """

    def __init__(self, shell: Shell, addresses: list[Address], software: str) -> None:
        Connections.__init__(self, shell, addresses, software)
        self._open: dict[int, Request[Any]] = {}  # by sequence
        self._waiting: dict[int, Request[Any]] = {}  # those of them that are with no node
        self._looks: list[tuple[int, int]] = []  # time, sequence
        # By counter. A dict would walk to the lowest over all that were removed before it.
        self._open_puts: OrderedDict[int, Put] = OrderedDict()

    def release(self, put: Put) -> None:
        """Let go of a held put: nobody will ask for it again."""
        put.held = False
        if put.done:
            self._open_puts.pop(put.counter, None)

    def is_calm(self) -> bool:
        """Return whether no request is open, and no connection is being made or in doubt."""
        if self._open:
            return False
        if self._wake_at == NEVER:
            return True
        return self.shell.now < self._wake_at and all(
            contact.ready and not contact.probed_at for contact in self._channels.values()
        )

    def next_deadline(self) -> int:
        due = self._looks[0][0] if self._looks else NEVER
        if self._wake_at < due:
            due = self._wake_at
        return due if due != NEVER else -1

    def abandon(self, request: Request[Any]) -> None:
        """Forget a request whose caller does not wait any more; what was sent may take effect."""
        if not request.done:
            request.on_done = None
            request.fail(OutcomeUnknown("abandoned by its caller", request.put_id))
            self._forget(request)

    def _look_by(self, request: Request[Any], time: int) -> None:
        """See to it that the request is looked at by then."""
        if time < request.look_at:
            request.look_at = time
            heappush(self._looks, (time, request.sequence))

    def _strike_off(self, request: Request[Any], contact: Contact) -> None:
        """Take a request that was answered in time off all lists."""
        del contact.in_flight[request.number]
        contact.failures = 0
        elapsed = self.shell.now - request.sent_at
        if elapsed > FAST or contact.latency.mean > FAST:
            contact.latency.observe(elapsed)
        if request.__class__ is Put:
            self._open_puts.pop(request.counter, None)
        del self._open[request.sequence]
        if not self._open:
            self._looks.clear()

    def _give_up(self, request: Request[Any], text: str, certain: type[KvorumError]) -> None:
        """End a request without an answer: unknown if some node may have done it."""
        if request.contact is not None:
            request.doubtful = True
        if request.changes and request.doubtful:
            self.conclude(request, OutcomeUnknown(text, request.put_id))
        elif request.refusal is not None and certain is not Refused:
            self.conclude(request, request.refusal)
        else:
            self.conclude(request, certain(text))

    def conclude(self, request: Request[Any], error: KvorumError) -> None:
        """End a request with an error, and remove it from all lists."""
        request.fail(error)
        self._forget(request)

    def _forget(self, request: Request[Any]) -> None:
        """Take a request that is done off all lists; only then, and as often as need be.

        An exception from outside, as Ctrl-C, may come in between. One that is on no list, and not
        done, would be waited for for ever.
        """
        contact = request.contact
        if contact is not None and contact.in_flight.get(request.number) is request:
            contact.in_flight[request.number] = None
        self._waiting.pop(request.sequence, None)
        if isinstance(request, Put) and not request.held:
            self._open_puts.pop(request.counter, None)
        self._open.pop(request.sequence, None)
