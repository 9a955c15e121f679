"""Chooses the native connection that gives way to a new one (``tenancy/tenants.py``).

A leaking program keeps trying to connect, so a decision must not visit all connections.
"""

from collections import Counter
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tenancy.tenants import largest_tenants

if TYPE_CHECKING:
    from kvorum.protocol.connections.inbound import InboundSession

# An administrator's program can always open this many connections. Beyond that, it may be the leak.
ADMINISTRATOR_CONNECTIONS: Final = 16
IDLE_CANDIDATES: Final = 32  # The longest idle of this many idle connections is closed.

Sessions = dict["InboundSession", None]


class ConnectionShares:
    """Client sessions, by tenant and by program."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._held = Counter[str]()
        self._programs: dict[str, dict[str, Sessions]] = {}

    def add(self, session: "InboundSession") -> None:
        tenant = session.connection.tenant
        self._held[tenant] += 1
        self._programs.setdefault(tenant, {}).setdefault(session.program, {})[session] = None

    def remove(self, session: "InboundSession") -> None:
        tenant = session.connection.tenant
        programs = self._programs[tenant]
        self._held[tenant] -= 1
        del programs[session.program][session]
        if not programs[session.program]:
            del programs[session.program]
        if not programs:
            del self._programs[tenant], self._held[tenant]

    def evict_from_largest(self, limit: int, reason: str) -> None:
        _evict_one(self._programs_of(self._report_largest(limit)), reason)

    def make_room_for(self, newcomer: "InboundSession", limit: int, is_administrator: bool) -> bool:
        """At ``clients_max``, close another connection, or return False to refuse the new one.

        A program never displaces its own connections, because evicted clients reconnect, and would
        displace each other forever.
        """
        if not self._held:
            return is_administrator
        largest, tenant = self._report_largest(limit), newcomer.connection.tenant
        own_programs = self._programs.get(tenant, {})
        own = len(own_programs.get(newcomer.program, ()))
        if not (is_administrator and own < ADMINISTRATOR_CONNECTIONS):
            largest = [other for other in largest if self._held[other] > self._held[tenant] + 1]
        # The largest tenant's much smaller programs, such as a command, can also still connect.
        victims = self._programs_of(largest) or [
            sessions for sessions in own_programs.values() if len(sessions) > 2 * own + 1
        ]
        if victims:
            _evict_one(victims, "the node has reached clients_max")
        return bool(victims)

    def _programs_of(self, tenants: list[str]) -> list[Sessions]:
        return [sessions for tenant in tenants for sessions in self._programs[tenant].values()]

    def _report_largest(self, limit: int) -> list[str]:
        """Report that no connection is left, and return the largest tenants."""
        largest = largest_tenants(self._held)
        tenant = largest[0]
        program = max(self._programs[tenant].values(), key=len)
        peer = next(iter(program)).connection.peer_name()
        self._shared.env.counters.overloads += 1
        self._shared.shared_limits.note(
            "client connections", limit, tenant, self._held[tenant], peer
        )
        return largest


def _evict_one(programs: list[Sessions], reason: str) -> None:
    """Close an idle connection, preferably of a large program. Busy ones are the last resort."""
    programs = sorted(programs, key=len, reverse=True)
    idle = list(islice((one for one in chain(*programs) if one.is_idle), IDLE_CANDIDATES))
    min(idle or chain(*programs), key=lambda session: session.active_at).evict(reason)
