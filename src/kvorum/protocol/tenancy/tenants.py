"""Decides who gives way when a node reaches a limit that its clients share, and reports it.

A *tenant* is a user or, without authentication, a client's IP address (``ClientChannel.tenant``).
Below a limit nothing is rationed, so one tenant can use a node's whole capacity. At the limit, the
tenant that holds the most gives way to the others. Work for other members has no tenant.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from kvorum.protocol.environment import Environment
from kvorum.wire.messages import ReachedLimit

REPORT_INTERVAL_US: Final = 10_000_000
SHOWN_US: Final = 300_000_000  # How long the status and the metrics show a limit that was reached.
# Small tenants may exceed the limit on body memory by this much, which fits two DynamoDB requests.
BODY_RESERVE_BYTES: Final = 32 << 20


def user_tenant(name: str) -> str:
    return f"user {name}"


def address_tenant(peer: str) -> str:
    """Return the tenant of an unauthenticated client, given its ``host:port``."""
    return f"address {peer.rpartition(':')[0] or peer}"


def largest_tenants(held: Counter[str]) -> list[str]:
    """Return the tenants that hold more than half as much as the largest, which comes first.

    They count as equally large, so that an idle connection of one is closed before a busy
    connection of another. That matters for a single application that runs on several machines.
    """
    ranked = held.most_common()
    return [tenant for tenant, amount in ranked if 2 * amount > ranked[0][1]]


class SharedLimits:
    """The shared limits that one node has reached recently."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        # The last report and its time, by resource.
        self._reported: dict[str, tuple[ReachedLimit, int]] = {}

    def note(self, resource: str, limit: int, tenant: str, held: int, peer: str = "") -> None:
        """Report that a resource is used up. ``tenant`` holds the most, for example at ``peer``."""
        env, last = self._env, self._reported.get(resource)
        if last is None or env.now >= last[1] + REPORT_INTERVAL_US:
            self._reported[resource] = ReachedLimit(resource, limit, tenant, held), env.now
            env.report(
                "limit_reached", resource=resource, limit=limit, tenant=tenant, held=held, peer=peer
            )

    def recent(self) -> list[ReachedLimit]:
        since = self._env.now - SHOWN_US
        return [reached for reached, at in self._reported.values() if at > since]

    def allows_excess_body(
        self, port: str, limit: int, held: Mapping[str, int], tenant: str, size: int
    ) -> bool:
        """Return whether a tenant may buffer ``size`` more bytes, although they exceed the limit.

        The body of a running request cannot be taken away without making its outcome unknown. So
        small tenants get a reserve, and large ones are refused until the total is within the limit.
        """
        largest = max(held, key=held.__getitem__, default=tenant)
        most = held.get(largest, 0)
        if most:
            self.note(f"bytes of request bodies on the {port} port", limit, largest, most)
        excess = sum(held.values()) + size - limit
        return 2 * (held.get(tenant, 0) + size) <= most and excess <= min(limit, BODY_RESERVE_BYTES)
