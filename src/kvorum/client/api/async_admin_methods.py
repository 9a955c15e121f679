"""What a client can be asked about tables, members, users and copies, as coroutines.

The blocking ones in ``sync_admin_methods.py`` are made of them, as ``async_table_methods.py`` says.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Unpack, overload

from kvorum.client.api.async_table_methods import AsyncCalls
from kvorum.client.arguments import JSON, Codec, Key, MemberAction, V
from kvorum.client.inspection_results import decode_aside, decode_copies, describe_tables
from kvorum.client.ops import control_requests
from kvorum.client.results import Store
from kvorum.client.users import (
    User,
    UserAction,
    UserChanged,
    decode_change,
    decode_users,
    encode_rights,
)
from kvorum.errors import BadRequest, KvorumError
from kvorum.model.cluster.regions import view_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.tables import TableChanges, TableOptions
from kvorum.wire.messages import ExplainAnswer, StatusAnswer
from kvorum.wire.messages.membership_changes import JoinAnswer
from kvorum.wire.messages.tracing import TraceAnswer

if TYPE_CHECKING:
    from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable, AsyncMap, AsyncSet
    from kvorum.client.inspection_results import AsideCopy, LocalCopy, TableDescription


class AsyncStoreCalls(Store, AsyncCalls):
    """Requests about tables, members, users and copies."""

    @property
    def topology(self) -> Topology:
        """The members and the owners of keys, as last learned from a node."""
        topology = self._entered().routes.topology
        assert topology is not None
        return topology

    @property
    def _near(self) -> Topology:
        """The topology as it would be if there was only the region that this client is in."""
        return view_of(self.topology, self._entered().routes.region or "")

    @overload
    def sets(self, name: str) -> AsyncElementTable[AsyncSet[Any]]: ...
    @overload
    def sets(self, name: str, *, values: Codec[V]) -> AsyncElementTable[AsyncSet[V]]: ...
    def sets(self, name: str, *, values: Codec[Any] = JSON) -> AsyncElementTable[AsyncSet[Any]]:
        """Return a table that was created with ``resolution="set"``; ``sets(name)[key]`` is a set.

        Its elements are what JSON can say, unless ``values`` says otherwise.
        """
        from kvorum.client.api.crdt_types import (  # Few programs use them.
            AsyncElementTable,
            AsyncSet,
        )

        return AsyncElementTable(AsyncSet, self, name, values)

    @overload
    def maps(self, name: str) -> AsyncElementTable[AsyncMap[Any]]: ...
    @overload
    def maps(self, name: str, *, values: Codec[V]) -> AsyncElementTable[AsyncMap[V]]: ...
    def maps(self, name: str, *, values: Codec[Any] = JSON) -> AsyncElementTable[AsyncMap[Any]]:
        """Return a table that was created with ``resolution="map"``; ``maps(name)[key]`` is a map.

        Its values are what JSON can say, unless ``values`` says otherwise.
        """
        from kvorum.client.api.crdt_types import AsyncElementTable, AsyncMap

        return AsyncElementTable(AsyncMap, self, name, values)

    def counters(self, name: str) -> AsyncElementTable[AsyncCounter]:
        """Return a table of ``resolution="counter"``; ``counters(name)[key]`` is a counter."""
        from kvorum.client.api.crdt_types import AsyncCounter, AsyncElementTable

        return AsyncElementTable(AsyncCounter, self, name, JSON)

    async def create_table(
        self, name: str, *, limits: Mapping[str, int] | None = None, **options: Unpack[TableOptions]
    ) -> TableDescription:
        """Create a table and return its settings; what is left out is as in ``default``.

        Creating it again is fine, unless a setting that is given differs from the table's.
        ``limits`` are "requests" and "bytes" a second at each node, for all clients together.
        """
        return describe_tables(await self._run(control_requests.ask_create(name, options, limits)))[
            0
        ]

    async def set_table(
        self, name: str, *, limits: Mapping[str, int] | None = None, **options: Unpack[TableChanges]
    ) -> TableDescription:
        """Change settings of a table, and return all; what is left out stays as it is.

        A limit of 0 ends the limit.
        """
        return describe_tables(await self._run(control_requests.ask_set(name, options, limits)))[0]

    async def drop_table(self, name: str, *, table_id: bytes | str | None = None) -> None:
        """Drop a table for good.

        Where two tables have the name, ``table_id`` says which, as bytes or in hexadecimal.
        """
        await self._run(control_requests.ask_drop(name, table_id))

    async def tables(self) -> list[TableDescription]:
        """Return the settings of every table, by name."""
        return describe_tables(await self._run(control_requests.ask_tables()))

    async def status(self, node: str | int) -> StatusAnswer:
        """Return the status of one node, which is given by its name or member id."""
        return await self._run(control_requests.ask_status(await self._member_named(node)))

    async def statuses(self) -> dict[str, StatusAnswer | KvorumError]:
        """Return the status of every member by name; for one that did not answer, the error."""
        answers: dict[int, Any] = {}
        while True:  # Who has joined meanwhile is asked in the next round.
            members = self.topology.members
            new = [member.id for member in members if member.id not in answers]
            if not new:
                return {member.name: answers[member.id] for member in members}
            asks: list[Any] = [
                control_requests.ask_topology(),
                *map(control_requests.ask_status, new),
            ]
            answers |= zip(new, (await self._run_many(asks, True))[1:], strict=True)

    async def learn_topology(self) -> Topology:
        """Return the topology as a node knows it now: members, owners, and moves under way."""
        await self._run(self._entered().updates.make_question())
        return self.topology  # What another node has told may be newer.

    async def _member_named(self, node: str | int) -> int:
        """Return the id of a member, which may have joined only now."""
        routes = self._entered().routes
        if routes.member_named(node) is None:
            await self.learn_topology()
        member = routes.member_named(node)
        if member is None:
            raise BadRequest(f"the topology has no member {node!r}")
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
        """Let a new node into the cluster; ``kvorum serve --join`` does this for itself.

        ``wall`` is the node's clock in microseconds, which must not be far off; 0: not checked.
        """
        return await self._run(control_requests.ask_join(name, address, zone, weight, wall, region))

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
        """Let a node leave, stay after all, or be lost, or set its address, zone or weight.

        With ``of_region``, ``name`` is a region, all of whose nodes leave, or stay after all.
        Returns the epoch of the topology that has the change.
        """
        return (
            await self._run(
                control_requests.ask_change(
                    name, action, address, zone, weight, fewer_copies, of_region
                )
            )
        ).epoch

    async def users(self) -> list[User]:
        """Return all users with their rights and limits."""
        return decode_users((await self._run(control_requests.ask_users())).users)

    async def change_user(
        self,
        name: str,
        action: UserAction,
        *,
        rights: Mapping[str, str] | None = None,
        limits: Mapping[str, int] | None = None,
        serial: int = 0,
    ) -> UserChanged:
        """Create, change or drop a user; return what came of it, such as a new key."""
        return decode_change(
            await self._run(
                control_requests.ask_user(
                    name, action, encode_rights(rights or {}, limits or {}), serial
                )
            )
        )

    async def recover_topology(
        self,
        without: Iterable[str] = (),
        *,
        regions: Iterable[str] = (),
    ) -> int:
        """Let the cluster go on though most voters are lost for good; return the new epoch.

        Or though whole ``regions`` are. Nodes there that live stand still when they hear of it.
        """
        return (await self._run(control_requests.ask_recovery(without, regions))).epoch

    async def trace(
        self,
        table: str,
        key: Key,
        value: bytes | None = None,
        *,
        context: bytes | None = None,
        sort_key: Key = b"",
        needed: int | None = None,
    ) -> TraceAnswer:
        """Get a key, or put ``value``, and return how that went step by step.

        ``needed`` is the ``r`` or ``w``. A traced put is sent once, and never repeated.
        """
        return await self._run(
            control_requests.ask_trace(
                table, key, sort_key, value, context, needed, self._draw_id()
            )
        )

    async def local_get_many(
        self, table: str, keys: Iterable[Key], *, node: str | int, sort_key: Key = b""
    ) -> list[LocalCopy]:
        """Return one node's own copies of up to 1,000 keys, without repairing them."""
        member = await self._member_named(node)
        return decode_copies(
            await self._run(control_requests.ask_local(table, keys, sort_key, member))
        )

    async def list_aside(
        self, node: str | int, *, start: bytes = b"", limit: int = 256
    ) -> list[AsideCopy]:
        """Return up to 256 copies that one node has set aside, from position ``start`` on.

        Large copies make a page shorter. The next one starts at the last ``position`` and a zero
        byte; the list is complete when a page is empty.
        """
        member = await self._member_named(node)
        return decode_aside(await self._run(control_requests.ask_aside(member, start, limit)))

    async def discard_aside(self, node: str | int, copies: Iterable[AsideCopy]) -> int:
        """Delete up to 256 copies that one node has set aside; return how many there were."""
        member = await self._member_named(node)
        return (await self._run(control_requests.ask_discard(member, copies))).count

    async def explain(self, table: str, key: Key, *, sort_key: Key = b"") -> ExplainAnswer:
        """Return who owns a key, and what each owner holds of it, without repairing it."""
        return await self._run(control_requests.ask_explain(table, key, sort_key))
