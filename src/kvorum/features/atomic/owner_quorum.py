"""Asks a majority of the owners of many Raft logs, with one query for each node.

``replica_reads.py`` and ``log_survey.py`` rest on the same fact as an election: every committed
entry is in the log of at least one owner in any majority. A replica therefore responds only under
the conditions under which it would vote, and only if it has the same topology as the asking node.
"""

from collections.abc import Callable
from typing import Any

from kvorum.features.atomic.occupancy import LOCAL_TIMEOUT_US, REMOTE_TIMEOUT_US
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.protocol.core import Core
from kvorum.storage.prefetch import Wait
from kvorum.wire.messages import Message


class OwnerQuorum:
    """Chooses the members to ask, and decides whether this node may respond."""

    __slots__ = ("_core", "_groups")

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups

    def members(self, kind: type[Message]) -> list[int]:
        """Return the members to which a kind of query normally goes.

        If every member owns every partition, these are only this node and the fastest others that
        make a majority. Otherwise they are all responsive members.
        """
        members, region_size = self.responsive(kind), len(self._region())
        owns_all = region_size == len(self._groups.primary_region.owners(0))
        return members[: region_size // 2 + 1] if owns_all else members

    def responsive(self, kind: type[Message]) -> list[int]:
        """Return the primary region's responsive members that handle a query, the fastest first."""
        core = self._core
        by_latency: list[tuple[int, int]] = []
        for member in self._region():
            link = core.env.links.get(member)
            if member == core.me:
                by_latency.append((-1, member))
            elif core.peer_features.handles(member, kind) and core.env.prefers(member):
                by_latency.append((0 if link is None else link.expected_us, member))
        return [member for _, member in sorted(by_latency)]

    def _region(self) -> list[int]:
        region = self._groups.primary_region.region
        return [member.id for member in self._core.ring.topology.members if member.region == region]

    def ask(
        self,
        queries: dict[int, Any],
        expected: type[Message],
        respond: Callable[[int, Any], Message],
        on_done: Callable[[dict[int, Any]], None],
        prefetch: Callable[[Any, Wait], None] | None = None,
        is_repeat: bool = False,
    ) -> None:
        """Send each member its query, and call ``on_done`` with the responses that have arrived.

        ``respond`` serves this node's own query. It runs last, when the local logs have most likely
        received the entries that the other members report. ``prefetch`` prepares that query.
        A repeated query has the longer timeout, because busy members may have missed the first.
        """
        core = self._core
        epoch = core.ring.topology.epoch

        responses: dict[int, Any] = {}

        def finish() -> None:
            if core.me in queries:
                responses[core.me] = respond(core.me, queries[core.me])
            on_done(responses if core.ring.topology.epoch == epoch else {})

        def on_results(results: dict[int, Any]) -> None:
            for member, result in results.items():
                if isinstance(result, expected):
                    responses[member] = result
            wait.finish_one()

        wait = Wait(finish)
        wait.pending = 1  # The responses of the other members.
        if prefetch is not None and core.me in queries:
            prefetch(queries[core.me], wait)
        is_short = self._groups.primary_region.is_here and not is_repeat
        core.queries.ask_all(
            {member: query for member, query in queries.items() if member != core.me},
            expected,
            on_results,
            LOCAL_TIMEOUT_US if is_short else REMOTE_TIMEOUT_US,
        )

    def may_respond(self, member: int, table_id: bytes, epoch: int) -> bool:
        """Return whether this node may describe any of its logs to a member."""
        core = self._core
        return (
            epoch == core.ring.topology.epoch
            and core.registry.live(table_id) is not None
            and self._groups.may_report_to(member)
        )
