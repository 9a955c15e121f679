"""Finds the clients that the last step of a change of TLS or keys would lock out.

A list of open connections would miss a job that connects for a moment, and a count of logins would
miss a connection that stays open. Clients are therefore noted when they log in, and again at
intervals while they remain connected.
"""

from collections import Counter
from typing import Final

from kvorum.protocol.environment import Environment

# The kinds of client, which are also the names of their events.
OLD_KEY: Final = "old_key"  # Its key has a successor, or comes from the old secret.
# These two are noted only while a node accepts clients both with and without TLS.
PLAIN_CLIENT: Final = "plain_client"  # It lacks TLS or credentials.
TLS_CLIENT: Final = "tls_client"
LOGGED_PER_MINUTE_MAX: Final = 1000


class ClientWatch:
    def __init__(self, env: Environment) -> None:
        self._env = env
        self.counts = Counter[str]()  # How often each kind of client was noted.
        self._logged: set[tuple[str, ...]] = set()  # The events logged in the current minute.
        self._minute = 0

    def note(self, kind: str, peer: str, **detail: str) -> None:
        """Count a client, and log it at most once a minute for each host and detail."""
        self.counts[kind] += 1
        minute = self._env.now // 60_000_000
        if minute != self._minute or len(self._logged) > LOGGED_PER_MINUTE_MAX:
            self._minute = minute
            self._logged.clear()
        client = (kind, peer.rpartition(":")[0], *detail.values())
        if client not in self._logged:
            self._logged.add(client)
            self._env.report(kind, **detail, peer=peer)
