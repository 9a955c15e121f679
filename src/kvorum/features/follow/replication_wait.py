"""Waits until the acknowledged writes have reached all owners, for ``skip_existing``.

An owner takes every write that it stores after a consumer's creation for a change. A write is
acknowledged by a quorum, so the remaining owner may store it a little later, and a Raft follower
applies an entry only when it learns the commit index. Before such a consumer is created, each
member of the region therefore sends its commit indexes, and waits for the responses to the batches
that it has in flight.

The wait is limited, and a member that does not respond is ignored. The consumer then receives the
affected keys, which is safer than skipping a write that its application could not read yet.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.base.durations import UNRESPONSIVE_AFTER
from kvorum.protocol.core import Core
from kvorum.wire.batch_client import Batch, Link
from kvorum.wire.messages.consumers import ReplicationDone, ReplicationQuery

CHECK_INTERVAL_US: Final = 2_000


class ReplicationWait:
    """Both sides of ``ReplicationQuery``."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def wait_for_region(self, on_done: Callable[[], None]) -> None:
        """Call ``on_done`` when the members of this region have replicated their earlier writes."""
        core = self._core
        queries = {
            member: ReplicationQuery(0)
            for member in core.peer_ids
            if not core.ring.is_remote(member)
            and core.env.reaches(member)
            and core.peer_features.handles(member, ReplicationQuery)
        }
        self._wait_for_own_writes(
            partial(
                core.queries.ask_all,
                queries,
                ReplicationDone,
                lambda _: on_done(),
                has_fallback=True,
            )
        )

    def on_query(self, member: int, query: ReplicationQuery) -> None:
        def respond() -> None:
            self._core.env.send(member, ReplicationDone(query.request))

        self._wait_for_own_writes(respond)

    def _wait_for_own_writes(self, on_done: Callable[[], None]) -> None:
        core, env = self._core, self._core.env
        until = env.now + UNRESPONSIVE_AFTER.us
        for feature in core.features:
            feature.hasten_drain([])

        def check(sent: list[tuple[Link, Batch]]) -> None:
            is_pending = any(link.is_reachable and batch in link.in_flight for link, batch in sent)
            if is_pending and env.now < until:
                core.timers.at(env.now + CHECK_INTERVAL_US, partial(check, sent))
            else:
                on_done()

        # The commit indexes are sent only at the end of this event loop iteration.
        core.timers.at(env.now + CHECK_INTERVAL_US, lambda: check(self._latest_batches()))

    def _latest_batches(self) -> list[tuple[Link, Batch]]:
        """Return the last unanswered batch to each peer in this region. Peers respond in order."""
        env, ring = self._core.env, self._core.ring
        return [
            (link, link.in_flight[-1])
            for link in (*env.links_in_use(env.links), *env.links_in_use(env.large_links))
            if link.in_flight and not link.is_only_probed and not ring.is_remote(link.peer)
        ]
