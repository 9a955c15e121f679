"""The asyncio client's methods for administering tables, members and users, and inspecting
replicas.

``python -m scripts.unasync`` generates the blocking versions in ``sync_admin_methods.py`` from this
file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Unpack, overload

from kvorum.client.arguments import (
    CURRENT_VALUES,
    JSON,
    Codec,
    Key,
    Lifetime,
    MemberAction,
    V,
    codec_of,
    element_codec_of,
    quorum,
    timeout_microseconds,
)
from kvorum.client.inspection_results import decode_aside, decode_copies, describe_tables
from kvorum.client.ops import control_requests, requests
from kvorum.client.read_caveats import warn_of_unconfirmed_list
from kvorum.client.results import BaseClient
from kvorum.client.runtime.async_interface import AsyncRuntime
from kvorum.client.user_types import (
    User,
    UserAction,
    UserChanged,
    decode_change,
    decode_users,
    encode_rights,
)
from kvorum.errors import BadRequest, KvorumError, OutcomeUnknown, Refused
from kvorum.model.cluster.lost_regions import are_declared_lost
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution
from kvorum.model.table_options import TableChanges, TableOptions
from kvorum.model.tables import LOCKS
from kvorum.wire.messages import ExplainAnswer, StatusAnswer
from kvorum.wire.messages.membership_changes import JoinAnswer
from kvorum.wire.messages.tracing import TraceAnswer

if TYPE_CHECKING:
    from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable, AsyncMap, AsyncSet
    from kvorum.client.follow.results import ConsumerDescription
    from kvorum.client.inspection_results import AsideCopy, LocalCopy, TableDescription
    from kvorum.client.locks.async_lock import AsyncLock

# How often the topology is fetched to confirm that regions were really not declared lost.
OUTCOME_CHECKS: Final = 10
OUTCOME_CHECK_INTERVAL_US: Final = 200_000


class AsyncStoreCalls(BaseClient):
    """The methods of a client that manage and inspect the cluster."""

    runtime: AsyncRuntime  # For kvorum's own code. Applications must not use it.

    @property
    def topology(self) -> Topology:
        """The cluster's members and the owners of each partition, as last learned from a node.

        Reading this property sends no request. Call ``learn_topology`` to refresh it.
        """
        topology = self.runtime.routes.topology
        assert topology is not None
        return topology

    @overload
    def sets(self, name: str) -> AsyncElementTable[AsyncSet[Any]]: ...
    @overload
    def sets(self, name: str, *, values: Codec[V] | type[V]) -> AsyncElementTable[AsyncSet[V]]: ...
    def sets(
        self, name: str, *, values: Codec[Any] | type[Any] = JSON
    ) -> AsyncElementTable[AsyncSet[Any]]:
        """Return a table of sets, so that ``client.sets(name)[key]`` is the set under a key.

        The table must have been created with ``resolution="set"``. ``values`` is the codec or the
        model class of the elements, which are stored as JSON by default. No request is sent.
        """
        # Imported here because few applications use sets, maps or counters.
        from kvorum.client.api.crdt_types import AsyncElementTable, AsyncSet

        return AsyncElementTable(AsyncSet, self.runtime, name, element_codec_of(values))

    @overload
    def maps(self, name: str) -> AsyncElementTable[AsyncMap[Any]]: ...
    @overload
    def maps(self, name: str, *, values: Codec[V] | type[V]) -> AsyncElementTable[AsyncMap[V]]: ...
    def maps(
        self, name: str, *, values: Codec[Any] | type[Any] = JSON
    ) -> AsyncElementTable[AsyncMap[Any]]:
        """Return a table of maps, so that ``client.maps(name)[key]`` is the map under a key.

        The table must have been created with ``resolution="map"``. ``values`` is the codec or the
        model class of the fields' values, which are stored as JSON by default. No request is sent.
        """
        from kvorum.client.api.crdt_types import AsyncElementTable, AsyncMap

        return AsyncElementTable(AsyncMap, self.runtime, name, codec_of(values))

    def counters(self, name: str) -> AsyncElementTable[AsyncCounter]:
        """Return a table of counters, so that ``client.counters(name)[key]`` is a counter.

        The table must have been created with ``resolution="counter"``. This call sends no request.
        """
        from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable

        return AsyncElementTable(AsyncCounter, self.runtime, name, JSON)

    def lock(
        self,
        name: str,
        *,
        ttl_seconds: Lifetime = 30,
        timeout_seconds: Lifetime | None = None,
        on_lost: Callable[[], object] | None = None,
        table: str = LOCKS,
    ) -> AsyncLock:
        """Return a distributed lock. Entering it as a context manager waits until it is acquired.

        - ``ttl_seconds``: how long others must wait for the lock of a crashed holder. A running
          holder renews the lock in the background, so its work may take longer than this.
        - ``timeout_seconds``: how long to wait before raising ``LockTimeout``. With 0, the lock is
          tried once. The default is to wait indefinitely, also during an outage.
        - ``on_lost``: a function that is called without arguments, in the background thread or
          task, when a renewal finds that the lock is lost.
        - ``table``: the atomic table in which ``name`` is the key. It is created on first use.
        """
        from kvorum.client.locks.async_lock import AsyncLock

        return AsyncLock(self.runtime, name, table, ttl_seconds, timeout_seconds, on_lost)

    async def create_table(
        self, name: str, *, limits: Mapping[str, int] | None = None, **options: Unpack[TableOptions]
    ) -> TableDescription:
        """Create a table, and return its description.

        Settings that you omit are copied from the table ``default``. See
        ``kvorum.TableDescription`` or ``kvorum table create --help`` for their names and meanings.

        ``limits`` sets rate limits per second and per node, for all clients together, for example
        ``{"requests": 500, "bytes": 2_000_000}``.

        The call also succeeds if the table already exists with the given settings, whatever its
        other settings are. Raises ``BadRequest`` if a given setting is invalid or differs from that
        of the existing table. An application that makes this call at every start should therefore
        give only ``resolution``, which never changes. Use ``set_table`` for the other settings.
        """
        return describe_tables(
            await self.runtime.run(control_requests.make_create_table(name, options, limits))
        )[0]

    async def set_table(
        self, name: str, *, limits: Mapping[str, int] | None = None, **options: Unpack[TableChanges]
    ) -> TableDescription:
        """Change the given settings of a table, and return its new description.

        The arguments are those of ``create_table``, except that ``resolution`` cannot be changed.
        Settings that you omit keep their values. A rate limit of 0 removes that limit. Simultaneous
        calls take effect one after another, provided that their nodes can reach each other.

        Raises ``UnknownTable`` if the table does not exist, and ``BadRequest`` for an invalid
        setting.
        """
        return describe_tables(
            await self.runtime.run(control_requests.make_set_table(name, options, limits))
        )[0]

    async def drop_table(self, name: str, *, table_id: bytes | str | None = None) -> None:
        """Permanently delete a table and all its records.

        If two tables have the same name, ``table_id`` selects one of them. Give it as bytes or as a
        hexadecimal string. Raises ``UnknownTable`` if the table does not exist.
        """
        await self.runtime.run(control_requests.make_drop_table(name, table_id))

    async def tables(self) -> list[TableDescription]:
        """Return a description of every table, sorted by name.

        A node that may have missed creations or drops causes an ``IncompleteReadWarning``.
        """
        response = await self.runtime.run(control_requests.make_list_tables())
        if response.is_unconfirmed:
            warn_of_unconfirmed_list("tables")
        return describe_tables(response)

    async def consumers(self, table: str | None = None) -> list[ConsumerDescription]:
        """Describe the consumers of ``follow()`` with their backlogs, for one table or for all."""
        from kvorum.client.follow.requests import make_list_request
        from kvorum.client.follow.results import describe_consumers

        response = await self.runtime.run(make_list_request(table, True))
        if response.is_unconfirmed:
            warn_of_unconfirmed_list("consumers")
        return describe_consumers(response.consumers)

    async def drop_consumer(self, table: str, name: str) -> None:
        """Permanently delete a consumer of ``follow()``, and its record of what it has received.

        Its running workers raise ``UnknownTable``. Raises ``BadRequest`` if the table has no such
        consumer.
        """
        from kvorum.client.follow.requests import make_drop_request

        if not (await self.runtime.run(make_drop_request(table, name))).consumers:
            raise BadRequest(f"table {table!r} has no consumer {name!r}")

    async def ping(self, *, timeout_seconds: Lifetime | None = None) -> float:
        """Check that a node responds, and return how many seconds the request took.

        This needs no access right. It does not show that a quorum is available; to check that, read
        a key. Raises ``NoNodeReachable`` if no node responds within ``timeout_seconds``, which
        defaults to the client's timeout.
        """
        request = control_requests.make_topology_request()
        if timeout_seconds is not None:
            request.timeout = timeout_microseconds(timeout_seconds)
        started_at = self.runtime.now()
        await self.runtime.run(request)
        return max(1, self.runtime.now() - started_at) / 1_000_000

    async def status(self, node: str | int) -> StatusAnswer:
        """Return the status that one node reports about itself.

        ``node`` is the node's name or member id. Raises ``BadRequest`` if there is no such member,
        and ``NoNodeReachable`` if the node does not respond.
        """
        return await self.runtime.run(
            control_requests.make_status_request(await self._member_id(node))
        )

    async def statuses(self) -> dict[str, StatusAnswer | KvorumError]:
        """Return the status of every node, in a dict keyed by node name.

        If the request to a node fails, its entry is the exception, which is not raised.
        """
        results: dict[int, Any] = {}
        # Repeat until every member has been queried, because new members may join while the
        # requests are running.
        while True:
            members = self.topology.members
            unasked = [member.id for member in members if member.id not in results]
            if not unasked:
                return {member.name: results[member.id] for member in members}
            batch: list[Any] = [
                control_requests.make_topology_request(),
                *map(control_requests.make_status_request, unasked),
            ]
            results |= zip(unasked, (await self.runtime.run_many(batch, True))[1:], strict=True)

    async def learn_topology(self) -> Topology:
        """Fetch the current topology from a node, and return it.

        The topology lists the members, the owners of each partition, and the moves that are in
        progress.
        """
        await self.runtime.run(self.runtime.session().updates.make_request())
        # Return the client's current topology instead of the response, because another node may
        # have sent a newer topology in the meantime.
        return self.topology

    async def _member_id(self, node: str | int) -> int:
        """Return a member's id, refreshing the topology first if the member is unknown."""
        routes = self.runtime.routes
        if routes.member_named(node) is None:
            await self.learn_topology()
        member = routes.member_named(node)
        if member is None:
            raise BadRequest(f"the cluster has no member {node!r}")
        return member.id

    async def add_member(
        self,
        name: str,
        address: str,
        *,
        zone: str = "",
        weight: int = 1,
        wall: int = 0,
        region: str = "home",
    ) -> JoinAnswer:
        """Admit a new node to the cluster. ``kvorum serve --join`` makes this call itself.

        - ``name``, ``address``: the node's name, and its ``HOST:PORT``.
        - ``zone``, ``region``: where the node runs.
        - ``weight``: the node's share of the data, relative to the weights of the other nodes.
        - ``wall``: the node's clock, in microseconds since the Unix epoch. The node is refused if
          it differs too much from the cluster's. 0 skips this check.

        Returns the cluster's response, which contains the new topology. Raises a subclass of
        ``Refused`` if the cluster does not admit the node, and ``OutcomeUnknown`` if it still may.
        """
        return await self.runtime.run(
            control_requests.make_join_request(name, address, zone, weight, wall, region)
        )

    async def change_member(
        self,
        name: str,
        action: MemberAction,
        *,
        address: str = "",
        zone: str | None = None,
        weight: int | None = None,
        fewer_copies: bool = False,
        of_region: bool = False,
    ) -> int:
        """Change a member of the cluster, and return the epoch of the resulting topology.

        ``action`` is one of:

        - ``"leave"``: move the node's data to other nodes, and then remove it. ``fewer_copies``
          allows this even if fewer nodes remain than the replication factor.
        - ``"stay"``: cancel an earlier ``"leave"``.
        - ``"lose"``: force-remove a dead node. Data stored only on that node is lost.
        - ``"set"``: change the node's ``address``, ``zone`` or ``weight``.
        - ``"home"``: make the region ``name`` the primary region.

        With ``of_region``, ``name`` is a region, and all its nodes leave or stay. The call does not
        wait for data to move. Raises a subclass of ``Refused`` if the cluster rejects the change,
        and ``OutcomeUnknown`` if the change may still take effect.
        """
        return (
            await self.runtime.run(
                control_requests.make_member_change(
                    name, action, address, zone, weight, fewer_copies, of_region
                )
            )
        ).epoch

    async def users(self) -> list[User]:
        """Return all users, with their rights, valid key numbers and rate limits."""
        response = await self.runtime.run(control_requests.make_list_users())
        if response.is_unconfirmed:
            warn_of_unconfirmed_list("users")
        return decode_users(response.users)

    async def change_user(
        self,
        name: str,
        action: UserAction,
        *,
        rights: Mapping[str, str] | None = None,
        limits: Mapping[str, int] | None = None,
        serial: int = 0,
    ) -> UserChanged:
        """Create, change or remove a user.

        ``action`` is one of:

        - ``"add"``: create the user, with ``rights``, ``limits`` and a first key.
        - ``"set"``: change the given ``rights`` and ``limits``.
        - ``"key"``: issue an additional key.
        - ``"end"``: revoke the keys whose numbers are at most ``serial``.
        - ``"remove"``: remove the user.

        ``rights`` maps table names or patterns to ``"none"``, ``"read"``, ``"write"`` or
        ``"admin"``, for example ``{"orders*": "write"}``. ``limits`` is as in ``create_table``.

        Returns a ``UserChanged``, which contains the new key if one was issued. Raises
        ``BadRequest`` for an unknown right or an invalid limit. A removal, a revocation or a
        reduced right takes effect at once, but raises ``OutcomeUnknown`` unless most machines of
        each region have stored it. Repeat the call in that case.
        """
        return decode_change(
            await self.runtime.run(
                control_requests.make_user_change(
                    name, action, encode_rights(rights or {}, limits or {}), serial
                )
            )
        )

    async def spread_replicas(self) -> int:
        """Start moving replicas that share a machine apart, and return the topology's epoch.

        The call does not wait for the moves. It changes nothing if no replicas need to move.
        """
        return (await self.runtime.run(control_requests.make_spread_request())).epoch

    async def recover_topology(
        self,
        without: Iterable[str] = (),
        *,
        regions: Iterable[str] = (),
    ) -> int:
        """Declare nodes or regions permanently lost, and return the new topology's epoch.

        Data stored only on the lost nodes is lost. ``without`` names lost nodes, and is needed when
        a majority of the topology voters is gone. ``regions`` names lost regions. Any nodes that
        are still running in those regions are fenced when they learn of the change: they refuse all
        requests.

        Raises a subclass of ``Refused`` if the cluster rejects the change,
        and ``OutcomeUnknown`` if the change may still take effect.
        """
        names = list(regions)
        try:
            return (
                await self.runtime.run(control_requests.make_recovery_request(without, names))
            ).epoch
        except (BadRequest, OutcomeUnknown):
            # The request may have been resent to a second node while the first was applying it.
            # Nodes reconnect when they learn of a lost region, so the second node can briefly see a
            # surviving region as unreachable, and refuse a change that has been made.
            lost = [region_from_text(name) for name in names]
            if lost and {*lost} <= {*self.topology.regions, *self.topology.removals}:
                # A failed check must not turn the unknown outcome into a refusal.
                with suppress(Refused):
                    for _ in range(OUTCOME_CHECKS):
                        await self.runtime.sleep(OUTCOME_CHECK_INTERVAL_US)
                        topology = await self.learn_topology()
                        if are_declared_lost(topology, lost):
                            return topology.epoch
            raise

    async def trace(
        self,
        table: str,
        key: Key,
        value: bytes | None = None,
        *,
        context: bytes | None = CURRENT_VALUES,
        sort_key: Key = b"",
        needed: int | None = None,
    ) -> TraceAnswer:
        """Run a get, or a put if ``value`` is given, and return a trace of its steps.

        ``context`` is as in ``put``. If it is omitted, the put replaces the values that a get
        finds, and that get is not traced. ``needed`` is the quorum: ``r`` for a get, and ``w`` for
        a put. The result has the attributes ``coordinator`` and ``events``.

        A traced put really writes the value. It is sent only once and never retried, so it raises
        ``OutcomeUnknown`` if no response arrives.
        """
        if context is CURRENT_VALUES:
            context = None
            if value is not None:
                get = requests.make_get(table, key, sort_key, None, None)
                found = await self.runtime.run(get.before_write(quorum("w", needed)))
                # An atomic table would take the context as a condition.
                context = None if found.resolution is Resolution.ATOMIC else found.context
        return await self.runtime.run(
            control_requests.make_trace_request(
                table, key, sort_key, value, context, needed, self.runtime.draw_id()
            )
        )

    async def local_get_many(
        self, table: str, keys: Iterable[Key], *, node: str | int, sort_key: Key = b""
    ) -> list[LocalCopy]:
        """Return what one node stores for each of up to 1,000 keys, in the order of the keys.

        ``node`` is the node's name or member id. No other node is read, and no read repair takes
        place. Raises ``TooLarge`` if there are too many keys.
        """
        member = await self._member_id(node)
        return decode_copies(
            await self.runtime.run(control_requests.make_local_get(table, keys, sort_key, member))
        )

    async def list_aside(
        self, node: str | int, *, start: bytes = b"", limit: int = 256
    ) -> list[AsideCopy]:
        """Return one page of the stale records that a node has set aside.

        See ``kvorum.AsideCopy``. ``node`` is the node's name or member id. The page starts at the
        position ``start``, and has at most ``limit`` records. It never has more than 256, and can
        be shorter if the records are large.

        To get the next page, pass the last record's ``position`` followed by a zero byte as
        ``start``. An empty page marks the end of the list.
        """
        member = await self._member_id(node)
        return decode_aside(
            await self.runtime.run(control_requests.make_list_aside(member, start, limit))
        )

    async def discard_aside(self, node: str | int, copies: Iterable[AsideCopy]) -> int:
        """Permanently delete stale records that a node has set aside, and return their number.

        ``node`` is the node's name or member id, and ``copies`` are results of ``list_aside``.
        Raises ``TooLarge`` if there are more than 256.
        """
        member = await self._member_id(node)
        return (await self.runtime.run(control_requests.make_discard_aside(member, copies))).count

    async def clear_rollback(self, node: str | int) -> None:
        """Clear the warning that a node's disk was rolled back. ``node`` is a name or member id.

        A node on a copied data directory also stops waiting for the other owners. If the copy is
        outdated, that can lose committed writes to atomic and DynamoDB tables.
        """
        await self.runtime.run(control_requests.make_clear_rollback(await self._member_id(node)))

    async def explain(self, table: str, key: Key, *, sort_key: Key = b"") -> ExplainAnswer:
        """Return the owners of a key and the record that each one stores, without read repair.

        Raises ``UnknownTable`` if the table does not exist.
        """
        return await self.runtime.run(control_requests.make_explain_request(table, key, sort_key))
